"""Draws a chart: one function for each kind of plot. What a chart says is decided in `charts`."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from statistics import median
from typing import TYPE_CHECKING, Any, Final

from etcray.support.quantities import OFF
from etcray_bench.experiments.experiment import Plot, shown
from etcray_bench.load import flow
from etcray_bench.report import drawing, lane_plots, lanes, percentiles, raft_findings, timelines
from etcray_bench.report.charts import RATE, Chart
from etcray_bench.report.intervals import Estimate, contrast, estimate
from etcray_bench.report.lines import Line, Mark, Panel, Predicted, Unended, are_numbers
from etcray_bench.report.measures import (
    P50,
    P99,
    THROUGHPUT,
    Quantity,
    counted_in,
    repetition_in,
    title_of,
    values,
)
from etcray_bench.report.wording import SIMULATION, interval, number, sentence, settings
from etcray_bench.results.records import ELECTION, Sample, Value

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.axis import Axis
    from matplotlib.figure import Figure

REACH_MAX: Final = 1.7
"""Ideal lines and intervals are cut off at this multiple of the data's extreme, so the data fills the
plot."""
NINES: Final = (0.5, 0.9, 0.99, 0.999, 0.9999, 0.99999)
LINEAR_UP_TO: Final = 10
"""An axis is logarithmic if its largest value exceeds this multiple of its smallest."""
BARS_LINEAR_UP_TO: Final = 100
"""Bars are compared by their length, so they keep a linear axis until the shortest would vanish."""
DENSE_TICKS_UP_TO: Final = 1_000
LOG_MARGIN: Final = 1.6
DASHED: Final = (0, (4, 3))
MARKERS: Final = "os^vPX<>"
LINE_STYLES: Final = (
    "-",
    "--",
    "-.",
    ":",
    *((0, one) for one in ((7, 1), (4, 1, 1, 1, 1, 1), (1, 3), (3, 4))),
)
HATCHES: Final = ("", "///", "...", "xxx", "---", "oo", "|||", "++")
"""These three tell series apart without colour."""
RINGS: Final = {flow.CLUSTER: "o", flow.GENERATOR: "s", flow.CLIENTS: "D"}
SATURATED: Final = "saturated: {}"
LABEL_CHARACTERS_MAX: Final = 70
"""If the labels of the horizontal axis are longer than this in total, they are slanted."""
AXIS_DIGITS: Final = 62
"""At least this many digits fit between the first and the last value of the horizontal axis."""
Y_LABEL_CHARACTERS_MAX: Final = 32
LABELLED_BARS_MAX: Final = 14
HEAT_OPACITY: Final = (0.04, 0.62)
"""The opacity of the lowest and the highest cell. Text stays readable on both, in both themes."""
HEAT_COLUMNS_WITH_INTERVALS: Final = 6
DOTS_MAX: Final = 50
"""The repetitions of a point get no dots if they are more."""
DODGE_SHARE: Final = 0.013
"""The lines of a plot are this share of its width apart, so that their whiskers do not hide each other."""
NAMED_FOLLOWERS_MAX: Final = 6
GAP_STEPS: Final = 3
LAG_AXIS_MIN: Final = 8
"""The axis reaches this far, so that the entries in flight to a healthy follower look small."""
OTHERS: Final = "other followers"
PREDICTED: Final = "predicted"
EXTRAPOLATED: Final = "predicted, extrapolated"
WHISKERS: Final = "whiskers: 95 % CI"


@dataclass(frozen=True, slots=True)
class Drawn:
    """One figure of a report."""

    title: str
    """The headline."""
    details: Sequence[str]
    """Further findings."""
    note: str
    """Explains marks. It may be empty."""
    svg: str
    is_wide: bool
    """It needs the whole width of a page."""


def draw(chart: Chart) -> Drawn:
    """Raises LaboratoryError without matplotlib."""
    title, *details = chart.finding.sentences
    with drawing.style():
        figure, key = figure_of(chart)
        svg = drawing.to_svg(figure, title)
    notes = [key] if key else []
    if chart.omitted:
        notes.append(f"{chart.omitted} more plots of this kind are omitted; the tables have every point")
    return Drawn(
        title, details, " ".join(map(sentence, notes)), svg, bool(figure.get_figwidth() > drawing.INCHES)
    )


def figure_of(chart: Chart, *, is_alone: bool = False) -> tuple[Figure, str]:
    """Call it within `drawing.style`. The text explains marks that the axes and the legend do not. A figure
    that `is_alone` has no headline, so its footer names the settings."""
    figure, panel, plot = drawing.new_figure(), chart.panel, chart.plot
    parts = [settings(panel.common)] if is_alone else []
    if plot.kind in KINDS:
        key = KINDS[plot.kind](figure.add_subplot(), panel, plot)
    elif plot.kind in GRIDS:
        key = GRIDS[plot.kind](figure, panel, plot)
    else:
        choose, draw_lanes = LANES[plot.kind]
        sample = choose(panel.marks[0].samples)
        assert sample is not None
        key = draw_lanes(figure, sample)
        parts.append(timelines.name_of(sample, panel.marks[0].samples))
    finish(figure, ", ".join(filter(None, parts)), is_simulated=chart.is_simulated)
    return figure, key


def finish(figure: Figure, subject: str, *, is_simulated: bool) -> None:
    """Add the legend and the footer."""
    drawing.legend(figure, last=(PREDICTED, EXTRAPOLATED, ELECTION, OTHERS, *map(SATURATED.format, RINGS)))
    drawing.footer(figure, ". ".join(filter(None, (subject, SIMULATION if is_simulated else ""))))


def _of_line(place: int, line: Line) -> dict[str, Any]:
    style = LINE_STYLES[place % len(LINE_STYLES)]
    return {"color": f"C{place}", "linestyle": style, "label": line.name or None, "gid": f"line-{place}"}


def _marker(place: int) -> str:
    return MARKERS[place % len(MARKERS)]


def _ring_saturated(axes: Axes, places: Iterable[tuple[Mark, float, float]]) -> None:
    how: dict[str, Any] = {
        "color": drawing.INK,
        "markersize": 12,
        "fillstyle": "none",
        "markeredgewidth": 0.8,
    }
    for mark, x, y in places:
        if mark.limit:
            axes.plot(x, y, RINGS[mark.limit], label=SATURATED.format(mark.limit), **how)


def _needs_logarithm(data: Sequence[float], ratio_max: float = LINEAR_UP_TO) -> bool:
    return bool(data) and 0 < min(data) * ratio_max < max(data)


def _logarithmic_ticks(axis: Axis, data: Sequence[float]) -> None:
    from matplotlib.ticker import LogLocator, NullLocator

    steps = (1.0,) if _needs_logarithm(data, DENSE_TICKS_UP_TO) else (1.0, 2.0, 5.0)
    axis.set_major_locator(LogLocator(subs=steps, numticks=20))
    axis.set_minor_locator(NullLocator())


def _annotate(axes: Axes, text: str, at: tuple[float, float], offset: tuple[int, int], **how: Any) -> None:
    axes.annotate(text, at, textcoords="offset points", xytext=offset, fontsize=8, **how)


def _whiskers(axes: Axes, xs: Sequence[float], found: Sequence[Estimate], colour: str, gid: str) -> None:
    spans = [(x, *one.interval) for x, one in zip(xs, found, strict=True) if one.interval]
    if spans:
        places, lows, highs = zip(*spans, strict=True)
        axes.vlines(places, lows, highs, color=colour, linewidth=1.0, gid=gid)
        axes.plot(places * 2, lows + highs, "_", color=colour, markersize=6)


def _has_dots(marks: Sequence[Mark]) -> bool:
    return 1 < max((len(mark.values) for mark in marks), default=0) <= DOTS_MAX


def _repetitions(axes: Axes, xs: Sequence[float], line: Line, colour: str) -> None:
    if not _has_dots(line.marks):
        return
    dots = [(x, value) for x, mark in zip(xs, line.marks, strict=True) for value in mark.values]
    axes.plot(*zip(*dots, strict=True), "o", color=colour, markersize=4, markeredgewidth=0, alpha=0.45)


def _predictions(
    axes: Axes, xs: Sequence[float], found: Sequence[Predicted], colour: str, place: int
) -> None:
    """Diamonds, hollow where the model extrapolates."""
    for name, is_hollow in (("predicted", False), ("extrapolated", True)):
        chosen = [
            (x, one.value) for x, one in zip(xs, found, strict=True) if one.is_extrapolated == is_hollow
        ]
        if chosen:
            how: dict[str, Any] = {"markersize": 6, "fillstyle": "none" if is_hollow else "full"}
            axes.plot(*zip(*chosen, strict=True), "D", color=colour, gid=f"{name}-{place}", zorder=4, **how)
            axes.plot([], [], "D", color=drawing.INK, label=EXTRAPOLATED if is_hollow else PREDICTED, **how)


def _lower_bound(axes: Axes, panel: Panel, one: Unended, x: float, y: float, marker: str = "^") -> None:
    """A hollow triangle, which points to where the true value is."""
    names = dict.fromkeys([*(line.name for line in panel.lines), *(each.line for each in panel.unended)])
    label = f"{one.line}: at least (did not end)".removeprefix(": ")
    colour = f"C{list(names).index(one.line)}"
    axes.plot(x, y, marker, color=colour, markersize=9, fillstyle="none", label=label, gid="lower-bound")


def _scale_x(axes: Axes, xs: Sequence[float], label: str) -> None:
    """Every value gets a tick. From the largest down, it gets a label if there is room for that."""
    places = list(xs)
    if _needs_logarithm(xs):
        axes.set_xscale("log", base=2)
        places = [math.log(x) for x in xs]
    digit, free_below = (places[-1] - places[0]) / (AXIS_DIGITS * drawing.width_of(axes) ** 1.2), math.inf
    labels = [f"{x:,.10g}" for x in xs]
    for at in reversed(range(len(xs))):
        half = digit * (len(labels[at]) + 0.5) / 2
        if places[at] + half <= free_below:
            free_below = places[at] - half
        else:
            labels[at] = ""
    axes.set_xticks(xs, labels)
    axes.minorticks_off()
    axes.set_xlabel(label)


def _scale_y(
    axes: Axes, label: str, data: Sequence[float], beyond: Sequence[float], ratio_max: float = LINEAR_UP_TO
) -> None:
    """Cover all of `data`, and `beyond` up to REACH_MAX. A linear axis includes zero."""
    low, high = min([0.0, *data]), max([0.0, *data])
    top = min(max([high, *beyond]), high * REACH_MAX)
    if _needs_logarithm(data, ratio_max):
        axes.set_yscale("log")
        axes.set_ylim(min(data) / LOG_MARGIN, top * LOG_MARGIN)
        _logarithmic_ticks(axes.yaxis, data)
    else:
        bottom = max(min([low, *beyond]), low * REACH_MAX)
        axes.set_ylim(1.12 * bottom, 1.12 * top or (0 if bottom else 1))
    drawing.plain_numbers(axes.yaxis)
    axes.set_ylabel(textwrap.fill(label, Y_LABEL_CHARACTERS_MAX))


def _data(panel: Panel) -> list[float]:
    predicted = [one.value for line in panel.lines for one in line.predicted]
    return [
        *(value for mark in panel.marks for value in mark.values),
        *predicted,
        *(one.at_least for one in panel.unended),
    ]


def _bounds(panel: Panel) -> list[float]:
    return [bound for mark in panel.marks for bound in mark.estimate.interval or ()]


def _key(panel: Panel, *, has_ideal: bool = False) -> str:
    """Explains only the marks that are drawn."""
    marks = [WHISKERS] if _bounds(panel) else []
    if _has_dots(panel.marks):
        marks.append(f"dots: {repetition_in(panel.samples)}s")
    if has_ideal:
        marks.append("thin dotted lines: ideal")
    return "; ".join(marks)


def _name_columns(axes: Axes, xs: Sequence[Value], plot: Plot) -> None:
    labels = [shown(x) for x in xs]
    is_crowded = max(map(len, labels)) * len(labels) > LABEL_CHARACTERS_MAX * drawing.width_of(axes)
    how: dict[str, Any] = {"rotation": 35, "ha": "right", "rotation_mode": "anchor"} if is_crowded else {}
    axes.set_xticks(range(len(xs)), labels, **how)
    axes.set_xlabel(plot.x_label)
    axes.grid(False, axis="x")
    if is_crowded:
        drawing.heighten(axes, min(2.5, 0.045 * max(map(len, labels))))


def scaling(axes: Axes, panel: Panel, plot: Plot) -> str:
    """A measure over a variable, with the ideal and the prediction."""
    if not are_numbers(panel.xs):
        return bars(axes, panel, plot)
    beyond, has_ideal = _bounds(panel), False
    for place, line in enumerate(panel.lines):
        if not line.marks:
            continue
        xs, colour = [float(mark.x) for mark in line.marks], f"C{place}"
        ideal, xs = _ideal(plot.ideal, xs, line.marks[0].middle), _dodged(axes, panel, place, xs)
        axes.plot(xs, [mark.middle for mark in line.marks], marker=_marker(place), **_of_line(place, line))
        _ring_saturated(axes, ((mark, x, mark.middle) for x, mark in zip(xs, line.marks, strict=True)))
        _whiskers(axes, xs, [mark.estimate for mark in line.marks], colour, f"interval-{place}")
        _repetitions(axes, xs, line, colour)
        if ideal:
            axes.plot(xs, ideal, linestyle=":", linewidth=1.0, color=colour, gid=f"ideal-{place}")
            beyond, has_ideal = [*beyond, *ideal], True
        if line.predicted:
            xs = [float(one.x) for one in line.predicted]
            axes.plot(
                xs, [one.value for one in line.predicted], linestyle=DASHED, linewidth=1.0, color=colour
            )
            _predictions(axes, xs, line.predicted, colour, place)
    for one in panel.unended:
        _lower_bound(axes, panel, one, float(one.x), one.at_least)
    _scale_x(axes, [float(x) for x in panel.xs], plot.x_label)
    _scale_y(axes, plot.y_label, _data(panel), beyond)
    return _key(panel, has_ideal=has_ideal)


def _dodged(axes: Axes, panel: Panel, place: int, xs: list[float]) -> list[float]:
    """Where the line's marks are drawn: a little to the side, if there are whiskers."""
    if not _bounds(panel):
        return xs
    every = [float(x) for x in panel.xs]
    share = DODGE_SHARE / drawing.width_of(axes) ** 0.5 * (place - (len(panel.lines) - 1) / 2)
    if _needs_logarithm(every):
        return [x * (max(every) / min(every)) ** share for x in xs]
    return [x + share * (max(every) - min(every) or 1) for x in xs]


