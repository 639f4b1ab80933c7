"""Renders reports as self-contained HTML pages."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from etcray_bench.report import comparison as comparing
from etcray_bench.report.cautions import Caution, cautions_of
from etcray_bench.report.comparison import Comparison
from etcray_bench.report.contents import RunReport, describe
from etcray_bench.report.style import STYLE
from etcray_bench.results.records import Run
from etcray_bench.tables import Table, style_of


def report_page(runs: Sequence[Run], source: str) -> str:
    """Raises LaboratoryError if there is no matplotlib."""
    links = "".join(f'<a href="#run-{run.run_id}">{escape(run.experiment)}</a>' for run in runs)
    head = f"<h1>etcray laboratory</h1>{_faint(source)}<nav>{links}</nav>"
    if len(runs) > 1:
        titles = {run.experiment: " ".join(one.title for one in cautions_of(run)) for run in runs}
        head += _warnings([Caution(f"{name}:", text) for name, text in titles.items() if text])
    return _page("etcray laboratory", head + "".join(_section(describe(run)) for run in runs))


def comparison_page(found: Comparison, before: str, after: str) -> str:
    """A page with the comparison's table, and the differences in points and environment."""
    lines = f"{_warnings(found.cautions)}<p class=headline>{escape(comparing.headline(found))}</p>"
    lines += "".join(map(_faint, comparing.remarks(found)))
    missing = [("only in the first", found.only_before), ("only in the second", found.only_after)]
    lists = "".join(
        _table(Table(title, ("",), [(one,) for one in points], 1)) for title, points in missing if points
    )
    head = f"<h1>{escape(after)} compared with {escape(before)}</h1>{lines}"
    return _page("etcray laboratory: a comparison", head + _table(comparing.table(found)) + lists)


def _page(title: str, body: str) -> str:
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f"<title>{escape(title)}</title><style>{STYLE}</style></head><body>{body}</body></html>\n"
    )


def _section(run: RunReport) -> str:
    figures = "".join(
        f"<figure{' class=whole' if drawn.is_wide else ''}>{drawn.svg}<h3>{escape(drawn.title)}</h3>"
        f"{_paragraphs(drawn.details, 'detail')}{_faint(drawn.note)}</figure>"
        for drawn in run.plots
    )
    environment = Table("Environment", ("", ""), list(run.environment.items()), 2)
    return (
        f'<section id="run-{run.id}"><h2>{escape(run.question)}</h2>'
        f"{_warnings(run.warnings)}{_paragraphs(run.failures, 'bad')}"
        f"{_faint(run.conditions)}{_faint(run.caption)}"
        f'<div class="plots">{figures}</div>{_paragraphs(run.headlines, "headline")}'
        f"{''.join(map(_table, (*run.tables, environment)))}</section>"
    )


def _warnings(cautions: Sequence[Caution]) -> str:
    return "".join(
        f"<p class=warning><strong>{escape(one.title)}</strong> {escape(one.text)}</p>" for one in cautions
    )


def _paragraphs(texts: Sequence[str], kind: str) -> str:
    return "".join(f"<p class={kind}>{escape(text)}</p>" for text in texts)


def _faint(text: str) -> str:
    return f"<p class=faint>{escape(text)}</p>" if text else ""


def _table(table: Table) -> str:
    def row(tag: str, cells: Sequence[str]) -> str:
        words = [" class=word" if place < table.words else "" for place in range(len(cells))]
        return "".join(
            f"<{tag}{word}>{escape(cell)}</{tag}>" for word, cell in zip(words, cells, strict=True)
        )

    body = "".join(
        f"<tr{f' class={mood}' if (mood := style_of(cells)) else ''}>{row('td', cells)}</tr>"
        for cells in table.rows
    )
    return (
        f"<details open><summary>{escape(table.title)}</summary><div class=wide><table>"
        f"<thead><tr>{row('th', table.headings)}</tr></thead><tbody>{body}</tbody></table></div></details>"
    )
