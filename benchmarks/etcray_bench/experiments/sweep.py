"""Runs the points of an experiment: in which order, on which clusters; repeated, stored and resumed."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple, Self

from etcray_bench import failures
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments import scratch, variables
from etcray_bench.experiments.experiment import Experiment, PointValues, Reporter, Settings
from etcray_bench.experiments.progress import Progress
from etcray_bench.load.access import using
from etcray_bench.results.environment import code_digest, file_system_of, load_average
from etcray_bench.results.records import Point, Sample, Value, canonical
from etcray_bench.results.store import ResultsWriter, now
from etcray_bench.systems.etcd_system import EtcdSystem
from etcray_bench.systems.etcray_system import EtcraySystem
from etcray_bench.systems.given_system import GivenSystem
from etcray_bench.systems.spec import ETCD, SystemSpec
from etcray_bench.systems.system import System, write_keys


class Step(NamedTuple):
    """One repetition of one point."""

    point: PointValues
    repetition: int
    clusters: frozenset[SystemSpec]
    """The clusters that may run during this step."""


def steps_of(experiment: Experiment, points: Sequence[PointValues], settings: Settings) -> Iterator[Step]:
    """Each round measures every point once, so that a slow period of the machine affects all points alike.

    A round visits the clusters in a fixed order, to start each only once. After the first round, the points
    of a cluster are shuffled, so that none always gets the fresh one. Points that differ only in variables
    that are taken in turns stay together."""
    together = {variable.name for variable in experiment.variables if variable.in_turns}
    batches: dict[str, list[PointValues]] = {}
    for point in points:
        key = canonical({name: value for name, value in point.items() if name not in together})
        batches.setdefault(key, []).append(point)
    groups: dict[frozenset[SystemSpec], list[list[PointValues]]] = {}
    for batch in batches.values():
        groups.setdefault(frozenset(map(experiment.spec, batch)), []).append(batch)
    rounds = range(max(experiment.repetitions_of(point, settings) for point in points))
    visits = [(clusters, repetition) for clusters in groups for repetition in rounds]
    for clusters, repetition in (
        sorted(visits, key=lambda visit: visit[1]) if experiment.interleaved else visits
    ):
        group = groups[clusters]
        for batch in random.Random(repetition).sample(group, len(group)) if repetition else group:
            wanted = (point for point in batch if repetition < experiment.repetitions_of(point, settings))
            yield from (Step(point, repetition, clusters) for point in wanted)


def sweep(
    experiment: Experiment,
    points: Sequence[PointValues],
    settings: Settings,
    writer: ResultsWriter,
    progress: Progress,
    code: str,
) -> None:
    """Measure the repetitions that the run does not have yet, and finish it. A point that has failed is not
    repeated. Raises KeyboardInterrupt, ResultsError, or LaboratoryError if the digest is no longer `code`."""
    steps = list(steps_of(experiment, points, settings))
    progress.begin(len(steps))
    with Clusters(settings, progress.doing, progress.once) as clusters:
        for point, repetition, wanted in steps:
            if writer.lacks(point, repetition):
                clusters.want(wanted)
                progress.measuring(point, repetition, experiment.repetitions_of(point, settings))
                measured = measure_once(experiment, point, settings, clusters, progress.doing)
                if code_digest() != code:  # every new process loads the files again
                    raise LaboratoryError(
                        "etcray's code has changed during the run, so the last repetition was not stored. "
                        "Repeat the command to begin a new run, or undo the change first to resume this one"
                    )
                writer.add_points([measured])
                progress.measured(measured)
            progress.advance()
    writer.finish()


def measure_once(
    experiment: Experiment, point: PointValues, settings: Settings, clusters: Clusters, report: Reporter
) -> Point:
    """Measure one repetition. After an error, the point has no sample and its cluster is stopped."""
    started_at, load, spec = now(), load_average(), experiment.spec(point)
    samples: tuple[Sample, ...] = ()
    problem = ""
    is_spent = spec.is_restored  # the next repetition starts from the restored data again
    try:
        if experiment.measures_alone:
            samples = (experiment.measure_alone(point, settings, report),)
        else:
            system = clusters.get(spec)
            if spec.can_be_slowed:
                system.set_network(experiment.network_at(point))
            with using(system.access):
                samples = (experiment.measure(system, point, settings, report),)
            if not (is_spent or system.is_spent):
                report("cleaning up")
                experiment.clean_up(system, point)
            system.collect_failures()
            is_spent |= system.is_spent
        clusters.watch.check()
        conditions = {**_conditions_of(experiment, point, settings), **samples[0].conditions}
        samples = (replace(samples[0], conditions=conditions),)
    except Exception as error:
        if _follows_interrupt(error):
            raise KeyboardInterrupt from error
        samples = ()
        problem = str(error) if type(error) is LaboratoryError else f"{type(error).__name__}: {error}"
    if problem or is_spent:
        clusters.discard(spec)
    return Point(
        variables=point,
        error=problem,
        started_at=started_at,
        finished_at=now(),
        load_average=load,
        samples=samples,
    )


def _follows_interrupt(error: BaseException | None) -> bool:
    """An interrupted DuckDB query, or a clean-up that fails after Ctrl-C, raises an ordinary error."""
    while error is not None and not isinstance(error, KeyboardInterrupt):
        error = error.__context__
    return error is not None


def _conditions_of(experiment: Experiment, point: PointValues, settings: Settings) -> dict[str, Value]:
    """The conditions of a point, except those of its load and of processes that it starts by itself."""
    spec, options = experiment.spec(point), experiment.options_at(point)
    if spec.system in settings.given:  # nothing is known of how it was started
        return {"system": spec.system, "endpoints": ",".join(settings.given[spec.system])}
    found = {} if experiment.measures_alone else variables.cluster_conditions(spec)
    if not settings.address or spec.system == ETCD:
        found["file_system"] = file_system_of(Path(spec.data_dir or settings.directory))
    if not experiment.measures_alone and (network := experiment.network_at(point)) is not None:
        found["network"] = network.encode()
    return found | variables.of_kind(options, variables.NETWORK) | variables.of_kind(options, variables.CPU)


class Clusters(AbstractContextManager["Clusters"]):
    """The running clusters, by their specs."""

    def __init__(self, settings: Settings, report: Reporter, warn: Reporter = lambda warning: None) -> None:
        self.settings = settings
        self._report, self._warn = report, warn
        self.watch = failures.Watch()
        self._running: dict[SystemSpec, tuple[System, ExitStack]] = {}

    def want(self, specs: frozenset[SystemSpec]) -> None:
        """Stop every cluster that is not in `specs`, so that it takes no CPU from the measured ones."""
        for spec in [spec for spec in self._running if spec not in specs]:
            self.discard(spec)

    def get(self, spec: SystemSpec) -> System:
        """The cluster for the spec, which is started if necessary. Raises SystemFailedError."""
        if spec not in self._running:
            self._report(f"starting {spec.name}")
            with ExitStack() as stack:
                parent = Path(spec.data_dir).expanduser() if spec.data_dir else self.settings.directory
                parent.mkdir(parents=True, exist_ok=True)
                directory = stack.enter_context(scratch.directory_in(parent, "experiment-"))
                system = stack.enter_context(self._start(spec, directory))
                for warning in system.warnings:
                    self._warn(warning)
                if spec.preload_keys:
                    self._report(f"writing {spec.preload_keys:,} keys")
                    with using(system.access):
                        write_keys(system.endpoints, spec.preload_keys)
                self._running[spec] = system, stack.pop_all()
        return self._running[spec][0]

    def _start(self, spec: SystemSpec, directory: Path) -> System:
        if spec.system in self.settings.given:
            return GivenSystem(spec, self.settings.given[spec.system])
        if spec.system != ETCD:
            return EtcraySystem(spec, directory, self.settings.address)
        assert self.settings.etcd is not None, "a spec of etcd, and no program for it"
        return EtcdSystem(spec, directory, self.settings.etcd)

    def discard(self, spec: SystemSpec) -> None:
        """Stop it and remove its data, if it runs."""
        if spec in self._running:
            with self._running.pop(spec)[1]:  # also if the terminal is gone
                self._report(f"stopping {spec.name}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with ExitStack() as stack:  # a second Ctrl-C during one stop must not skip the others
            stack.callback(self.watch.close)
            for spec in list(self._running):
                stack.callback(self.discard, spec)