def _ideal(kind: str, xs: Sequence[float], first: float) -> list[float]:
    if not kind or len(xs) < 2:
        return []
    return [first] * len(xs) if kind == "flat" else [first * x / xs[0] for x in xs if xs[0]]


def bars(axes: Axes, panel: Panel, plot: Plot) -> str:
    """A group for each x, with a bar for each line."""
    width = 0.8 / len(panel.lines)
    for place, line in enumerate(panel.lines):
        shift = (place - (len(panel.lines) - 1) / 2) * width
        xs = [panel.xs.index(mark.x) + shift for mark in line.marks]
        _draw_bars(axes, panel, place, xs, [mark.estimate for mark in line.marks], width)
        _repetitions(axes, xs, line, drawing.INK)
        _ring_saturated(axes, ((mark, x, mark.middle) for x, mark in zip(xs, line.marks, strict=True)))
        beside = [panel.xs.index(one.x) + shift + 0.3 * width for one in line.predicted]
        _predictions(axes, beside, line.predicted, drawing.INK, place)
    for bound in panel.unended:
        _lower_bound(axes, panel, bound, panel.xs.index(bound.x), bound.at_least)
    _name_columns(axes, panel.xs, plot)
    margin = max(0.6, 2 - len(panel.xs) * len(panel.lines) / 2)
    axes.set_xlim(-margin, len(panel.xs) - 1 + margin)
    _scale_y(axes, plot.y_label, _data(panel), _bounds(panel), BARS_LINEAR_UP_TO)
    return _key(panel)


