"""Carries out an experiment: which points, in which order, on which clusters; repeated, stored, resumed."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Self

from etcray_bench.experiments.experiment import Experiment, PointValues, Settings
from etcray_bench.experiments.progress import Progress
from etcray_bench.results.environment import load_average
from etcray_bench.results.records import Point, Sample, canonical
from etcray_bench.results.store import ResultsWriter, now
from etcray_bench.systems.etcd_system import EtcdSystem
from etcray_bench.systems.etcray_system import EtcraySystem
from etcray_bench.systems.given_system import GivenSystem
from etcray_bench.systems.spec import ETCD, SystemSpec
from etcray_bench.systems.system import System, write_keys


def batches_of(experiment: Experiment, points: Sequence[PointValues]) -> list[list[PointValues]]:
    """Points that differ only in variables that are taken in turns are measured together."""
    apart = [variable.name for variable in experiment.variables if not variable.in_turns]
    groups: dict[str, list[PointValues]] = {}
    for point in points:
        groups.setdefault(canonical({name: point[name] for name in apart}), []).append(point)
    return list(groups.values())


def sweep(
    experiment: Experiment,
    points: Sequence[PointValues],
    settings: Settings,
    writer: ResultsWriter,
    progress: Progress,
) -> list[Point]:
    """Measure the points that the run does not have yet, and finish it; returns them. Raises only what stops
    a sweep: KeyboardInterrupt, or ResultsError."""
    measured: list[Point] = []
    batches = batches_of(experiment, points)
    missing = [[point for point in batch if canonical(point) not in writer.done] for batch in batches]
    progress.begin(len(points), len(points) - sum(map(len, missing)))
    with Clusters(settings, progress.doing) as clusters:
        for batch in (batch for batch in missing if batch):
            found = measure_batch(experiment, batch, settings, clusters, progress)
            writer.add_points(found)
            for point in found:
                progress.point_done(point)
            measured += found
    writer.finish()
    return measured


def measure_batch(
    experiment: Experiment,
    batch: Sequence[PointValues],
    settings: Settings,
    clusters: Clusters,
    progress: Progress,
) -> list[Point]:
    """All points of it, in turns, as often as they are to be repeated. A point that fails is not repeated,
    the others are."""
    started_at, load = now(), load_average()
    samples: list[list[Sample]] = [[] for _ in batch]
    errors = [""] * len(batch)
    if not experiment.measures_alone:
        clusters.want([experiment.spec(point) for point in batch])
    wanted = [experiment.repetitions_of(point, settings) for point in batch]
    for repetition in range(max(wanted)):
        for number, point in enumerate(batch):
            if errors[number] or repetition >= wanted[number]:
                continue
            progress.measuring(point, repetition, wanted[number])
            try:
                if experiment.measures_alone:
                    sample = experiment.measure_alone(point, settings, progress.doing)
                else:
                    system = clusters.get(experiment.spec(point))
                    sample = experiment.measure(system, point, settings, progress.doing)
            except Exception as error:
                errors[number] = f"{type(error).__name__}: {error}"
                if not experiment.measures_alone:
                    clusters.discard(experiment.spec(point))
                continue
            samples[number].append(sample)
            progress.sampled(point, sample)
    return [
        Point(
            variables=point,
            error=errors[number],
            started_at=started_at,
            finished_at=now(),
            load_average=load,
            samples=tuple(samples[number]),
        )
        for number, point in enumerate(batch)
    ]


class Clusters(AbstractContextManager["Clusters"]):
    """Those that run now, by their specs. At most those of one batch do."""

    def __init__(self, settings: Settings, tell: Callable[[str], None]) -> None:
        self.settings = settings
        self._tell = tell
        self._running: dict[SystemSpec, tuple[System, ExitStack]] = {}

    def want(self, specs: Sequence[SystemSpec]) -> None:
        """Stop those that are not among these, so that they take nothing from those that are."""
        for spec in [spec for spec in self._running if spec not in specs]:
            self.discard(spec)

    def get(self, spec: SystemSpec) -> System:
        """Started if it does not run. Raises SystemFailedError."""
        if spec not in self._running:
            self._tell(f"starting {spec.name}")
            with ExitStack() as stack:
                temporary = tempfile.TemporaryDirectory(
                    prefix="experiment-", dir=self.settings.directory, ignore_cleanup_errors=True
                )
                system = stack.enter_context(self._start(spec, Path(stack.enter_context(temporary))))
                if spec.preload_keys:
                    self._tell(f"writing {spec.preload_keys:,} keys")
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
            self._tell(f"stopping {spec.name}")
            self._running.pop(spec)[1].close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for spec in list(self._running):
            self.discard(spec)
