"""Reads the values that a user chose, and checks all points before any cluster starts."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator, Mapping, Sequence

from etcray.errors import OptionsError
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import variables as table
from etcray_bench.experiments.experiment import Experiment, PointValues, Settings
from etcray_bench.experiments.progress import name_of
from etcray_bench.experiments.shipping import pickled
from etcray_bench.load import Load, own
from etcray_bench.results.records import Value
from etcray_bench.systems import throttling
from etcray_bench.systems.spec import ETCD, ETCRAY


def split_setting(text: str) -> tuple[str, list[str]]:
    """The name and the values of a setting such as `members=1,3`. Raises LaboratoryError."""
    name, mark, values = text.partition("=")
    if not mark:
        raise LaboratoryError(f"{text}: expected VARIABLE=VALUE,...")
    words = [word.strip() for word in values.split(",") if word.strip()]
    if not words:
        raise LaboratoryError(f"{text}: there is no value")
    return name, words


def parse_settings(experiment: Experiment, texts: Iterable[str]) -> dict[str, tuple[Value, ...]]:
    """Parse settings such as `members=1,3`. Raises LaboratoryError."""
    chosen: dict[str, tuple[Value, ...]] = {}
    declared = {variable.name: variable for variable in experiment.variables}
    for text in texts:
        name, words = split_setting(text)
        name = name if name in declared else name.replace("-", "_")
        check_names(experiment, [name])
        option = experiment.option_of(name)
        chosen[name] = tuple(
            table.parse(option, word) if option else declared[name].parse(word) for word in words
        )
    return chosen


def check_names(experiment: Experiment, names: Iterable[str]) -> None:
    """Raises LaboratoryError unless each is a variable of the experiment, or an option that it can take."""
    declared = [variable.name for variable in experiment.variables]
    for name in (name for name in names if name not in declared):
        if experiment.measures_alone:
            advice = f"it starts its own processes, and has only {', '.join(declared)}"
        elif name not in table.SETTINGS:
            advice = table.unknown(name, declared)
        elif others := [one for one in declared if experiment.option_of(one) == name]:
            advice = f"it is called {others[0]} there"
        elif experiment.workload is None and table.SETTINGS[name].kind in (table.LOAD, table.CPU):
            advice = "it runs no load"
        else:
            continue
        raise LaboratoryError(f"{experiment.name} has no variable {name!r}: {advice}")


def check(experiment: Experiment, points: Sequence[PointValues], settings: Settings) -> None:
    """Raises LaboratoryError for the first point that could not be measured."""
    if not points:
        raise LaboratoryError(f"{experiment.name} has no points with these values")
    if experiment.measures_alone:
        if settings.address:
            raise LaboratoryError(f"{experiment.name} runs on this machine only: leave out --address")
        return
    for plot in experiment.plots:
        if unknown := {plot.x, *plot.lines} - {"", *points[0]}:
            raise LaboratoryError(f"a plot names {min(unknown)!r}, which is not a variable")
    functions = (experiment.options, experiment.faults, experiment.network, experiment.setup)
    has_code = any(map(callable, functions)) or not isinstance(experiment.workload, str)
    if not (has_code or experiment.measures or experiment.faults or type(experiment) is not Experiment):
        for name in own_variables(experiment):
            raise LaboratoryError(f"nothing uses the variable {name!r}: {table.unknown(name)}")
    for point in points:
        try:
            _check_point(experiment, point, settings)
        except (OptionsError, LaboratoryError) as error:
            raise LaboratoryError(f"{name_of(point) or experiment.name}: {error}") from error
    read_by_code = {one.name for one in experiment.variables} if has_code or experiment.measures else set()
    for name, reasons in _ignored(experiment, points).items():
        if all(reasons) and name not in read_by_code and len({point[name] for point in points}) > 1:
            raise LaboratoryError(f"every value of {name} would measure the same: {reasons[0]}")
    for function in {id(one): one for one in map(experiment.function_at, points) if one}.values():
        try:
            inspect.signature(function).bind("client", "worker")
        except TypeError as error:
            raise LaboratoryError(f"a workload is called as workload(client, worker): {error}") from error
        pickled(function)


def _ignored(experiment: Experiment, points: Sequence[PointValues]) -> dict[str, list[str]]:
    """For each variable, `Load.why_ignored` at each point."""
    if experiment.measures_alone or experiment.workload is None:
        return {}
    loads = [None if experiment.function_at(point) else _load_at(experiment, point) for point in points]
    return {
        name: [load.why_ignored(experiment.option_of(name)) if load else "" for load in loads]
        for name in points[0]
    }


def _load_at(experiment: Experiment, point: PointValues) -> Load:
    return Load(endpoints=("127.0.0.1:1",), **experiment.load(point))


def own_variables(experiment: Experiment) -> list[str]:
    return [
        one.name for one in experiment.variables if one.sets is None and not experiment.option_of(one.name)
    ]


def _check_point(experiment: Experiment, point: PointValues, settings: Settings) -> None:
    options, spec = experiment.options_at(point), experiment.spec(point)
    seconds = experiment.settings_at(point, settings).seconds
    table.check_spec(spec)
    throttling.check(options)
    if settings.address and (limits := table.of_kind(options, table.CPU)):
        raise LaboratoryError(f"{', '.join(limits)} works on this machine only: leave out --address")
    if settings.address and spec.is_intercepted:
        raise LaboratoryError("this fault works on this machine only: leave out --address")
    if not settings.address and (places := [name for name in options if name.endswith("_on")]):
        raise LaboratoryError(f"{places[0]} needs the nodes of a Ray cluster: add --address")
    network = experiment.network_at(point)
    if network is not None:
        network.leader_site(spec.members)
        if any(event.at_seconds > seconds for event in network.events()):
            raise LaboratoryError(f"a partition outlasts the {seconds:g} s that are measured: measure longer")
    for fault in experiment.faults_at(point):
        fault.times(seconds)
        if experiment.workload is None:
            raise LaboratoryError("faults need a workload")
    if experiment.workload is not None:
        _load_at(experiment, point)
    if experiment.function_at(point) is not None:
        readable = {variable.name for variable in experiment.variables} | {"workload", *own.OPTIONS}
        for name in table.of_kind(point, table.LOAD).keys() - readable:
            raise LaboratoryError(f"{name} applies to built-in workloads only")


def check_trace(experiment: Experiment, points: Sequence[PointValues], settings: Settings) -> None:
    """Raises LaboratoryError if a trace is asked for, and no point can have one."""
    if not settings.trace_seconds:
        return
    has_load = experiment.workload is not None or type(experiment).measure is not Experiment.measure
    started = {experiment.spec(point).system for point in points} - settings.given.keys()
    if experiment.measures_alone or not has_load or ETCRAY not in started:
        raise LaboratoryError("a trace needs a load on an etcray cluster that the experiment starts")


def notes(experiment: Experiment, points: Sequence[PointValues], settings: Settings) -> Iterator[str]:
    """Warnings about settings whose effect may surprise the user."""
    if not experiment.is_built_in and (names := own_variables(experiment)):
        yield f"variables that only your code uses: {', '.join(names)}"
    for name, reasons in _ignored(experiment, points).items():
        if given := [reason for reason in reasons if reason]:
            yield f"warning: the load ignores {name} at {len(given)} of {len(points)} points: {given[0]}"
    options: list[Mapping[str, Value]] = [experiment.options_at(point) for point in points]
    if names := sorted({name for one in options for name in table.not_for_etcd(one)}):
        yield f"warning: etcd is measured without {', '.join(names)}"
    if settings.address and any(one.get("system") == ETCD for one in options):
        yield "warning: etcd and its load generator run on this machine, not on the nodes of --address"