def _draw_bars(
    axes: Axes, panel: Panel, place: int, xs: Sequence[float], found: Sequence[Estimate], width: float
) -> None:
    line = panel.lines[place]
    how = _of_line(place, line) | {"linestyle": "-", "hatch": HATCHES[place % len(HATCHES)]}
    drawn = axes.bar(xs, [one.value for one in found], width * 0.92, alpha=0.75, **how)
    _whiskers(axes, xs, found, drawing.INK, f"interval-{place}")
    for bar, x, one in zip(drawn, xs, found, strict=True):
        bar.set_gid(f"bar-{place}-{shown(panel.xs[round(x)])}")
        if len(panel.xs) * len(panel.lines) <= LABELLED_BARS_MAX * drawing.width_of(axes):
            _annotate(axes, number(one.value), (x, one.value), (-4, 2), ha="right")


def ratios(axes: Axes, panel: Panel, plot: Plot) -> str:
    """Draw each line as a multiple of the first one."""
    first, *others = panel.lines
    found = [_ratios_to(first, line) for line in others]
    if not any(found):
        return bars(axes, panel, plot)
    width = 0.8 / len(others)
    for place, changes in enumerate(found):
        xs = [panel.xs.index(x) + (place - (len(others) - 1) / 2) * width for x in changes]
        _draw_bars(axes, panel, place + 1, xs, list(changes.values()), width)
    axes.axhline(1, color="C0", linewidth=1.0, label=first.name)
    _name_columns(axes, panel.xs, plot)
    label = f"{Quantity.of(plot.y).subject}, ratio to {first.name}"
    every = [one for changes in found for one in changes.values()]
    bounds = [bound for one in every for bound in one.interval or ()]
    _scale_y(axes, label, [1.0, *(one.value for one in every)], bounds, BARS_LINEAR_UP_TO)
    return "whiskers: 95 % CI" if bounds else ""


