"""The contents of a report. The HTML page and the console only lay them out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from etcray.support.quantities import OFF
from etcray_bench.experiments.experiment import shown
from etcray_bench.load import flow
from etcray_bench.report import (
    comparison,
    conditions,
    failover,
    performance,
    plots,
    predictions,
    saturation,
    versus,
)
from etcray_bench.report.cautions import Caution, cautions_of
from etcray_bench.report.charts import Chart, built_in, charts_of
from etcray_bench.report.findings import cells_of
from etcray_bench.report.intervals import LEAST_CHANGE, LOWER, WIDEST, Mean, estimate
from etcray_bench.report.lines import in_order, varied_in
from etcray_bench.report.measures import (
    STANDARD,
    THROUGHPUT,
    at_least,
    better_when,
    counted_in,
    figures_of,
    has_too_few,
    title_of,
    values,
)
from etcray_bench.report.plots import Drawn
from etcray_bench.report.style import COLOURS
from etcray_bench.report.wording import TOO_FEW, change_cells, interval, labelled, number
from etcray_bench.results.records import PLACES, Run, Sample
from etcray_bench.tables import Table

FORMAT: Final = "etcray experiment report"
VERSION: Final = 1
"""Fields may be added within a version."""
FLOW: Final = flow.Flow.__struct_fields__
PERCENTILES: Final = ("latency_ms_p50", "latency_ms_p99", "latency_ms_p999")

Rows = Iterator[tuple[str, ...]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Measure:
    """One measure at one point. The console compares runs of different files by subtracting these means."""

    point: str
    measure: str
    title: str
    better: str
    less_is_better: bool
    """Older consoles read this and `values`."""
    values: Sequence[float]
    mean: Mean
    log_mean: Mean | None


@dataclass(frozen=True, slots=True, kw_only=True)
class RunReport:
    """The fields are in the order of the page."""

    id: int
    experiment: str
    started_at: str
    question: str
    warnings: Sequence[Caution]
    failures: Sequence[str]
    conditions: str
    caption: str
    """Further information for a reader of the plots; may be empty."""
    headlines: Sequence[str]
    """Findings that belong to no single plot."""
    plots: Sequence[Drawn]
    tables: Sequence[Table]
    environment: dict[str, str]
    """What the figures depend on."""
    measures: Sequence[Measure]


def describe(run: Run) -> RunReport:
    """Raises LaboratoryError if there is no matplotlib."""
    experiment, charts = built_in(run), charts_of(run)
    return RunReport(
        id=run.run_id,
        experiment=run.experiment,
        started_at=f"{run.started_at:%Y-%m-%dT%H:%M:%SZ}",
        question=experiment.question if experiment else run.plan.question or run.experiment,
        warnings=cautions_of(run),
        failures=[
            f"Failed at {one.name or 'its only point'}: {one.error}" for one in run.points if one.error
        ],
        conditions=conditions.sentence(run),
        caption=experiment.caption if experiment else run.plan.caption,
        headlines=predictions.sentences(run),
        plots=[plots.draw(chart) for chart in charts],
        tables=_tables(run, charts),
        environment=environment_of(run) | conditions.others(run),
        measures=_measures(run),
    )


def _tables(run: Run, charts: Sequence[Chart]) -> list[Table]:
    tables = [*predictions.tables(run), ratios_of(charts), *figure_tables(run), conditions.table(run)]
    if built_in(run) and run.experiment == "versus-etcd":
        tables = [*versus.tables_of(run), *tables]
    if performance.is_of(run):
        tables = [performance.table(run), *tables]
    if failover.is_of(run):
        tables = [failover.table(run), *tables]
    return [
        replace(table.without_empty_columns(), title=labelled(table.title, is_simulated=run.is_simulated))
        for table in tables
        if table.rows
    ]


def _measures(run: Run) -> list[Measure]:
    return [
        Measure(
            point=comparison.name_of(point) + (", simulated" if run.is_simulated else ""),
            measure=name,
            title=title_of(name, point.samples),
            better=better_when(name, run.plan),
            less_is_better=better_when(name, run.plan) == LOWER,
            values=measured,
            mean=Mean.of(measured),
            log_mean=Mean.of_logarithms(measured),
        )
        for point in run.points
        for name in (*STANDARD, *figures_of(point.samples))
        if (measured := values(point.samples, name))
    ]


def report_json(runs: Sequence[Run], source: str) -> bytes:
    """The report as JSON, for the console and other programs. Each plot is a standalone SVG."""
    style = f"<style>{COLOURS}text {{ font-family: system-ui, sans-serif; }}</style><defs>"
    found = []
    for one in map(describe, runs):
        alone = [replace(drawn, svg=drawn.svg.replace("<defs>", style, 1)) for drawn in one.plots]
        found.append(replace(one, plots=alone))
    rules = {
        "least_change": LEAST_CHANGE,
        "widest": WIDEST,
        "verdicts": comparison.VERDICTS,
        "title": comparison.TITLE,
        "headings": comparison.HEADINGS[1:],
    }
    report = {"format": FORMAT, "version": VERSION, "source": source, "comparison": rules, "runs": found}
    return msgspec.json.encode(report)


def ratios_of(charts: Sequence[Chart]) -> Table:
    """Every comparison that a plot makes, once."""
    found = {cells_of(pair): pair.contrast for chart in charts for pair in chart.finding.pairs}
    rows = [
        (*words, number(one.before), number(one.after), *change_cells(one), one.verdict)
        for words, one in found.items()
    ]
    headings = ("measure", "with", "from", "to", "first", "second", "ratio", "95 % CI", "verdict")
    return Table("Ratios", headings, rows, 4)


def figure_tables(run: Run) -> list[Table]:
    """Everything that was measured. Measures and roles are rows, so that no table grows wide."""
    variables = varied_in(run)
    counted = counted_in(sample for point in run.points for sample in point.samples)

    def table(
        title: str, headings: Sequence[str], rows_of: Callable[[Sequence[Sample]], Rows], words: int = 0
    ) -> Table:
        rows = [
            (*(shown(point.variables.get(name, "")) for name in variables), *row)
            for point in in_order(run)
            for row in rows_of(point.samples)
        ]
        return Table(title, (*variables, *headings), rows, len(variables) + words)

    of_loads = ("repetitions", f"{counted}/s", "95 % CI", "lowest", "highest", "p50 ms", "p99 ms", "p99.9 ms")
    each = counted.replace("requests", "request").replace("deliveries", "delivery")
    return [
        table(
            f"{counted.capitalize()}: geometric means of the repetitions",
            (*of_loads, "failed", "saturated"),
            _load_rows,
        ),
        table("Requests of the open loop: sums of the repetitions", FLOW, _flow_rows),
        table("Other measures", ("measure", "repetitions", "mean", "95 % CI"), _figure_rows, 1),
        table("CPU and memory", ("role", f"us CPU per {each}", "MiB"), _role_rows, 1),
    ]


def _load_rows(samples: Sequence[Sample]) -> Rows:
    if rates := values(samples, THROUGHPUT):
        spread = (*_with_interval(rates), number(min(rates)), number(max(rates)))
        latencies = (
            TOO_FEW if has_too_few(samples, name) else _mean(values(samples, name)) for name in PERCENTILES
        )
        failed = f"{sum(sample.failures for sample in samples):,}"
        yield str(len(samples)), *spread, *latencies, failed, saturation.cell_of(samples)


def _flow_rows(samples: Sequence[Sample]) -> Rows:
    if any(one.conditions.get("rate", OFF) != OFF for one in samples):
        counts = (values(samples, flow.PREFIX + name) for name in FLOW)
        yield tuple(f"{sum(some):,.0f}" if some else "" for some in counts)


def _figure_rows(samples: Sequence[Sample]) -> Rows:
    for name in figures_of(samples):
        if bound := at_least(samples, name):
            yield name, str(len(samples)), bound, ""
        else:
            measured = values(samples, name)
            yield name, str(len(measured)), *_with_interval(measured)


def _role_rows(samples: Sequence[Sample]) -> Rows:
    for role in dict.fromkeys(role for sample in samples for role in sample.roles):
        yield role, *(_mean(cost(sample, role) for sample in samples) for cost in (_cpu_each, _mib))


def _with_interval(measured: Sequence[float]) -> tuple[str, str]:
    return (_mean(measured), interval(estimate(measured))) if measured else ("", "")


def _cpu_each(sample: Sample, role: str) -> float | None:
    """The role's CPU time per request, in microseconds."""
    if role not in sample.roles or not sample.requests:
        return None
    return sample.roles[role].cpu_seconds / sample.requests * 1e6


