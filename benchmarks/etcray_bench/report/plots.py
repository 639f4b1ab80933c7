"""What an experiment's plots look like: one function for each kind, from lines to figures with a title."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from statistics import median
from typing import TYPE_CHECKING, Any, Final

from etcray_bench.experiments.experiment import Plot, shown
from etcray_bench.report import drawing, findings, percentiles
from etcray_bench.report.lines import Line, Mark, Panel, panels
from etcray_bench.results.records import Run, Sample

if TYPE_CHECKING:
    from matplotlib.axes import Axes

IDEAL_ROOM: Final = 1.7
"""An ideal that is further away leaves the plot: what was measured should fill it."""
NINES: Final = (0.5, 0.9, 0.99, 0.999, 0.9999, 0.99999)
LINEAR_UP_TO: Final = 10
"""Times the least value of a variable; if there are larger ones, its axis is logarithmic."""
DASHED: Final = (0, (4, 3))
LABELS_IN_LINE_MAX: Final = 8
"""More names than that stand upright."""


@dataclass(frozen=True, slots=True)
class Drawn:
    """One figure of the page."""

    title: str
    """What was found."""
    note: str
    """What is drawn; with the values that all of it has in common."""
    svg: str


def draw(run: Run, plot: Plot) -> list[Drawn]:
    """A figure for each panel; none if no sample has what the plot shows. Raises LaboratoryError without
    matplotlib."""
    with drawing.style():
        drawn = [KINDS[plot.kind](panel, plot) for panel in panels(run, plot)]
    return [one for one in drawn if one is not None]


def _finish(panel: Panel, axes: Axes, title: str, what: str) -> Drawn:
    if len(axes.get_legend_handles_labels()[0]) > 1:
        drawing.legend(axes)
    note = f"{what} — {panel.name}" if panel.name else what
    return Drawn(title, note, drawing.to_svg(axes, title))


def _of_line(number: int, line: Line) -> dict[str, Any]:
    """How everything is drawn that belongs to it."""
    return {"color": f"C{number}", "label": line.name or None, "gid": f"line-{number}"}


def _spread(line: Line) -> list[list[float]]:
    """How far the repetitions lie below and above the median, at each mark."""
    below = [mark.middle - mark.low for mark in line.marks]
    return [below, [mark.high - mark.middle for mark in line.marks]]


def _annotate(axes: Axes, text: str, at: tuple[float, float], offset: tuple[int, int], **how: Any) -> None:
    axes.annotate(text, at, textcoords="offset points", xytext=offset, fontsize=8, **how)


def scaling(panel: Panel, plot: Plot) -> Drawn | None:
    """A measure over a variable, with what would be ideal."""
    if not all(isinstance(mark.x, int | float) for mark in panel.marks):
        return bars(panel, plot)
    axes = drawing.new_axes()
    highest_ideal = 0.0
    for number, line in enumerate(panel.lines):
        xs, first = [float(mark.x) for mark in line.marks], line.marks[0].middle
        how = _of_line(number, line)
        bars_of_line = axes.errorbar(
            xs, [mark.middle for mark in line.marks], _spread(line), marker="o", elinewidth=1.0, **how
        )
        bars_of_line.lines[0].set_gid(how["gid"])
        if plot.ideal and len(xs) > 1 and (xs[0] or plot.ideal == "flat"):
            ideal = [first if plot.ideal == "flat" else first * x / xs[0] for x in xs]
            axes.plot(xs, ideal, linestyle=DASHED, linewidth=1.0, color=how["color"], gid=f"ideal-{number}")
            highest_ideal = max(highest_ideal, *ideal)
    _scale_x(axes, panel, plot)
    measured = max(mark.high for mark in panel.marks)
    axes.set_ylim(0, 1.12 * max(measured, min(highest_ideal, measured * IDEAL_ROOM)) or 1)
    drawing.plain_numbers(axes.yaxis)
    axes.set_ylabel(plot.y_label)
    note = f"{plot.y_label} by {plot.x_label}{'; dashed: ideal' if plot.ideal else ''}"
    return _finish(panel, axes, findings.scaling(panel, plot), note)


def _scale_x(axes: Axes, panel: Panel, plot: Plot) -> None:
    xs = sorted({float(mark.x) for mark in panel.marks})
    if xs[0] > 0 and xs[-1] > LINEAR_UP_TO * xs[0]:
        axes.set_xscale("log", base=2)
    axes.set_xticks(xs, [shown(int(x)) if x == int(x) else f"{x:g}" for x in xs])
    axes.minorticks_off()
    axes.set_xlabel(plot.x_label)


def tradeoff(panel: Panel, plot: Plot) -> Drawn | None:
    """Latency over throughput; the load grows along each line."""
    axes = drawing.new_axes()
    for number, line in enumerate(panel.lines):
        for share, style in (("p50", "-"), ("p99", ":")):
            timed = [mark for mark in line.marks if all(share in each.latency_ms for each in mark.samples)]
            rates = [mark.middle for mark in timed]
            latencies = [median(each.latency_ms[share] for each in mark.samples) for mark in timed]
            label = f"{line.name} {share}".strip()
            how = {"color": f"C{number}", "label": label, "gid": f"{share}-{number}"}
            axes.plot(rates, latencies, style, marker="o", **how)  # type: ignore[arg-type]
            if share == "p50":
                for mark, rate, latency in zip(timed, rates, latencies, strict=True):
                    _annotate(axes, shown(mark.x), (rate, latency), (4, -10))
    axes.set_yscale("log")
    axes.set_xlim(left=0)
    _plain_log_labels(axes)
    drawing.plain_numbers(axes.xaxis)
    axes.set_xlabel("requests per second")
    axes.set_ylabel("latency, ms")
    what = f"latency by throughput; point labels: {plot.x_label}"
    return _finish(panel, axes, findings.tradeoff(panel, plot), what)


def _plain_log_labels(axes: Axes) -> None:
    from matplotlib.ticker import FuncFormatter, LogLocator, NullFormatter

    axes.yaxis.set_major_locator(LogLocator(base=10, subs=(1.0, 2.0, 5.0)))
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
    axes.yaxis.set_minor_formatter(NullFormatter())


def latency_percentiles(panel: Panel, plot: Plot) -> Drawn | None:
    """Latency by share of requests, on an axis of nines."""
    axes = drawing.new_axes()
    tails: dict[str, tuple[float, float]] = {}
    last = 0.9
    for number, line in enumerate(panel.lines):
        points = percentiles.curve(sample for mark in line.marks for sample in mark.samples)
        if points:
            tails[line.name] = (percentiles.value_at(points, 0.5), percentiles.value_at(points, 0.99))
            last = max(last, points[-1][0])
            xs = [1 / (1 - share) for share, _ in points]
            axes.plot(xs, [value for _, value in points], **_of_line(number, line))
    if not tails:
        return None
    axes.set_xscale("log")
    ticks = [share for share in NINES if (1 - share) * 1.1 >= 1 - last]
    axes.set_xticks([1 / (1 - share) for share in ticks], [f"{share * 100:g} %" for share in ticks])
    axes.minorticks_off()
    axes.set_ylim(bottom=0)
    axes.set_xlabel("percentile of requests")
    axes.set_ylabel("latency, ms")
    return _finish(panel, axes, findings.percentiles(tails), "distribution of latencies")


def timeline(panel: Panel, plot: Plot) -> Drawn | None:
    """Throughput over time, with the events. Of repetitions, the one whose pause is the median is drawn."""
    axes = drawing.new_axes()
    events: dict[tuple[float, str], None] = {}
    for number, line in enumerate(panel.lines):
        sample = _typical([sample for mark in line.marks for sample in mark.samples if sample.series])
        if sample is None:
            continue
        begin = sample.events[0].at_seconds if sample.events else 0.0
        edges = [each.at_seconds - begin for each in sample.series]
        edges.append(edges[-1] + sample.series[-1].slice_seconds)
        rates = [each.requests / each.slice_seconds for each in sample.series]
        axes.stairs(rates, edges, baseline=None, linewidth=1.4, **_of_line(number, line))
        events |= {(round(event.at_seconds - begin, 1), event.name): None for event in sample.events}
    if not axes.patches:
        return None
    for at, name in events:
        axes.axvline(at, color=drawing.MARK, linewidth=1.4, linestyle=DASHED, gid=f"event-{name}")
        _annotate(axes, name, (at, 1.0), (3, -10), xycoords=("data", "axes fraction"), color=drawing.MARK)
    axes.set_ylim(bottom=0)
    drawing.plain_numbers(axes.yaxis)
    axes.set_xlabel("seconds since the fault began")
    axes.set_ylabel("requests per second")
    return _finish(panel, axes, findings.timeline(panel), "throughput over time")


def _typical(samples: list[Sample]) -> Sample | None:
    ranked = sorted(samples, key=lambda sample: sample.figures.get("pause_ms", 0.0))
    return ranked[len(ranked) // 2] if ranked else None


def distribution(panel: Panel, plot: Plot) -> Drawn | None:
    """Every repetition's value, in order: how many were at most so long."""
    axes = drawing.new_axes()
    for number, line in enumerate(panel.lines):
        values = sorted(value for mark in line.marks for value in mark.values)
        shares = [100 * place / len(values) for place in range(len(values) + 1)]
        axes.step([values[0], *values], shares, where="post", marker=".", **_of_line(number, line))
    axes.set_xlim(left=0)
    axes.set_ylim(0, 103)
    axes.set_xlabel(plot.y_label)
    axes.set_ylabel("% of repetitions at or below")
    return _finish(panel, axes, findings.distribution(panel, plot), f"{plot.y_label}, every repetition")