def _ratios_to(first: Line, line: Line) -> dict[Value, Estimate]:
    base = {mark.x: mark.values for mark in first.marks}
    found = {mark.x: contrast(base[mark.x], mark.values) for mark in line.marks if mark.x in base}
    return {x: one.change for x, one in found.items() if one.is_ratio}


def heatmap(axes: Axes, panel: Panel, plot: Plot) -> str:
    """A column for each x and a row for each line. Shades start at zero, so noise makes no pattern."""
    has_intervals = bool(_bounds(panel)) and len(panel.xs) <= HEAT_COLUMNS_WITH_INTERVALS
    _draw_cells(axes, panel, has_intervals=has_intervals)
    rows = [line.marks[0].variables for line in panel.lines]
    names = [name for name in plot.lines if name in rows[0]]
    axes.set_yticks(range(len(rows)), [", ".join(shown(row[name]) for name in names) for row in rows])
    axes.set_ylabel(", ".join(names).replace("_", " "))
    _name_columns(axes, panel.xs, plot)
    axes.set(xlim=(-0.5, len(panel.xs) - 0.5), ylim=(-0.5, len(rows) - 0.5))
    axes.grid(False)
    drawing.heighten(axes, max(0.0, 0.45 * (len(rows) - 6)))
    is_saturated = any(mark.limit for mark in panel.marks)
    axes.set_title(
        f"{plot.y_label} (*: saturated)" if is_saturated else plot.y_label, fontsize=10, loc="left"
    )
    return "small figures: 95 % CI" if has_intervals else ""


