"""The figures, warnings and findings of a run, for a terminal. It needs no matplotlib."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from etcray_bench.experiments.experiment import shown
from etcray_bench.report import failover, performance, predictions, saturation
from etcray_bench.report.cautions import cautions_of
from etcray_bench.report.charts import charts_of
from etcray_bench.report.intervals import estimate
from etcray_bench.report.lines import in_order, names_of
from etcray_bench.report.measures import (
    COSTS,
    P50,
    P99,
    STANDARD,
    THROUGHPUT,
    at_least,
    counted_in,
    figures_of,
    has_too_few,
    measured_in,
    values,
)
from etcray_bench.report.wording import TOO_FEW, interval, labelled, number
from etcray_bench.results.records import PAUSE, Point, Run
from etcray_bench.tables import Table

HEADLINES_MAX: Final = 12
HEADINGS: Final = {
    P50: "p50 ms",
    P99: "p99 ms",
    **dict(
        zip(
            COSTS,
            ("messages /request", "Ray calls /request", "bytes /request", "syncs /request"),
            strict=True,
        )
    ),
}
WITH_INTERVAL: Final = (THROUGHPUT, PAUSE)


def table_of(run: Run) -> Table:
    """Every measure at every point, with the values that the headlines have."""
    if performance.is_of(run):
        return performance.table(run)
    if failover.is_of(run):
        return failover.table(run)
    variables, points = names_of(run), [point for point in in_order(run) if point.samples]
    columns = [(name, [shown(one.variables.get(name, "")) for one in points]) for name in variables]
    columns += [*_measure_columns(points), *_problem_columns(points)]
    rows = [[cells[place] for _, cells in columns] for place in range(len(points))]
    return Table(
        labelled("", is_simulated=run.is_simulated), [heading for heading, _ in columns], rows, len(variables)
    )


def _measure_columns(points: Sequence[Point]) -> Iterator[tuple[str, list[str]]]:
    samples = [sample for point in points for sample in point.samples]
    for name in measured_in(samples, (*STANDARD, *figures_of(samples))):
        heading = f"{counted_in(samples)}/s" if name == THROUGHPUT else HEADINGS.get(name, name)
        if name in WITH_INTERVAL and any(len(values(one.samples, name)) > 1 for one in points):
            heading += " (95 % CI)"
        yield heading, [_cell(one, name) for one in points]


def _problem_columns(points: Sequence[Point]) -> Iterator[tuple[str, list[str]]]:
    failures = [sum(sample.failures for sample in one.samples) for one in points]
    if any(failures):
        yield "failed", [f"{count:,}" for count in failures]
    if any(saturation.limit_of(one.samples) for one in points):
        yield "saturated", [saturation.cell_of(one.samples) for one in points]


def _cell(point: Point, name: str) -> str:
    if not (measured := values(point.samples, name)):
        return TOO_FEW if has_too_few(point.samples, name) else at_least(point.samples, name)
    found = estimate(measured)
    return number(found.value) + (f" ({interval(found)})" if name in WITH_INTERVAL and found.interval else "")


def warnings_of(run: Run) -> list[str]:
    return [f"warning: {caution.title} {caution.text}" for caution in cautions_of(run)]


def text_of(run: Run) -> str:
    """One line for each warning, then the headline of each plot."""
    headlines = list(dict.fromkeys(chart.finding.sentences[0] for chart in charts_of(run)))
    if len(headlines) > HEADLINES_MAX:
        headlines[HEADLINES_MAX:] = [f"The report has {len(headlines) - HEADLINES_MAX} more findings."]
    return "\n".join([*warnings_of(run), *predictions.sentences(run), *headlines])