def bars(panel: Panel, plot: Plot) -> Drawn | None:
    """Groups of bars: by x, one for each line."""
    return _bars(panel, plot, findings.bars(panel, plot))


def _bars(panel: Panel, plot: Plot, title: str) -> Drawn:
    axes = drawing.new_axes()
    xs = list(dict.fromkeys(mark.x for mark in panel.marks))
    width = 0.8 / len(panel.lines)
    for number, line in enumerate(panel.lines):
        places = [xs.index(mark.x) + (number - (len(panel.lines) - 1) / 2) * width for mark in line.marks]
        heights, how = [mark.middle for mark in line.marks], _of_line(number, line)
        drawn = axes.bar(places, heights, width * 0.92, yerr=_spread(line), ecolor=drawing.INK, **how)
        for bar, place, mark in zip(drawn, places, line.marks, strict=True):
            bar.set_gid(f"bar-{number}-{shown(mark.x)}")
            _annotate(axes, findings.number(mark.middle), (place, mark.high), (0, 3), ha="center")
    axes.set_xticks(
        range(len(xs)), [shown(x) for x in xs], rotation=90 if len(xs) > LABELS_IN_LINE_MAX else 0
    )
    axes.set_ylim(0, max(mark.high for mark in panel.marks) * 1.15 or 1)
    drawing.plain_numbers(axes.yaxis)
    if not any(isinstance(x, str) for x in xs):
        axes.set_xlabel(plot.x_label)
    axes.set_ylabel(plot.y_label)
    return _finish(panel, axes, title, plot.y_label)


def ratios(panel: Panel, plot: Plot) -> Drawn | None:
    """Each line as a multiple of the first one."""
    first, *others = panel.lines
    base = {mark.x: mark.middle for mark in first.marks}

    def scaled(mark: Mark) -> Mark:
        return replace(mark, values=tuple(value / base[mark.x] for value in mark.values))

    lines = [Line(line.name, tuple(scaled(mark) for mark in line.marks if mark.x in base)) for line in others]
    found = Panel(panel.name, tuple(line for line in lines if line.marks))
    times = replace(plot, y_label=f"times {first.name}'s")
    return _bars(found, times, findings.bars(panel, plot)) if found.lines else None


Draw = Callable[[Panel, Plot], Drawn | None]
KINDS: Final[Mapping[str, Draw]] = {
    "scaling": scaling,
    "tradeoff": tradeoff,
    "percentiles": latency_percentiles,
    "timeline": timeline,
    "distribution": distribution,
    "bars": bars,
    "ratios": ratios,
}