def _draw_cells(axes: Axes, panel: Panel, *, has_intervals: bool) -> None:
    from matplotlib.patches import Rectangle

    middles = [mark.middle for mark in panel.marks]
    low, high = min(0.0, *middles), max(0.0, *middles)
    faintest, strongest = HEAT_OPACITY
    bounds = {(one.line, one.x): f"at least {number(one.at_least)}" for one in panel.unended}
    for row, line in enumerate(panel.lines):
        marks = {mark.x: mark for mark in line.marks}
        for column, x in enumerate(panel.xs):
            if x not in marks:
                axes.text(
                    column, row, bounds.get((line.name, x), "no result"), ha="center", va="center", fontsize=8
                )
                continue
            found = marks[x].estimate
            alpha = faintest + (strongest - faintest) * (found.value - low) / (high - low or 1)
            cell = Rectangle((column - 0.49, row - 0.48), 0.98, 0.96, facecolor="C0", alpha=alpha)
            cell.set_gid(f"cell-{column}-{row}")
            axes.add_patch(cell)
            is_split = has_intervals and found.interval is not None
            text = number(found.value) + ("*" if marks[x].limit else "")
            axes.text(column, row, text, ha="center", va="bottom" if is_split else "center")
            if is_split:
                _annotate(axes, interval(found), (column, row), (0, -2), ha="center", va="top")


