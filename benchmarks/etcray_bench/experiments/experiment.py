"""Defines an experiment: a question, its variables, and the measurement at one point."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import KW_ONLY, dataclass, replace
from itertools import product
from math import prod
from time import perf_counter
from typing import Any, Final, TypeAlias, TypeVar

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import variables as table
from etcray_bench.experiments.measuring import measure_load
from etcray_bench.experiments.recording import Recording
from etcray_bench.experiments.schedule import Fault, Schedule
from etcray_bench.experiments.shipping import pickled
from etcray_bench.experiments.trial import Reporter as Reporter
from etcray_bench.experiments.trial import Settings as Settings
from etcray_bench.experiments.trial import Trial
from etcray_bench.load import own
from etcray_bench.load.availability import WRITE_TICK_SECONDS, probing, write_probers
from etcray_bench.network import Network, network_of
from etcray_bench.results.frames import COLUMNS
from etcray_bench.results.records import PAUSE, PAUSE_START, PROBE_INTERVAL, Point, Sample, Value, canonical
from etcray_bench.results.store import now
from etcray_bench.systems import throttling
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import System
from etcray_bench.tables import Table

T = TypeVar("T")

PointValues = Mapping[str, Value]
"""A value for each variable."""
ByPoint: TypeAlias = T | Callable[[Any], T]
"""A constant, or a function of the point."""
Measures = Mapping[str, Callable[[Trial], float]] | Callable[[Trial], Mapping[str, float]]
Workload = str | own.Function | Mapping[str, own.Function] | None

POINTS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class Variable:
    """A variable of a sweep. If it has the name of an option (see `variables`), it sets that option."""

    name: str
    values: tuple[Value, ...]
    quick: tuple[Value, ...] = ()
    """The values for a quick run; empty: the same as `values`."""
    in_turns: bool = False
    """The clusters of its values run side by side, so that they can be measured right after each other."""
    others: bool = False
    """Whether strings that are not listed may be chosen. Any number may always be chosen."""
    sets: str | None = None
    """The option that it sets, if that has another name; empty: none."""

    def parse(self, text: str) -> Value:
        """Parse a value of a variable that sets no option. Raises LaboratoryError."""
        for value in self.values:
            if text in (str(value), shown(value)):
                return value
        kinds = {type(value) for value in self.values}
        if kinds == {bool} and text in ("yes", "no"):
            return text == "yes"
        try:
            if kinds <= {int, float} and (number := (float if float in kinds else int)(text)) >= 0:
                return number
        except ValueError:
            pass
        if str in kinds and self.others:
            return text
        known = ", ".join(shown(value) for value in self.values)
        raise LaboratoryError(f"{self.name} cannot be {text!r}; the values of this experiment are {known}")


def shown(value: Value) -> str:
    """A value as text for people: yes or no, and numbers with thousands separators."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    return value if isinstance(value, str) else f"{value:,}".removesuffix(".0")


KINDS: Final = (
    "scaling",
    "bars",
    "heatmap",
    "tradeoff",
    "percentiles",
    "timeline",
    "distribution",
    "ratios",
    "costs",
    "lag",
    "roles",
    "messages",
)
X_LABELS: Final = {"rate": "offered requests per second", "election_timeout": "election timeout, ms"}
LABELS: Final = {"latency_ms_p50": "p50, ms", "latency_ms_p99": "p99, ms"}


@dataclass(frozen=True, slots=True)
class Plot:
    """How samples are drawn; `report.plots` has a function for each kind."""

    kind: str
    """One of `KINDS`."""
    _: KW_ONLY
    x: str = ""
    """The variable on the horizontal axis."""
    lines: tuple[str, ...] = ()
    """Each combination of these variables' values is a line. Each value of any other variable gets its own
    plot."""
    y: str = "requests_per_second"
    """The measure: requests_per_second, latency_ms_p50 and so on, or the name of a figure."""
    y_label: str = ""
    """Empty: made from `y`."""
    ideal: str = ""
    """The reference line, drawn from the first point: `linear` is proportional to x, and `flat` is
    independent of x."""

    def __post_init__(self) -> None:
        if self.kind not in KINDS:
            raise LaboratoryError(f"the kind of a plot must be one of {', '.join(KINDS)}, not {self.kind!r}")
        if self.kind == "heatmap" and not (self.x and self.lines):
            raise LaboratoryError("a heat map needs two variables: x and lines")
        object.__setattr__(self, "lines", (self.lines,) if isinstance(self.lines, str) else tuple(self.lines))
        object.__setattr__(self, "y_label", self.y_label or LABELS.get(self.y, self.y.replace("_", " ")))

    @property
    def x_label(self) -> str:
        return X_LABELS.get(self.x, self.x.replace("_", " "))


