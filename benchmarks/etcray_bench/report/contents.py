"""What a report says of a run, whether it becomes a page or JSON."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from statistics import median
from typing import Final

import msgspec

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, shown
from etcray_bench.experiments.registry import find
from etcray_bench.report import plots, versus
from etcray_bench.report.comparison import MEASURES, figures_of, name_of, values
from etcray_bench.report.findings import is_time, number
from etcray_bench.report.lines import names_of
from etcray_bench.report.plots import Drawn
from etcray_bench.report.style import COLOURS
from etcray_bench.report.tables import Table
from etcray_bench.results.records import PLACES, Point, Run, Sample

FORMAT: Final = "etcray experiment report"
VERSION: Final = 1
UNKNOWN_PLOTS: Final = (Plot("percentiles"),)


@dataclass(frozen=True, slots=True)
class Measure:
    """Every repetition, so that whoever reads two reports can compare them as `comparison` does."""

    point: str
    measure: str
    less_is_better: bool
    values: Sequence[float]


@dataclass(frozen=True, slots=True, kw_only=True)
class RunReport:
    id: int
    experiment: str
    started_at: str
    question: str
    conditions: str
    """How it was measured."""
    caption: str
    """What a reader of the plots must know besides; may be empty."""
    failures: Sequence[str]
    plots: Sequence[Drawn]
    tables: Sequence[Table]
    environment: dict[str, str]
    """What the figures depend on."""
    measures: Sequence[Measure]


def describe(run: Run) -> RunReport:
    """Raises LaboratoryError if there is no matplotlib."""
    experiment = _known(run.experiment)
    tables = [points_of(run)]
    if run.experiment == "versus-etcd":
        tables = [*versus.tables_of(run), *tables]
    wanted = experiment.plots if experiment else UNKNOWN_PLOTS
    return RunReport(
        id=run.run_id,
        experiment=run.experiment,
        started_at=f"{run.started_at:%Y-%m-%dT%H:%M:%SZ}",
        question=experiment.question if experiment else run.experiment,
        conditions=_conditions_of(run),
        caption=experiment.caption if experiment else "",
        failures=[f"{point.name}: {point.error}" for point in run.points if point.error],
        plots=[drawn for plot in wanted for drawn in plots.draw(run, plot)],
        tables=[table for table in tables if table.rows],
        environment=environment_of(run),
        measures=[
            Measure(name_of(point), measure, is_time(measure), measured)
            for point in run.points
            for measure in (*MEASURES, *figures_of(point))
            if (measured := values(point, measure))
        ],
    )


def report_json(runs: Sequence[Run], source: str) -> bytes:
    """For programs that show reports: the console of etcray opens it. A plot is an SVG that stands alone."""
    style = f"<style>{COLOURS}text {{ font-family: system-ui, sans-serif; }}</style><defs>"
    found = []
    for one in map(describe, runs):
        alone = [replace(drawn, svg=drawn.svg.replace("<defs>", style, 1)) for drawn in one.plots]
        found.append(replace(one, plots=alone))
    return msgspec.json.encode({"format": FORMAT, "version": VERSION, "source": source, "runs": found})


def _known(name: str) -> Experiment | None:
    """None for an experiment of another version: its samples are shown all the same."""
    try:
        return find(name)
    except LaboratoryError:
        return None


def _conditions_of(run: Run) -> str:
    plan = run.plan
    state = "" if run.finished_at else ", not finished"
    quick = ", quick" if plan.quick else ""
    return (
        f"{run.experiment}, run {run.run_id} of {run.started_at:%Y-%m-%d %H:%M} UTC{state}{quick}: "
        f"{len(run.points)} points, {plan.repetitions} repetitions of {plan.seconds:g} s after "
        f"{plan.warmup_seconds:g} s of warm-up"
    )


def points_of(run: Run) -> Table:
    """Everything that was measured, as numbers."""
    variables = names_of(run.points)
    samples = [sample for point in run.points for sample in point.samples]
    figures = list(dict.fromkeys(name for sample in samples for name in sample.figures))
    roles = list(dict.fromkeys(role for sample in samples for role in sample.roles))
    rates = ("samples", "requests/s", "lowest", "highest", "p50 ms", "p99 ms", "p99.9 ms", "failed")
    of_roles = [*(f"{role} us CPU per request" for role in roles), *(f"{role} MiB" for role in roles)]
    rows = [_cells(point, variables, figures, roles) for point in run.points if point.samples]
    headings = [*variables, *rates, *figures, *of_roles]
    return Table("all figures: medians over the repetitions", headings, rows, len(variables))


def _cells(point: Point, variables: Sequence[str], figures: Sequence[str], roles: Sequence[str]) -> list[str]:
    samples = point.samples
    rates = [sample.requests_per_second for sample in samples if sample.requests]
    return [
        *(shown(point.variables.get(name, "")) for name in variables),
        str(len(samples)),
        *(number(of(rates)) if rates else "" for of in (median, min, max)),
        *(_median(each.latency_ms.get(share) for each in samples) for share in ("p50", "p99", "p999")),
        f"{sum(sample.failures for sample in samples):,}",
        *(_median(sample.figures.get(name) for sample in samples) for name in figures),
        *(_median(_cpu_each(sample, role) for sample in samples) for role in roles),
        *(_median(_mib(sample, role) for sample in samples) for role in roles),
    ]


def _cpu_each(sample: Sample, role: str) -> float | None:
    """Microseconds per request."""
    if role not in sample.roles or not sample.requests:
        return None
    return sample.roles[role].cpu_seconds / sample.requests * 1e6


def _mib(sample: Sample, role: str) -> float | None:
    return sample.roles[role].resident_bytes / 2**20 if role in sample.roles else None


def _median(values: Iterable[float | None]) -> str:
    found = [value for value in values if value is not None]
    return number(median(found)) if found else ""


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