def tradeoff(axes: Axes, panel: Panel, plot: Plot) -> str:
    """Latency over throughput; the load grows along each line."""
    latencies: list[float] = []
    for place, line in enumerate(panel.lines):
        for share, name, style in (("p50", P50, "-"), ("p99", P99, ":")):
            timed = [
                (mark, mark.middle, estimate(found).value)
                for mark in line.marks
                if (found := values(mark.samples, name))
            ]
            latencies += (latency for _, _, latency in timed)
            how: dict[str, Any] = {"color": f"C{place}", "marker": _marker(place)}
            how["fillstyle"] = "full" if name == P50 else "none"
            joined = [(rate, latency) for mark, rate, latency in timed if mark.x != OFF]
            label = f"{line.name} {share}".strip()
            if timed:
                places = zip(*joined, strict=True)
                axes.plot(*places, linestyle=style, label=label, gid=f"{share}-{place}", **how)
            if name == P50:
                _label_loads(axes, timed, plot, how)
    _scale_throughput(axes, panel)
    _scale_y(axes, "latency, ms", latencies, [])
    return f"labels: {plot.x_label}" if axes.texts else ""


def _scale_throughput(axes: Axes, panel: Panel) -> None:
    rates = [mark.middle for mark in panel.marks]
    if _needs_logarithm([max(mark.middle for mark in line.marks) for line in panel.lines]):
        axes.set_xscale("log")
        _logarithmic_ticks(axes.xaxis, rates)
    else:
        axes.set_xlim(0, 1.1 * max(rates) or 1)
    drawing.plain_numbers(axes.xaxis)
    axes.set_xlabel(title_of(THROUGHPUT, panel.samples).replace("requests", "answered requests"))


def _label_loads(
    axes: Axes, timed: Sequence[tuple[Mark, float, float]], plot: Plot, how: Mapping[str, Any]
) -> None:
    """A rate that was served needs no label, because the axis shows it. Saturated rates have nearly the same
    throughput, so only the first gets one."""
    _ring_saturated(axes, timed)
    first_saturated = next((mark for mark, _, _ in timed if mark.limit), None)
    for mark, rate, latency in timed:
        if mark.x == OFF:
            axes.plot(rate, latency, **how)
        if plot.x != RATE or mark is first_saturated or mark.x == OFF:
            text = "closed loop" if (plot.x, mark.x) == (RATE, OFF) else shown(mark.x)
            if plot.x == RATE and mark.x != OFF:
                text += " offered"
            _annotate(axes, text, (rate, latency), (7, -10))


