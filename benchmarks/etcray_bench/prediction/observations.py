"""A model from the runs of `calibrate` in a results file."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from etcray.support.quantities import OFF
from etcray_bench.catalog.calibration import CALIBRATE, COUNTED
from etcray_bench.errors import LaboratoryError
from etcray_bench.prediction.configuration import configuration_of
from etcray_bench.prediction.costs import Model
from etcray_bench.prediction.fitting import Observation, fit
from etcray_bench.results.records import ELECTION, Run, Sample, Variables, canonical
from etcray_bench.systems import machines

EXPERIMENT: Final = CALIBRATE.name
OTHER_CORES_MAX: Final = 0.25
"""A repetition is disturbed if other processes used more."""


def fit_model(runs: Sequence[Run], warn: Callable[[str], None]) -> Model:
    """Fit a model to all runs of `calibrate` among these. Raises LaboratoryError."""
    runs = [run for run in runs if run.experiment == EXPERIMENT and any(one.samples for one in run.points)]
    if not runs:
        raise LaboratoryError(f"there is nothing to fit: first run `etcray experiment run {EXPERIMENT}`")
    if any(run.plan.address for run in runs):
        raise LaboratoryError(f"a fit needs runs of {EXPERIMENT} on one machine, without --address")
    if len({(run.environment.cpu_model, run.environment.cpus) for run in runs}) > 1:
        raise LaboratoryError(f"the runs of {EXPERIMENT} are from different machines: choose one as FILE#RUN")
    points: dict[str, tuple[Variables, list[Sample]]] = {}
    for run in runs:
        for point in run.points:
            options = run.plan.options[canonical(point.variables)]
            usable = [one for one in point.samples if all(event.name != ELECTION for event in one.events)]
            points.setdefault(canonical(options), (options, []))[1].extend(usable)
    environment, disturbed = runs[0].environment, 0
    by_transport: dict[str, list[Observation]] = {}
    for options, samples in points.values():
        quiet = [one for one in samples if one.figures[f"{machines.PREFIX}other_cores"] <= OTHER_CORES_MAX]
        if samples:
            disturbed += not quiet
            observation = _observation(options, quiet or samples, environment.cpus)
            by_transport.setdefault(observation.configuration.transport, []).append(observation)
    if disturbed:
        warn(f"the machine was busy during every repetition of {disturbed} of {len(points)} points")
    return Model(
        machine=f"{environment.cpus} cores of {environment.cpu_model}, etcray {environment.commit}",
        cores=environment.cpus,
        transports={transport: fit(observations) for transport, observations in by_transport.items()},
    )


def _observation(options: Variables, samples: Sequence[Sample], cores: int) -> Observation:
    counts: Counter[str] = Counter()
    for sample in samples:
        ray = sum(use.cpu_seconds for role, use in sample.roles.items() if role in ("ray", "supervisor"))
        counts.update({name.removeprefix(COUNTED): value for name, value in sample.figures.items()})
        counts.update({"generator_cpu_seconds": sample.generator_cpu_seconds, "ray_cpu_seconds": ray})
    closed = {name: value for name, value in options.items() if name != "rate"}
    return Observation(
        configuration=configuration_of({**closed, "machines": "shared", "cores": cores}),
        seconds=sum(sample.seconds for sample in samples),
        requests=sum(sample.requests for sample in samples),
        counts=counts,
        is_closed_loop=options.get("rate", OFF) == OFF,
    )