class Experiment:
    """A question, the variables to sweep, and what to measure at each point.

    The keyword arguments are the attributes below; a subclass may set them in its body instead, and override
    methods. `variables` maps names to a value or a list of values, and `points` lists the combinations
    instead. `quick` has other values for quick runs. `in_turns` and `sets` are as in `Variable`. Raises
    LaboratoryError."""

    name: str = ""
    question: str = ""
    variables: tuple[Variable, ...] = ()
    options: ByPoint[Mapping[str, Value]] = {}  # noqa: RUF012
    """Options that are not varied. A variable overrides them."""
    workload: Workload = "put"
    """A built-in one by name, a function (see `load.own`), functions by name, or None for no load."""
    setup: Callable[[Trial], Any] | None = None
    """Runs before each repetition. In a generator function, the part after `yield` runs after the load."""
    faults: ByPoint[Sequence[Fault]] = ()
    network: ByPoint[Network | None] = None
    measures: Measures = {}  # noqa: RUF012
    """These are computed after each repetition: functions by name, or one function that returns numbers by
    name."""
    higher_is_better: Sequence[str] = ()
    lower_is_better: Sequence[str] = ()
    """The names of the measures for which reports treat a lower value as better."""
    repetitions: int | None = None
    """None means 5, or 3 for a built-in experiment."""
    quick_repetitions: int = 1
    seconds: float = 5.0
    quick_seconds: float = 2.0
    seconds_min: float = 0.0
    """A shorter measurement is extended to this."""
    interleaved: bool = True
    """If this is False, all repetitions on one cluster come before the next cluster, which saves restarts."""
    caption: str = ""
    """Further information for a reader of the plots."""
    plots: Sequence[Plot] = ()
    """If there are none, reports choose plots from the results."""
    measures_alone: bool = False
    """Whether it starts its own processes, in `measure_alone`, and needs no cluster."""
    needs_etcd: bool = False
    """Whether it starts an etcd itself, whatever the system of its points."""
    command: str = ""
    """The subcommand that runs it, if that is not `run`."""
    is_built_in: bool = False
    _listed: Sequence[PointValues] = ()

    def __init__(
        self,
        name: str = "",
        question: str = "",
        *,
        variables: Mapping[str, Value | Iterable[Value]] | None = None,
        points: Sequence[PointValues] = (),
        quick: Mapping[str, Value | Iterable[Value]] | None = None,
        in_turns: str = "",
        sets: Mapping[str, str] | None = None,
        **attributes: Any,
    ) -> None:
        self.name, self.question = name or self.name, question or self.question
        if unknown := [one for one in attributes if one not in Experiment.__annotations__ or one[0] == "_"]:
            raise LaboratoryError(f"Experiment has no argument {unknown[0]!r}")
        vars(self).update(attributes)
        if not self.name or not isinstance(self.name, str):
            raise LaboratoryError("an experiment needs a name")
        if points and (variables or any(point.keys() != points[0].keys() for point in points)):
            raise LaboratoryError("give either variables, or points that all have the same names")
        self._listed = [{one: values_of(one, value)[0] for one, value in point.items()} for point in points]
        given = {one: [point[one] for point in points] for one in points[0]} if points else variables or {}
        if isinstance(self.workload, Mapping) and not points:
            given = {"workload": list(self.workload), **given}
        quick, sets = quick or {}, sets or {}
        if unknown := [one for one in (*quick, *sets, in_turns) if one and one not in given]:
            raise LaboratoryError(f"{self.name} has no variable {unknown[0]!r}")
        for one, values in given.items():
            fewer = values_of(one, quick[one]) if one in quick else ()
            self.variables += (
                Variable(one, values_of(one, values), fewer, one == in_turns, sets=sets.get(one)),
            )

    # --- points -----------------------------------------------------------------------------------

    def variant(self, names: Collection[str]) -> Experiment:
        """The experiment that runs, under the same name, if these variables are chosen."""
        return self

    def points(self, chosen: Mapping[str, Sequence[Value]], *, quick: bool) -> list[dict[str, Value]]:
        """All combinations. `chosen` replaces the values of variables, or adds variables."""
        lists = {one.name: one.quick for one in self.variables if quick and one.quick}
        if not self._listed:
            lists = {one.name: lists.get(one.name, one.values) for one in self.variables}
        lists |= {name: tuple(values) for name, values in chosen.items()}
        if prod(map(len, lists.values())) * max(1, len(self._listed)) > POINTS_MAX:
            raise LaboratoryError(f"{self.name} has more than {POINTS_MAX:,} points")
        combinations = (
            {**base, **dict(zip(lists, values, strict=True))}
            for base in self._listed or [{}]
            for values in product(*lists.values())
        )
        return list({canonical(point): point for point in combinations if self.makes_sense(point)}.values())

    def makes_sense(self, point: PointValues) -> bool:
        """Whether to measure this point. Override it to skip redundant combinations."""
        return True

    def check_installed(self, points: Sequence[PointValues]) -> None:
        """Override it to raise LaboratoryError, before anything starts, if the points lack a program."""

    def repetitions_of(self, point: PointValues, settings: Settings) -> int:
        return settings.repetitions

    def option_of(self, variable: str) -> str:
        """The option that a variable sets; empty if it sets none."""
        sets = next((one.sets for one in self.variables if one.name == variable), None)
        option = variable if sets is None else sets
        return option if option in table.SETTINGS and not self.measures_alone else ""

    def options_at(self, point: PointValues) -> dict[str, Value]:
        """All options in force at a point; the others have their defaults. Raises LaboratoryError."""
        options: dict[str, Value] = {}
        if self.workload is not None and not self.measures_alone:
            options["workload"] = self.workload if isinstance(self.workload, str) else next(iter(self._own()))
        for fault in self.faults_at(point):
            options |= fault.options
        options |= self.options(point) if callable(self.options) else self.options
        options |= {option: value for name, value in point.items() if (option := self.option_of(name))}
        if unknown := [name for name in options if name not in table.SETTINGS]:
            raise LaboratoryError(f"there is no option {unknown[0]!r}: {table.unknown(unknown[0])}")
        options = {name: table.parse(name, value) for name, value in options.items()}
        if (network := self._network(point, options)) is not None:
            tolerant = {"tolerate_failures": True} if network.partitions else {}
            options = {**tolerant, **options, "can_be_slowed": True}
        return options

    def spec(self, point: PointValues) -> SystemSpec:
        return table.spec_of(self.options_at(point))

    def load(self, point: PointValues) -> dict[str, Any]:
        """The fields of the point's `Load`, except those that come from the settings."""
        fields = table.load_of(self.options_at(point))
        if self.function_at(point) is None:
            return fields
        if fields.get("rate") is not None:
            fields.setdefault("clients", own.OPEN_LOOP_CLIENTS)
        return {name: value for name, value in fields.items() if name in (*own.OPTIONS, "tolerate_failures")}

    def faults_at(self, point: PointValues) -> list[Fault]:
        faults = self.faults(point) if callable(self.faults) else self.faults
        if not isinstance(faults, Sequence) or not all(isinstance(fault, Fault) for fault in faults):
            raise LaboratoryError('faults must be a list such as [kill("leader", at=2)]')
        return list(faults)

    def network_at(self, point: PointValues) -> Network | None:
        return self._network(point, self.options_at(point))

    def _network(self, point: PointValues, options: PointValues) -> Network | None:
        """A function gets the network's variables, and decides what they mean."""
        if callable(self.network):
            return self.network(point)
        if self.network is not None and (both := table.of_kind(options, table.NETWORK)):
            raise LaboratoryError(f"to vary {', '.join(both)}, make `network` a function of the point")
        return self.network or network_of(options)

    def function_at(self, point: PointValues) -> own.Function | None:
        """The workload, unless it is built in."""
        return self._own().get(str(self.options_at(point).get("workload")))

    def _own(self) -> Mapping[str, own.Function]:
        if callable(self.workload):
            return {getattr(self.workload, "__name__", "workload"): self.workload}
        return self.workload if isinstance(self.workload, Mapping) else {}

    def settings_at(self, point: PointValues, settings: Settings) -> Settings:
        """The settings, with the point's own durations."""
        options = self.options_at(point)
        return replace(
            settings,
            seconds=max(self.seconds_min, float(options.get("seconds", settings.seconds))),
            warmup_seconds=float(options.get("warmup_seconds", settings.warmup_seconds)),
        )

    # --- measuring --------------------------------------------------------------------------------

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        """One repetition: setup, load and measures. Any exception fails the point."""
        trial = Trial(system, {**self.options_at(point), **point}, self.settings_at(point, settings), tell)
        started_at, begun = now(), perf_counter()
        with ExitStack() as stack:
            stack.callback(trial.close)
            if self.function_at(point) is not None:
                system.clear()
            with ExitStack() as setup:
                if inspect.isgeneratorfunction(self.setup):
                    setup.enter_context(contextmanager(self.setup)(trial))
                elif self.setup is not None:
                    _call("the setup", self.setup, trial)
                if self.workload is not None:
                    trial.measured = self._load(trial, point)
                    trial.figures |= trial.measured.figures
            self._compute_measures(trial)
        figures = {name: _figure(name, value, point) for name, value in trial.figures.items()}
        if trial.measured is not None:
            return replace(trial.measured, figures=figures)
        seconds = perf_counter() - begun
        system.refresh_roles()
        roles = system.usage()
        return Sample(
            system=system.name, started_at=started_at, seconds=seconds, roles=roles, figures=figures
        )

    def run_load(
        self,
        system: System,
        point: PointValues,
        settings: Settings,
        tell: Reporter,
        on_edge: Callable[[], object] = lambda: None,
    ) -> Sample:
        """The point's load with its faults, once, for a `measure` of a subclass."""
        values, settings = {**self.options_at(point), **point}, self.settings_at(point, settings)
        trial = Trial(system, values, settings, tell, at_edges=[on_edge])
        try:
            return self._load(trial, point)
        finally:
            trial.close()

    def _load(self, trial: Trial, point: PointValues) -> Sample:
        system, function, network = trial.system, self.function_at(point), self.network_at(point)
        faults, partitions = self.faults_at(point), network.events() if network is not None else ()
        waiting = [network] if network is not None and partitions else []
        starts = [*(one.times(trial.seconds)[0] for one in faults), *(one.at_seconds for one in partitions)]
        recording = Recording(system, trial.seconds, trial.settings.trace_seconds, min(starts, default=None))

        def on_edge() -> None:
            if waiting:
                begun, sites = system.begin_schedule()
                events = waiting.pop().events(sites)
                schedule.events += [replace(one, at_seconds=begun + one.at_seconds) for one in events]
            for call in (*trial.at_edges, schedule.edge):
                call()

        if faults:
            system.await_whole()
        is_probed = (faults or partitions) and self.load(point).get("tolerate_failures")
        probers = write_probers(system.endpoints) if is_probed else []
        with probing(probers) if probers else nullcontext(), Schedule(faults, trial, probers) as schedule:
            sample = measure_load(
                system,
                {**self.load(point), "seconds": trial.seconds},
                seconds=trial.seconds,
                warmup_seconds=trial.settings.warmup_seconds,
                report=trial.tell,
                on_edge=on_edge,
                own=None if function is None else (pickled(function), dict(trial.point)),
                events=schedule.events,
                recording=recording,
                limits=lambda: throttling.limited(system.processes(), self.options_at(point)),
            )
        if faults or partitions:
            system.is_spent = True
            trial.tell("waiting for the cluster to recover")
            system.begin_healing()
            system.await_whole()
        more: dict[str, Value] = {
            "workload": str(trial.point["workload"]) if function else "",
            "faults": "; ".join(fault.describe(trial.seconds) for fault in faults),
        }
        if schedule.pause is not None:
            pause = schedule.pause.as_figure(PAUSE) | {PAUSE_START: schedule.pause.start - recording.started}
            sample = replace(sample, figures={**sample.figures, **pause})
            more[PROBE_INTERVAL] = round(1e3 * WRITE_TICK_SECONDS)
        return replace(sample, conditions={**sample.conditions, **{k: v for k, v in more.items() if v}})

    def _compute_measures(self, trial: Trial) -> None:
        if callable(self.measures):
            trial.figures |= _call("the measures", self.measures, trial)
            return
        for name, function in self.measures.items():
            trial.figures[name] = _call(f"the measure {name}", function, trial)

    def clean_up(self, system: System, point: PointValues) -> None:
        """Remove what a repetition's load has left, so that the next one does not depend on it."""
        if self.function_at(point) is not None:
            system.reset(None)
        elif self.workload is not None:
            system.reset(self.load(point).get("prefix", table.SETTINGS["prefix"].default))

    def measure_alone(self, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        """Replaces `measure` if `measures_alone` is set."""
        raise NotImplementedError(f"{self.name} needs a cluster")

    def summary(self, points: Sequence[Point]) -> Table | None:
        """A table to print at the end, instead of the usual one."""
        return None


def values_of(name: str, given: Any) -> tuple[Value, ...]:
    """A variable's distinct values, with NumPy numbers converted to Python's. Raises LaboratoryError."""
    many = given if isinstance(given, Iterable) and not isinstance(given, str | bytes) else [given]
    values = [value.item() if hasattr(value, "item") else value for value in many]
    if not values or not all(isinstance(value, Value) for value in values):
        raise LaboratoryError(f"the variable {name} needs numbers, strings or bools as values, not {given!r}")
    return tuple(dict.fromkeys(values))


def _call(what: str, function: Callable[[Trial], T], trial: Trial) -> T:
    try:
        return function(trial)
    except Exception as error:
        raise LaboratoryError(f"{what} raised {own.describe_error(error)}") from error


def _figure(name: str, value: Any, point: PointValues) -> float:
    if name in point or name in COLUMNS:
        raise LaboratoryError(f"the measure {name!r} has the name of a variable or a built-in measure")
    if not hasattr(value, "__float__") or not abs(float(value)) < float("inf"):
        raise LaboratoryError(f"the measure {name} must be a finite number, not {value!r}")
    return float(value)