def _mib(sample: Sample, role: str) -> float | None:
    return sample.roles[role].resident_bytes / 2**20 if role in sample.roles else None


def _mean(measured: Iterable[float | None]) -> str:
    found = [value for value in measured if value is not None]
    return number(estimate(found).value) if found else ""


def environment_of(run: Run) -> dict[str, str]:
    found = run.environment
    machine = f"{found.cpus} cores, {found.cpu_model}, {found.memory_bytes / 2**30:.1f} GiB"
    hardware = (str(one.conditions.get("hardware", "")) for point in run.points for one in point.samples)
    nodes = sorted({node for text in hardware for node in text.split("; ") if node})
    loads = [point.load_average for point in run.points]
    return {
        **({"command": run.plan.command} if run.plan.command else {}),
        "machine": f"{machine} (of the driver)" if run.plan.address else machine,
        **({"nodes": "; ".join(nodes)} if nodes else {}),
        "kernel": found.kernel,
        "commit": found.commit,
        "versions": ", ".join(f"{name} {version}" for name, version in found.versions.items()),
        **_places(run),
        "load average": f"{found.load_average:.2f} at first, up to {max(loads, default=0.0):.2f} at a point",
    }


def _places(run: Run) -> dict[str, str]:
    """What ran on which node: one row for all points where it was the same."""
    points: dict[str, list[str]] = {}
    for point in run.points:
        for place in {e.detail for sample in point.samples for e in sample.events if e.name == PLACES}:
            points.setdefault(place, []).append(point.name)
    if len(points) == 1:
        return {"places": next(iter(points))}
    return {f"places, {' / '.join(names)}": place for place, names in points.items()}