def latency_percentiles(axes: Axes, panel: Panel, plot: Plot) -> str:
    """Latency by share of requests, on an axis of nines."""
    last, latencies = 0.9, list[float]()
    for place, line in enumerate(panel.lines):
        points = percentiles.curve(sample for mark in line.marks for sample in mark.samples)
        if points:
            last = max(last, points[-1][0])
            xs = [1 / (1 - share) for share, _ in points]
            axes.plot(xs, [value for _, value in points], **_of_line(place, line))
            _ring_saturated(axes, [(line.marks[0], xs[0], points[0][1])])
            latencies += (value for _, value in points)
    axes.set_xscale("log")
    ticks = [share for share in NINES if (1 - share) * 1.1 >= 1 - last]
    axes.set_xticks([1 / (1 - share) for share in ticks], [f"{share * 100:g} %" for share in ticks])
    axes.minorticks_off()
    axes.set_xlabel(f"percentile of the {counted_in(panel.samples)} of all {repetition_in(panel.samples)}s")
    _scale_y(axes, "latency, ms", latencies, [])
    return ""


def timeline(axes: Axes, panel: Panel, plot: Plot) -> str:
    """Throughput over time in one repetition of each line, with its faults and elections."""
    faults: dict[tuple[float, str], None] = {}
    highest = 0.0
    for place, line in enumerate(panel.lines):
        sample = timelines.typical([sample for mark in line.marks for sample in mark.samples])
        if sample is None or not sample.series:
            continue
        rates, edges = timelines.steps(sample)
        highest = max(highest, *rates)
        axes.stairs(rates, edges, baseline=None, linewidth=1.4, **_of_line(place, line))
        faults |= {(round(event.at_seconds, 1), event.name): None for event in timelines.faults_of(sample)}
        if times := timelines.election_times(sample):
            how: dict[str, Any] = {"color": f"C{place}", "transform": axes.get_xaxis_transform()}
            axes.vlines(times, 0, 1, linestyle=":", linewidth=1.0, **how)
            axes.plot(
                times, [1] * len(times), "v", markersize=8, clip_on=False, gid=f"election-{place}", **how
            )
            axes.plot([], [], "v", color=drawing.INK, markersize=8, label=ELECTION)
    for place, (at, name) in enumerate(sorted(faults)):
        axes.axvline(at, color=drawing.MARK, linewidth=1.4, linestyle=DASHED, gid=f"event-{name}")
        offset = (3, -14 - 10 * (place % 3))
        _annotate(axes, name, (at, 1.0), offset, xycoords=("data", "axes fraction"), color=drawing.MARK)
    _scale_y(axes, title_of(THROUGHPUT, panel.samples), [-0.02 * highest, 1.15 * highest], [])
    axes.set_xlabel("seconds")
    return f"each line is the median {repetition_in(panel.samples)}"


def distribution(axes: Axes, panel: Panel, plot: Plot) -> str:
    """The cumulative distribution of the repetitions."""
    for place, line in enumerate(panel.lines):
        found = sorted(value for mark in line.marks for value in mark.values)
        shares = [100 * count / len(found) for count in range(len(found) + 1)]
        marker = "." if len(found) <= DOTS_MAX else ""
        axes.step([found[0], *found], shares, where="post", marker=marker, **_of_line(place, line))
    for one in panel.unended:
        _lower_bound(axes, panel, one, one.at_least, 100, ">")
    axes.set_xlim(left=0)
    axes.set_ylim(0, 103)
    axes.set_xlabel(plot.y_label)
    axes.set_ylabel(f"% of {repetition_in(panel.samples)}s at or below")
    return ""


