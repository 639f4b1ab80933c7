"""Experiments: a report of the laboratory is opened, and two of its runs are seen side by side."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcray_bench.commands import running
from etcray_bench.report import comparison
from etcray_bench.report.contents import report_json
from etcray_bench.results.records import Run, Sample
from tests.addons.console.browser import Page
from tests.benchmarks.laboratory.synthetic import point, repeated, run_of, sample, write_run
from tests.benchmarks.laboratory.test_pictures import simulated

pytestmark = pytest.mark.long(part="console")


def measured(rates: dict[int, float], retries: float) -> Run:
    """Four gateways have one repetition, and eight failed."""

    def samples(gateways: int) -> list[Sample]:
        figures = {"machine.other_cores": 1.0, "retries": retries * (gateways - 1), "share": 0.004 / retries}
        return repeated(rates[gateways], figures=figures)[: 1 if gateways == 4 else 3]

    run = run_of([{"gateways": count} for count in rates], lambda each: samples(each["gateways"]), "gateways")
    return replace(run, points=(*run.points, point({"gateways": 8}, [], "LoadError: <lost>")))


@pytest.fixture(scope="module")
def reports() -> list[tuple[Run, bytes]]:
    """Two runs, an hour apart, each with its report."""
    before = measured({1: 1000, 2: 2000, 3: 2500, 4: 3000}, 2)
    after = measured({1: 1010, 2: 1500, 3: 3500, 4: 4000}, 5)
    after = replace(after, started_at=before.started_at + timedelta(hours=1))
    return [(run, report_json([run], "results.duckdb")) for run in (before, after)]


def open_experiments(page: Page) -> None:
    page.click("nav a", "Experiments")
    page.wait("!!document.querySelector('input[type=file]')")


def compared(page: Page) -> list[list[str]]:
    rows: list[list[str]] = page.run(
        "[...document.querySelectorAll('.comparison-of-runs tbody tr')]"
        ".map(row => [...row.cells].map(cell => cell.innerText))"
    )
    return rows


def test_the_console_shows_what_the_report_says_and_compares_as_the_command_does(
    page: Page, tmp_path: Path, reports: list[tuple[Run, bytes]]
) -> None:
    runs = [run for run, _ in reports]
    files = [tmp_path / "before.json", tmp_path / "after.json"]
    for file, (_, content) in zip(files, reports, strict=True):
        file.write_bytes(content)
    open_experiments(page)
    page.choose_files("input[type=file]", *files)
    page.wait("document.images.length === 4 && [...document.images].every(one => one.naturalWidth > 0)")
    text = page.text(".runs")
    assert "[object" not in text
    assert text.count("Failed at gateways 8: LoadError: <lost>") == 2
    for file in files:
        (report,) = json.loads(file.read_bytes())["runs"]
        warnings = [f"{one['title']} {one['text']}" for one in report["warnings"]]
        assert len(warnings) == 2
        places = [text.index(one) for one in (*warnings, *(plot["title"] for plot in report["plots"][:1]))]
        assert places == sorted(places)
    found = comparison.compare(runs[:1], runs[1:])
    assert {row.verdict for row in found.rows} == comparison.VERDICTS.keys()
    assert compared(page) == [list(row[1:]) for row in comparison.table(found).rows]
    assert comparison.headline(found) in text


def test_a_failover_is_as_wide_as_the_report_and_above_its_sentences(page: Page, tmp_path: Path) -> None:
    (file := tmp_path / "report.json").write_bytes(report_json([simulated(3)], "results.duckdb"))
    open_experiments(page)
    page.choose_files("input[type=file]", file)
    page.wait("document.images.length === 4 && [...document.images].every(one => one.naturalWidth > 0)")
    distribution, timeline, *_ = page.run("[...document.images].map(one => one.width)")
    assert timeline > 1.9 * distribution
    assert page.run("[...document.images].every(one => one.nextElementSibling.tagName === 'H3')")
    assert "CPU time is not modelled" in page.text(".runs")


def test_a_database_is_refused_and_a_report_of_an_older_version_opens(page: Page, tmp_path: Path) -> None:
    results, file = tmp_path / "results.duckdb", tmp_path / "report.json"
    for _ in range(2):
        write_run(results, "start", [{"keys": 0}], lambda _: [replace(sample(0), latency_ms={})])
    running.report(str(results), file)
    report = json.loads(file.read_bytes())
    del report["comparison"]
    for run in report["runs"]:
        del run["warnings"], run["headlines"]
        run["plots"] = [
            {"title": "An old title", "note": "", "svg": "<svg xmlns='http://www.w3.org/2000/svg'/>"}
        ]
    file.write_text(json.dumps(report))
    open_experiments(page)
    page.choose_files("input[type=file]", results)
    page.wait_for_text("results.duckdb is a results database, not a report")
    page.choose_files("input[type=file]", file)
    page.wait_for_text("An old title")
    page.wait_for_text("report.json has no confidence intervals")


def test_the_earlier_run_is_before_whatever_the_names_and_order_of_the_files(
    page: Page, tmp_path: Path, reports: list[tuple[Run, bytes]]
) -> None:
    (before, older), (after, newer) = reports
    expected = [list(row[1:]) for row in comparison.table(comparison.compare([before], [after])).rows]
    open_experiments(page)
    for names in (("after.json", "before.json"), ("new/report.json", "old/report.json")):
        files = [tmp_path / name for name in names]
        for file, content in zip(files, (newer, older), strict=True):
            file.parent.mkdir(exist_ok=True)
            file.write_bytes(content)
        for chosen in (files, files[1:]):
            page.run("document.querySelector('.runs').replaceChildren()")
            page.choose_files("input[type=file]", *chosen)
            page.wait_for_text(files[1].name, ".sides")
            assert compared(page) == expected
            options = page.run("[...document.querySelector('.area-experiments select')].map(it => it.text)")
            assert len({option.split(", ")[-1] for option in options}) == len(options) == 2
            assert f"Before: {options[0]}. After: {options[1]}." in page.text(".sides")
