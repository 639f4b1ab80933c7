"""The figures, warnings and findings of a run, for a terminal. It needs no matplotlib."""

from __future__ import annotations

from typing import Final

from etcray_bench.experiments.experiment import shown
from etcray_bench.report import failover, performance, predictions, saturation
from etcray_bench.report.cautions import cautions_of
from etcray_bench.report.charts import charts_of
from etcray_bench.report.intervals import estimate
from etcray_bench.report.lines import in_order, names_of
from etcray_bench.report.measures import P50, P99, STANDARD, THROUGHPUT, figures_of, values
from etcray_bench.report.wording import interval, number
from etcray_bench.results.records import Point, Run
from etcray_bench.tables import Table

HEADLINES_MAX: Final = 12
HEADINGS: Final = {THROUGHPUT: "requests/s", P50: "p50 ms", P99: "p99 ms"}


def table_of(run: Run) -> Table:
    """Every measure at every point, with the values that the headlines have."""
    if performance.is_of(run):
        return performance.table(run)
    if failover.is_of(run):
        return failover.table(run)
    variables, points = names_of(run), [point for point in in_order(run) if point.samples]
    samples = [sample for point in points for sample in point.samples]
    names = [name for name in (*STANDARD, *figures_of(samples)) if values(samples, name)]
    rows = [
        [*(shown(one.variables.get(name, "")) for name in variables), *(_cell(one, name) for name in names)]
        for one in points
    ]
    if any(sample.failures for sample in samples):
        failures = [sum(sample.failures for sample in one.samples) for one in points]
        rows = [[*row, f"{count:,}"] for row, count in zip(rows, failures, strict=True)]
        names.append("failed")
    if any(saturation.limit_of(one.samples) for one in points):
        rows = [[*row, saturation.cell_of(one.samples)] for row, one in zip(rows, points, strict=True)]
        names.append("saturated")
    headings = dict(HEADINGS)
    if any(len(values(one.samples, THROUGHPUT)) > 1 for one in points):
        headings[THROUGHPUT] += " (95 % CI)"
    return Table("", [*variables, *(headings.get(name, name) for name in names)], rows, len(variables))


def _cell(point: Point, name: str) -> str:
    if not (measured := values(point.samples, name)):
        return ""
    found = estimate(measured)
    return number(found.value) + (f" ({interval(found)})" if name == THROUGHPUT and found.interval else "")


def warnings_of(run: Run) -> list[str]:
    return [f"warning: {caution.title} {caution.text}" for caution in cautions_of(run)]


def text_of(run: Run) -> str:
    """One line for each warning, then the headline of each plot."""
    headlines = list(dict.fromkeys(chart.finding.sentences[0] for chart in charts_of(run)))
    if len(headlines) > HEADLINES_MAX:
        headlines[HEADLINES_MAX:] = [f"The report has {len(headlines) - HEADLINES_MAX} more findings."]
    return "\n".join([*warnings_of(run), *predictions.sentences(run), *headlines])