def costs(figure: Figure, panel: Panel, plot: Plot) -> str:
    """Throughput, and beside it what a request costs, over the same variable."""
    found = {THROUGHPUT: panel, **raft_findings.cost_panels(panel)}
    columns = 2 if len(found) in (2, 4) else 3
    rows = -(-len(found) // columns)
    figure.set_size_inches(drawing.WIDE_INCHES, 0.6 + 2.3 * rows)
    for place, (name, other) in enumerate(found.items(), start=1):
        axes = figure.add_subplot(rows, columns, place)
        scaling(axes, other, replace(plot, y=name, y_label="", ideal=""))
        axes.set_ylabel("")
        axes.set_title(title_of(name, panel.samples), loc="left", fontsize=10, fontweight="bold")
    figure.set_figheight(min(figure.get_figheight(), 3.6 * rows))  # each slanted axis has asked for room
    return _key(panel)


def lag(figure: Figure, panel: Panel, plot: Plot) -> str:
    """A column for each point: throughput over time, and under it each follower's lag."""
    columns = raft_findings.lag_columns(panel)
    figure.set_size_inches(drawing.WIDE_INCHES if len(columns) > 1 else drawing.INCHES, 4.2)
    grid = figure.subplots(2, len(columns), sharex="col", sharey="row", squeeze=False, height_ratios=(1, 1.6))
    readings = sorted((one for _, sample in columns for one in sample.lag), key=lambda one: -one.entries)
    worst = list(dict.fromkeys(one.member for one in readings))[: NAMED_FOLLOWERS_MAX // 2]
    followers = [{one.member for one in sample.lag} for _, sample in columns]
    of_few = [name for names in followers if len(names) <= NAMED_FOLLOWERS_MAX for name in sorted(names)]
    named = sorted(list(dict.fromkeys([*of_few, *worst]))[:NAMED_FOLLOWERS_MAX])
    for (mark, sample), above, below in zip(columns, *grid, strict=True):
        lane_plots.throughput(above, sample)
        _followers(below, sample, named)
        for axes in (above, below):
            lane_plots.mark_faults(axes, sample, lanes.whole(sample), with_names=axes is above)
        own = settings({name: value for name, value in mark.variables.items() if name not in panel.common})
        above.set_title(f"{own}\n{timelines.name_of(sample, mark.samples)}".strip(), loc="left", fontsize=9)
        below.set(xlabel="seconds", xlim=(0, sample.seconds or 1))
    grid[0, 0].set_ylabel(f"{counted_in(panel.samples)}/s")
    top = max(LAG_AXIS_MIN, readings[0].entries)
    _scale_y(grid[1, 0], "lag, entries", [-0.02 * top, top], [])
    grid[1, 0].yaxis.get_major_locator().set_params(integer=True)
    return "lag: entries of the leader's log that a follower has not acknowledged"


def _with_gaps(readings: Sequence[tuple[float, float]]) -> list[tuple[float, float]]:
    """The line is interrupted where readings are missing: the member led then, or nobody did."""
    steps = [right[0] - left[0] for left, right in pairwise(readings)]
    longest, found = GAP_STEPS * median(steps or [0.0]), list(readings[:1])
    for step, reading in zip(steps, readings[1:], strict=True):
        found += [(reading[0], math.nan), reading] if step > longest else [reading]
    return found


def _followers(axes: Axes, sample: Sample, named: Sequence[str]) -> None:
    for member in lanes.members_of(sample):
        if readings := [(one.at_seconds, one.entries) for one in sample.lag if one.member == member]:
            how: dict[str, Any] = {"color": "C7", "linewidth": 0.6, "label": OTHERS, "zorder": 1}
            if member in named:
                place = named.index(member)
                how = {
                    "color": f"C{place}",
                    "linestyle": LINE_STYLES[place],
                    "linewidth": 1.3,
                    "label": member,
                }
            axes.plot(*zip(*_with_gaps(readings), strict=True), gid="lag", **how)


KINDS: Final[Mapping[str, Callable[[Axes, Panel, Plot], str]]] = {
    "scaling": scaling,
    "tradeoff": tradeoff,
    "percentiles": latency_percentiles,
    "timeline": timeline,
    "distribution": distribution,
    "bars": bars,
    "ratios": ratios,
    "heatmap": heatmap,
}
"""Each function draws into the axes, and returns the key to its marks."""
GRIDS: Final[Mapping[str, Callable[[Figure, Panel, Plot], str]]] = {"costs": costs, "lag": lag}
"""These add several axes to the figure."""
LANES: Final[
    Mapping[str, tuple[Callable[[Sequence[Sample]], Sample | None], Callable[[Figure, Sample], str]]]
] = {
    "roles": (timelines.typical, lane_plots.failover),
    "messages": (raft_findings.traced, lane_plots.diagram),
}
"""Of each pair, the first chooses a repetition, and the second draws it."""
