"""The points of a run, grouped into the panels and lines of a plot."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from etcray_bench.experiments.experiment import Plot, shown
from etcray_bench.report import saturation
from etcray_bench.report.intervals import Estimate, estimate
from etcray_bench.report.measures import THROUGHPUT, lower_bounds, values
from etcray_bench.results.records import Point, Prediction, Run, Sample, Value, Variables

OF_ONE_SAMPLE: Final = ("roles", "messages", "lag")
"""These kinds of plot draw what happened within a sample, so their marks need no values."""


@dataclass(frozen=True, slots=True)
class Mark:
    """One point on a line, with the value of every repetition."""

    x: Value
    variables: Variables
    """These are only the variables that the run varies."""
    values: tuple[float, ...]
    samples: tuple[Sample, ...]

    @property
    def estimate(self) -> Estimate:
        return estimate(self.values)

    @property
    def limit(self) -> str:
        return saturation.limit_of(self.samples)

    @property
    def middle(self) -> float:
        return self.estimate.value


@dataclass(frozen=True, slots=True)
class Predicted:
    """What the model predicts for one value of x, which need not have been measured."""

    x: Value
    value: float
    is_extrapolated: bool


@dataclass(frozen=True, slots=True)
class Unended:
    """A point that has no mark, because a pause did not end."""

    line: str
    x: Value
    at_least: float


@dataclass(frozen=True, slots=True)
class Line:
    """Marks and predictions in the order of x."""

    name: str
    marks: tuple[Mark, ...]
    predicted: tuple[Predicted, ...] = ()


@dataclass(frozen=True, slots=True)
class Panel:
    """The lines of one pair of axes."""

    common: Variables
    """The values that all its points share, of variables that the run varies."""
    lines: tuple[Line, ...]
    xs: tuple[Value, ...]
    """Every value of x in order, whether it was measured, failed or only predicted."""
    unended: tuple[Unended, ...] = ()

    @property
    def samples(self) -> list[Sample]:
        return [sample for mark in self.marks for sample in mark.samples]

    @property
    def marks(self) -> list[Mark]:
        return [mark for line in self.lines for mark in line.marks]

    def in_measure(self, name: str) -> Panel:
        """The same points in another measure. A line that lacks it stays, so that colours do not shift."""

        def marks(line: Line) -> tuple[Mark, ...]:
            return tuple(
                replace(one, values=found) for one in line.marks if (found := values(one.samples, name))
            )

        return Panel(self.common, tuple(Line(line.name, marks(line)) for line in self.lines), self.xs)


def panels(run: Run, plot: Plot) -> list[Panel]:
    """One panel for each combination of the varied variables that the plot does not name."""
    varied = varied_in(run)
    apart = [name for name in varied if name != plot.x and name not in plot.lines]
    in_lines = [name for name in plot.lines if name in varied]
    found: dict[tuple[Value | None, ...], dict[tuple[Value | None, ...], list[Mark]]] = {}
    for point in in_order(run):
        measured = values(point.samples, plot.y)
        if measured or (plot.kind in OF_ONE_SAMPLE and point.samples):
            variables = point.variables
            mark = Mark(variables.get(plot.x, ""), only(variables, varied), measured, point.samples)
            lines = found.setdefault(tuple(map(variables.get, apart)), {})
            lines.setdefault(tuple(map(variables.get, in_lines)), []).append(mark)
    tried = {point.variables.get(plot.x, "") for point in run.points}
    predicted_xs = {one.x for one in _predicted(run, plot, {})}
    xs = tuple(x for x in dict.fromkeys([*values_of(run, plot.x), ""]) if x in tried | predicted_xs)

    def line_of(marks: list[Mark]) -> Line:
        marks.sort(key=lambda mark: xs.index(mark.x))
        fixed = only(marks[0].variables, [*apart, *in_lines])
        predicted = sorted(_predicted(run, plot, fixed), key=lambda one: xs.index(one.x))
        return Line(label(fixed, in_lines), tuple(marks), tuple(predicted))

    def panel_of(lines: tuple[Line, ...]) -> Panel:
        common = only(lines[0].marks[0].variables, apart)
        return Panel(common, lines, xs, tuple(_unended(run, plot, common, in_lines)))

    return [panel_of(tuple(map(line_of, lines.values()))) for lines in found.values()]


def _unended(run: Run, plot: Plot, common: Variables, in_lines: Sequence[str]) -> Iterable[Unended]:
    for point in in_order(run):
        if common.items() <= point.variables.items() and (bounds := lower_bounds(point.samples, plot.y)):
            yield Unended(label(point.variables, in_lines), point.variables.get(plot.x, ""), min(bounds))


def _predicted(run: Run, plot: Plot, fixed: Variables) -> Iterable[Predicted]:
    for one in run.predictions if plot.kind in ("scaling", "bars") else ():
        value = predicted_value(one, plot.y)
        if value is not None and fixed.items() <= one.variables.items():
            yield Predicted(one.variables.get(plot.x, ""), value, bool(one.extrapolated))


def predicted_value(prediction: Prediction, name: str) -> float | None:
    if name == THROUGHPUT:
        return prediction.requests_per_second
    return prediction.latency_ms.get(name.removeprefix("latency_ms_"))


def names_of(run: Run) -> list[str]:
    """The variables, in the order in which the experiment declares them."""
    found = dict.fromkeys(name for point in run.points for name in point.variables)
    return [name for name in dict.fromkeys([*run.plan.variables, *found]) if name in found]


def varied_in(run: Run) -> list[str]:
    return [name for name in names_of(run) if len(values_of(run, name)) > 1]


def values_of(run: Run, name: str) -> list[Value]:
    """A variable's values: numbers ascending, others in the plan's order. The first is the ratios'
    baseline."""
    every = [*(point.variables for point in run.points), *(one.variables for one in run.predictions)]
    found = dict.fromkeys(variables[name] for variables in every if name in variables)
    if are_numbers(found):
        return sorted(found, key=float)
    return list(
        dict.fromkeys([*(value for value in run.plan.values.get(name, ()) if value in found), *found])
    )


def are_numbers(found: Iterable[Value]) -> bool:
    return all(isinstance(value, int | float) and not isinstance(value, bool) for value in found)


def in_order(run: Run) -> list[Point]:
    """The points sorted by their values. The file has them in the order of measurement."""
    orders = {name: values_of(run, name) for name in names_of(run)}

    def place(point: Point) -> list[int]:
        variables = point.variables
        return [order.index(variables[name]) if name in variables else -1 for name, order in orders.items()]

    return sorted(run.points, key=place)


def only(variables: Variables, names: Sequence[str]) -> dict[str, Value]:
    return {name: variables[name] for name in names if name in variables}


def label(variables: Mapping[str, Value], names: Sequence[str]) -> str:
    """Return the text for a legend, such as `put, clients 64`. A value that is a word stands without its
    name."""
    return ", ".join(
        value if isinstance(value, str) else f"{name.replace('_', ' ')} {shown(value)}"
        for name, value in only(variables, names).items()
    )
