"""The contents of a report. The HTML page and the console only lay them out."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from etcray_bench.experiments.experiment import shown
from etcray_bench.report import comparison, plots, predictions, versus
from etcray_bench.report.cautions import Caution, cautions_of
from etcray_bench.report.charts import Chart, built_in, charts_of
from etcray_bench.report.findings import cells_of
from etcray_bench.report.intervals import LEAST_CHANGE, LOWER, Mean, estimate
from etcray_bench.report.lines import in_order, names_of
from etcray_bench.report.measures import STANDARD, THROUGHPUT, better_when, figures_of, title_of, values
from etcray_bench.report.plots import Drawn
from etcray_bench.report.style import COLOURS
from etcray_bench.report.wording import change_cells, counted, interval, number, settings
from etcray_bench.results.records import PLACES, Point, Run, Sample, canonical
from etcray_bench.tables import Table

FORMAT: Final = "etcray experiment report"
VERSION: Final = 1
"""Fields may be added within a version."""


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
    """How it was measured."""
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
    tables = [*predictions.tables(run), ratios_of(charts), points_of(run)]
    if experiment and run.experiment == "versus-etcd":
        tables = [*versus.tables_of(run), *tables]
    return RunReport(
        id=run.run_id,
        experiment=run.experiment,
        started_at=f"{run.started_at:%Y-%m-%dT%H:%M:%SZ}",
        question=experiment.question if experiment else run.plan.question or run.experiment,
        warnings=cautions_of(run),
        failures=[
            f"Failed at {one.name or 'its only point'}: {one.error}" for one in run.points if one.error
        ],
        conditions=_conditions_of(run),
        caption=experiment.caption if experiment else run.plan.caption,
        headlines=predictions.sentences(run),
        plots=[plots.draw(chart) for chart in charts],
        tables=[table for table in tables if table.rows],
        environment=environment_of(run),
        measures=[
            Measure(
                point=comparison.name_of(point),
                measure=name,
                title=title_of(name),
                better=better_when(name, run.plan),
                less_is_better=better_when(name, run.plan) == LOWER,
                values=measured,
                mean=Mean.of(measured),
                log_mean=Mean.of_logarithms(measured),
            )
            for point in run.points
            for name in (*STANDARD, *figures_of(point.samples))
            if (measured := values(point.samples, name))
        ],
    )


def report_json(runs: Sequence[Run], source: str) -> bytes:
    """The report as JSON, for the console and other programs. Each plot is a standalone SVG."""
    style = f"<style>{COLOURS}text {{ font-family: system-ui, sans-serif; }}</style><defs>"
    found = []
    for one in map(describe, runs):
        alone = [replace(drawn, svg=drawn.svg.replace("<defs>", style, 1)) for drawn in one.plots]
        found.append(replace(one, plots=alone))
    rules = {
        "least_change": LEAST_CHANGE,
        "verdicts": comparison.VERDICTS,
        "title": comparison.TITLE,
        "headings": comparison.HEADINGS[1:],
    }
    report = {"format": FORMAT, "version": VERSION, "source": source, "comparison": rules, "runs": found}
    return msgspec.json.encode(report)


def _conditions_of(run: Run) -> str:
    plan = run.plan
    state = "" if run.finished_at else ", not finished"
    quick = ", quick" if plan.quick else ""
    first, *others = [
        {**plan.options.get(canonical(one.variables), {}), **one.variables} for one in run.points
    ] or [{}]
    fixed = {name: value for name, value in first.items() if all(one.get(name) == value for one in others)}
    return (
        f"{run.experiment}, run {run.run_id} of {run.started_at:%Y-%m-%d %H:%M} UTC{state}{quick}: "
        f"{counted(len(run.points), 'point')}, {counted(plan.repetitions, 'repetition')} of "
        f"{plan.seconds:g} s after {plan.warmup_seconds:g} s of warm-up"
        f"{f', with {settings(fixed)}' if fixed else ''}"
    )


def ratios_of(charts: Sequence[Chart]) -> Table:
    """Every comparison that a plot makes, once."""
    found = {cells_of(pair): pair.contrast for chart in charts for pair in chart.finding.pairs}
    rows = [
        (*words, number(one.before), number(one.after), *change_cells(one), one.verdict)
        for words, one in found.items()
    ]
    headings = ("measure", "with", "from", "to", "first", "second", "ratio", "95 % CI", "verdict")
    return Table("Ratios, with their 95 % confidence intervals", headings, rows, 4)


def points_of(run: Run) -> Table:
    """Everything that was measured, as numbers."""
    variables = names_of(run)
    samples = [sample for point in run.points for sample in point.samples]
    figures = figures_of(samples)
    roles = list(dict.fromkeys(role for sample in samples for role in sample.roles))
    rates = ("repetitions", "requests/s", "95 % CI", "lowest", "highest")
    latencies = ("p50 ms", "p99 ms", "p99.9 ms", "failed")
    of_roles = [*(f"{role} us CPU per request" for role in roles), *(f"{role} MiB" for role in roles)]
    rows = [_cells(point, variables, figures, roles) for point in in_order(run) if point.samples]
    of_figures = [heading for name in figures for heading in (name, "95 % CI")]
    headings = [*variables, *rates, *latencies, *of_figures, *of_roles]
    return Table("All figures: geometric means of the repetitions", headings, rows, len(variables))


def _cells(point: Point, variables: Sequence[str], figures: Sequence[str], roles: Sequence[str]) -> list[str]:
    samples = point.samples
    rates = values(samples, THROUGHPUT)
    return [
        *(shown(point.variables.get(name, "")) for name in variables),
        str(len(samples)),
        *_with_interval(rates),
        *(number(of(rates)) if rates else "" for of in (min, max)),
        *(_mean(each.latency_ms.get(share) for each in samples) for share in ("p50", "p99", "p999")),
        f"{sum(sample.failures for sample in samples):,}",
        *(cell for name in figures for cell in _with_interval(values(samples, name))),
        *(_mean(_cpu_each(sample, role) for sample in samples) for role in roles),
        *(_mean(_mib(sample, role) for sample in samples) for role in roles),
    ]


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
    loads = [point.load_average for point in run.points]
    return {
        "machine": f"{found.cpus} cores, {found.cpu_model}, {found.memory_bytes / 2**30:.1f} GiB",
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
