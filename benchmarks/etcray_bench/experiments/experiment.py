"""What an experiment is: a question, its variables, and what to do at one point."""

from __future__ import annotations

from abc import ABC
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, fields
from itertools import product
from pathlib import Path
from typing import Any, ClassVar, Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.measuring import measure_load
from etcray_bench.report.tables import Table
from etcray_bench.results.records import Point, Sample, Value
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import System

PointValues = Mapping[str, Value]
"""A value for each variable."""

Teller = Callable[[str], None]
"""Hears in a few words what is being done."""


@dataclass(frozen=True, slots=True)
class Variable:
    """Something that is varied. One that is named as a field of `SystemSpec` needs another cluster for each
    value."""

    name: str
    values: tuple[Value, ...]
    quick: tuple[Value, ...] = ()
    """Fewer; empty: the same."""
    in_turns: bool = False
    """Its values are compared with each other: their clusters run side by side, and are measured in turns."""
    others: bool = False
    """Values that are not listed may be chosen, too. Numbers always may."""

    def parse(self, text: str) -> tuple[Value, ...]:
        """`1,3,5` as values. Raises LaboratoryError."""
        return tuple(self._parse_one(part.strip()) for part in text.split(",") if part.strip())

    def _parse_one(self, text: str) -> Value:
        kind = type(self.values[0])
        if kind is bool and text in ("yes", "no"):
            return text == "yes"
        try:
            if kind in (int, float):
                number: int | float = kind(text.replace("_", ""))
                if number >= 0:
                    return number
        except ValueError:
            pass
        if kind is str and (self.others or text in self.values):
            return text
        known = ", ".join(shown(value) for value in self.values)
        raise LaboratoryError(f"{self.name} cannot be {text!r}; the values of this experiment are {known}")


def shown(value: Value) -> str:
    """As a person writes it."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    return f"{value:,}" if isinstance(value, int) else str(value)


LABELS: Final = {
    "requests_per_second": "requests per second",
    "latency_ms_p50": "p50, ms",
    "latency_ms_p99": "p99, ms",
}


@dataclass(frozen=True, slots=True)
class Plot:
    """How samples are drawn; `report.plots` has a function for each kind."""

    kind: str
    """scaling, tradeoff, percentiles, timeline, distribution, bars or ratios."""
    _: KW_ONLY
    x: str = ""
    """The variable on the horizontal axis."""
    lines: tuple[str, ...] = ()
    """The variables of which each combination of values is a line. Each value of any other variable has a
    plot of its own."""
    y: str = "requests_per_second"
    """A measure: that, latency_ms_p50, ..., or the name of a figure."""
    y_label: str = ""
    """Empty: the usual one of such a measure."""
    ideal: str = ""
    """linear: proportional to x. flat: no dearer for more of it. Drawn from the first point."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "y_label", self.y_label or LABELS[self.y])

    @property
    def x_label(self) -> str:
        return self.x.replace("_", " ")


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """How much is measured, and where."""

    seconds: float
    warmup_seconds: float
    repetitions: int
    quick: bool = False
    address: str = ""
    """Of a running Ray; empty: each cluster has one of its own."""
    given: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """By system: the endpoints of a cluster that runs already, and is used in place of a new one."""
    etcd: Path | None = None
    """The program to be compared with."""
    directory: Path = field(default_factory=Path)
    """For data of clusters; each gets one below it."""


_OF_SYSTEMS: Final = {one.name for one in fields(SystemSpec)}
_OF_LOADS: Final = ("workload", "clients", "value_bytes")


class Experiment(ABC):
    """Subclasses declare; the methods are what they may override."""

    name: ClassVar[str]
    question: ClassVar[str]
    """One sentence, with its question mark."""
    variables: ClassVar[tuple[Variable, ...]]
    """Those that need other clusters first."""
    plots: ClassVar[tuple[Plot, ...]]
    repetitions: ClassVar[int] = 3
    quick_repetitions: ClassVar[int] = 1
    seconds: ClassVar[float] = 5.0
    quick_seconds: ClassVar[float] = 2.0
    measures_alone: ClassVar[bool] = False
    """It starts what it measures by itself; there is no cluster around it."""
    command: ClassVar[str] = ""
    """If it has a command of its own in place of `run`."""
    caption: ClassVar[str] = ""
    """What a reader of the plots must know besides."""

    def points(self, chosen: Mapping[str, Sequence[Value]], *, quick: bool) -> list[dict[str, Value]]:
        """All combinations; `chosen` has the values of some variables."""
        lists = [chosen.get(v.name) or ((quick and v.quick) or v.values) for v in self.variables]
        names = [variable.name for variable in self.variables]
        combinations = (dict(zip(names, values, strict=True)) for values in product(*lists))
        return [point for point in combinations if self.makes_sense(point)]

    def makes_sense(self, point: PointValues) -> bool:
        """False for combinations that would say nothing new."""
        return True

    def repetitions_of(self, point: PointValues, settings: Settings) -> int:
        """How often this point is repeated."""
        return settings.repetitions

    def spec(self, point: PointValues) -> SystemSpec:
        """The cluster that the point needs."""
        return SystemSpec(**{name: value for name, value in point.items() if name in _OF_SYSTEMS})  # type: ignore[arg-type]

    def load(self, point: PointValues) -> dict[str, Any]:
        """The fields of its `Load`, besides what the settings say."""
        return {"workload": "put", **{name: value for name, value in point.items() if name in _OF_LOADS}}

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Teller) -> Sample:
        """One repetition. Raises what it likes; the point has then failed."""
        return self.run_load(system, point, settings, tell)

    def run_load(
        self,
        system: System,
        point: PointValues,
        settings: Settings,
        tell: Teller,
        on_edge: Callable[[], None] = lambda: None,
    ) -> Sample:
        """The point's load, once; see `measure_load`."""
        return measure_load(
            system,
            self.load(point),
            seconds=settings.seconds,
            warmup_seconds=settings.warmup_seconds,
            tell=tell,
            on_edge=on_edge,
        )

    def measure_alone(self, point: PointValues, settings: Settings, tell: Teller) -> Sample:
        """In place of `measure`, if it `measures_alone`."""
        raise NotImplementedError(f"{self.name} needs a cluster")

    def summary(self, points: Sequence[Point]) -> Table | None:
        """A table that is printed when the run has ended."""
        return None

    @classmethod
    def variable(cls, name: str) -> Variable:
        """Raises LaboratoryError if there is none of that name."""
        for variable in cls.variables:
            if variable.name == name:
                return variable
        known = ", ".join(variable.name for variable in cls.variables)
        raise LaboratoryError(f"{cls.name} has no variable {name!r}; it has {known}")
