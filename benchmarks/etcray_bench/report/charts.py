"""Which plots a run gets, and what each of them says. Nothing is drawn here."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from etcray_bench.catalog.registry import find
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.report import findings, pauses, raft_findings, timelines
from etcray_bench.report.findings import Finding
from etcray_bench.report.intervals import LOWER
from etcray_bench.report.lines import Panel, names_of, panels, values_of, varied_in
from etcray_bench.report.measures import (
    COSTS,
    P50,
    P99,
    STANDARD,
    THROUGHPUT,
    better_when,
    figures_of,
    has_too_few,
    measure,
    measured_in,
    title_of,
)
from etcray_bench.report.wording import labelled
from etcray_bench.results.records import MESSAGES_PER_REQUEST, PAUSE, Run

RATE: Final = "rate"
LINES_MAX: Final = 8
"""A panel has at most as many lines as there are colours. Further variables get panels of their own."""
PANELS_MAX: Final = 12
"""Panels of one plot. The tables have every point."""
OF_RAFT: Final = {
    "roles": raft_findings.failover,
    "messages": raft_findings.messages,
    "lag": raft_findings.lag,
}


@dataclass(frozen=True, slots=True)
class Chart:
    """One figure of a report."""

    plot: Plot
    panel: Panel
    finding: Finding
    is_simulated: bool = False
    omitted: int = 0
    """The last panel of a plot counts here the panels that were left out."""


def built_in(run: Run) -> Experiment | None:
    """The run's built-in experiment. None for a sweep, a user's experiment (whatever its name), and an
    experiment that this version does not have."""
    if run.plan.question:
        return None
    try:
        return find(run.experiment).variant(names_of(run))
    except LaboratoryError:
        return None


def charts_of(run: Run) -> list[Chart]:
    charts: list[Chart] = []
    for plot in plots_of(run):
        found = [
            chart for panel in panels(run, plot) if (chart := _chart(run, plot, panel)).finding.sentences
        ]
        if len(found) > PANELS_MAX:
            found[PANELS_MAX - 1 :] = [replace(found[PANELS_MAX - 1], omitted=len(found) - PANELS_MAX)]
        charts += found
    return charts


def _chart(run: Run, plot: Plot, panel: Panel) -> Chart:
    if plot.y_label == title_of(THROUGHPUT):
        plot = replace(plot, y_label=title_of(THROUGHPUT, panel.samples))
    found = _finding(run, plot, panel)
    sentences = [labelled(text, is_simulated=run.is_simulated) for text in found.sentences]
    return Chart(plot, panel, replace(found, sentences=sentences), run.is_simulated)


def _declared(run: Run) -> list[Plot]:
    experiment = built_in(run)
    stored: Sequence[Mapping[str, Any]] = run.plan.plots
    return [
        _percentiles(run, plot.lines) if plot.kind == "percentiles" else plot
        for plot in (experiment.plots if experiment else [Plot(**fields) for fields in stored])
        if plot.x in ("", *names_of(run))
    ]


def _over_timeout(run: Run, declared: Sequence[Plot]) -> list[Plot]:
    """The first declared plot of a pause, drawn against the election timeout if that varies."""
    if pauses.TIMEOUT not in varied_in(run) or any(map(pauses.is_of, declared)):
        return []
    lines = _lines_beside(run, pauses.TIMEOUT)
    found = [plot for plot in declared if plot.y.endswith(PAUSE)]
    return [replace(plot, kind="scaling", x=pauses.TIMEOUT, lines=lines) for plot in found[:1]]


def plots_of(run: Run) -> list[Plot]:
    """The plots that the experiment declares, or else plots chosen from its variables and measures. Either
    way, two variables get a heat map, several rates a plot of latency over throughput, several election
    timeouts a plot of the pause, and faults or elections a timeline. The pictures of Raft are added where
    the samples have their data."""
    declared, varied = _declared(run), varied_in(run)
    plots = [*_over_timeout(run, declared), *declared] or list(
        (_over_seeds if run.is_simulated else _chosen)(run, varied)
    )
    if RATE in varied and not any((plot.kind, plot.x) == ("tradeoff", RATE) for plot in plots):
        plots.insert(0, _plot("tradeoff", THROUGHPUT, RATE, _lines_beside(run, RATE)))
    kinds = {plot.kind for plot in plots}
    if declared and len(varied) == 2 and "heatmap" not in kinds:
        plots.append(replace(plots[0], kind="heatmap", x=varied[0], lines=(varied[1],), ideal=""))
    return [*plots, *(plot for plot in _of_raft(run, plots) if plot.kind not in kinds)]


def _of_raft(run: Run, plots: Sequence[Plot]) -> list[Plot]:
    """Costs and lag have the horizontal axis of the first plot of throughput."""
    x = next((plot.x for plot in plots if plot.y == THROUGHPUT and plot.x in varied_in(run)), "")
    x = x or next(iter(varied_in(run)), "")
    costs = _plot("costs", THROUGHPUT, x, _lines_beside(run, x))
    return [Plot("timeline"), Plot("roles"), Plot("messages"), costs, Plot("lag", x=x)]


def _chosen(run: Run, varied: Sequence[str]) -> Iterator[Plot]:
    """Choose plots for the run, the experiment's own measures first. These measures and throughput are
    plotted over each variable, latencies only over the first. A sweep of rates has only the rate as its x
    axis: below saturation, no other variable changes the throughput."""
    samples = [sample for point in run.points for sample in point.samples]
    own = [name for name in figures_of(samples) if name not in COSTS]
    measures = measured_in(samples, (*own, *STANDARD))
    varied = sorted(varied, key=lambda name: name != RATE)
    first = varied[0] if varied else ""
    for name in measures:
        only_first = not varied or first == RATE or name in (P50, P99)
        for x in [first] if only_first else varied:
            yield _plot("scaling", name, x, _lines_beside(run, x))
        if len(varied) > 1 and first != RATE and name in (THROUGHPUT, P50, *own):
            yield _plot("heatmap", name, first, (varied[1],))
    if len(run.points) <= LINES_MAX:
        yield _percentiles(run, tuple(varied))


def _over_seeds(run: Run, varied: Sequence[str]) -> Iterator[Plot]:
    """Choose plots for a simulation: each measure's distribution over the seeds, and its mean over each
    variable. Throughput is only the rate that was asked for, and the costs have a figure of their own."""
    samples = [sample for point in run.points for sample in point.samples]
    own = [name for name in figures_of(samples) if name not in COSTS]
    for name in measured_in(samples, (*own, P50, MESSAGES_PER_REQUEST)):
        distinct = len({measure(one, name) for one in samples} - {None})
        if distinct > 2:  # a share has 0 or 1 for each seed, so only its mean says anything
            yield _plot("distribution", name, lines=_lines_beside(run, ""))
        if name not in COSTS and distinct > 1:
            yield from (_plot("scaling", name, x, _lines_beside(run, x)) for x in varied)
    if len(run.points) <= LINES_MAX:
        yield _percentiles(run, tuple(varied))


def _percentiles(run: Run, lines: tuple[str, ...]) -> Plot:
    """The curves are of all repetitions together, so they may reach a p99 that the headline cannot state."""
    is_short = any(has_too_few(point.samples, P99) for point in run.points)
    return _plot("percentiles", P50 if is_short else P99, lines=lines)


def _plot(kind: str, name: str, x: str = "", lines: tuple[str, ...] = ()) -> Plot:
    return Plot(kind, x=x, lines=lines, y=name, y_label=title_of(name))


def _lines_beside(run: Run, x: str) -> tuple[str, ...]:
    lines: list[str] = []
    for name in varied_in(run):
        if name != x and math.prod(len(values_of(run, one)) for one in (*lines, name)) <= LINES_MAX:
            lines.append(name)
    return tuple(lines)


def _finding(run: Run, plot: Plot, panel: Panel) -> Finding:
    """The panel's finding. It has no sentences if there is nothing to draw."""
    samples = panel.samples
    if pauses.is_of(plot):
        return pauses.finding(panel, plot)
    if plot.kind == "timeline":
        # The plot of the roles has the throughput too, so only a comparison of lines is worth another plot.
        is_new = len(panel.lines) > 1 or not raft_findings.failover(panel).sentences
        return timelines.finding(panel) if is_new and any(map(timelines.has_events, samples)) else Finding([])
    if plot.kind in OF_RAFT:
        return OF_RAFT[plot.kind](panel)
    if plot.kind == "costs":
        return raft_findings.costs(panel, plot)
    if plot.kind == "percentiles" and not any(sample.histogram for sample in samples):
        return Finding([])
    if (plot.kind, plot.x) == ("tradeoff", RATE):
        return findings.knees(panel, plot)
    if plot.kind in ("heatmap", "tradeoff") or (plot.kind == "percentiles" and len(plot.lines) > 1):
        return findings.extreme(panel, plot, lowest=better_when(plot.y, run.plan) == LOWER)
    if plot.kind == "distribution":
        return findings.distribution(panel, plot)
    return findings.along(panel, plot) if plot.kind == "scaling" else findings.across(panel, plot)
