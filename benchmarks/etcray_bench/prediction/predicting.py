"""Predictions for a run that is stored, and what a prediction extrapolates."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import product

from etcray.protocol.tuning import DEFAULT_TUNING
from etcray_bench.catalog.calibration import CALIBRATE, VALIDATE
from etcray_bench.catalog.registry import experiments
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment
from etcray_bench.network import VARIABLES, Network, network_of
from etcray_bench.network.description import PERFECT
from etcray_bench.prediction.configuration import HARDWARE, Configuration, configuration_of
from etcray_bench.prediction.costs import Model
from etcray_bench.prediction.simulation import SteadyState, simulate
from etcray_bench.results.records import ELECTION, PLACES, Point, Prediction, Run, Value, canonical
from etcray_bench.systems import throttling


def predict(model: Model, configuration: Configuration) -> tuple[SteadyState, str]:
    """Also returns the variables that lie outside the fitted ranges. Raises LaboratoryError."""
    if configuration.transport not in model.transports:
        raise LaboratoryError(f"the model was not fitted for the transport {configuration.transport}")
    outcome = simulate(configuration, model.transports[configuration.transport])
    return outcome, ", ".join(_extrapolated(model, configuration))


def _extrapolated(model: Model, chosen: Configuration) -> Iterator[str]:
    for name, (least, most) in model.transports[chosen.transport].ranges.items():
        if not least <= getattr(chosen, name) <= most:
            yield name
    if chosen.machines != "shared" or chosen.cores != model.cores or chosen.cpu_speed != 1:
        yield "machines"
    if chosen.sync_ms is not None or chosen.disk_mb_per_second is not None:
        yield "disk"
    if chosen.pinned != "none" or any(getattr(chosen, name) for name in throttling.QUOTAS):
        yield "CPU limits"
    sites = chosen.network.sites
    if any(chosen.network.path(one, other) != PERFECT for one in sites for other in sites):
        yield "network"
    if chosen.tuning != DEFAULT_TUNING:
        yield "tuning"
    if chosen.learners:
        yield "learners"
    if chosen.groups > 1:
        yield "groups"


def predict_run(
    model: Model, run: Run, chosen: Mapping[str, Sequence[Value]]
) -> tuple[list[Prediction], list[str]]:
    """Predictions for the run's points, and why others have none. `chosen` has further values of the run's
    variables, and one value for anything that describes the machines. Raises LaboratoryError."""
    hardware = {name: values[0] for name, values in chosen.items() if name in HARDWARE and len(values) == 1}
    experiment = (not run.plan.question and experiments().get(run.experiment)) or Experiment(run.experiment)
    further = {name: values for name, values in chosen.items() if name not in hardware}
    for name in further:
        if name not in run.plan.values or experiment.option_of(name) != name:
            varied = ", ".join(run.plan.values)
            raise LaboratoryError(f"{run.experiment} cannot be predicted at other {name}; it varies {varied}")
    if run.plan.address and "machines" not in hardware:
        return [], ["it ran on a Ray cluster: add machines=own or machines=shared, and cores"]
    hardware = {"machines": "shared", "cores": run.environment.cpus, **hardware}
    found: dict[str, Prediction] = {}
    problems: dict[str, None] = {}
    for point in run.points:
        for values in product(*([point.variables[name], *more] for name, more in further.items())):
            changed = dict(zip(further, values, strict=True))
            variables = {**point.variables, **changed}
            if canonical(variables) in found:
                continue
            try:
                _check_plain(experiment, point)
                outcome, extrapolated = predict(model, _configuration_at(run, point, {**hardware, **changed}))
            except LaboratoryError as error:
                problems[str(error)] = None
                continue
            found[canonical(variables)] = Prediction(
                variables=variables,
                requests_per_second=outcome.requests_per_second,
                latency_ms={"p50": outcome.latency_ms_p50},
                bottleneck=outcome.bottleneck,
                extrapolated=extrapolated,
            )
    return list(found.values()), list(problems)


def _check_plain(experiment: Experiment, point: Point) -> None:
    has_setup = experiment.setup is not None and experiment not in (CALIBRATE, VALIDATE)
    if has_setup or experiment.measures_alone or type(experiment).measure is not Experiment.measure:
        raise LaboratoryError("it measures more than a load")
    if any(event.name not in (ELECTION, PLACES) for sample in point.samples for event in sample.events):
        raise LaboratoryError("faults are not modelled")


def _configuration_at(run: Run, point: Point, changed: Mapping[str, Value]) -> Configuration:
    key = canonical(point.variables)
    if key not in run.plan.options:
        raise LaboratoryError("it was stored without its options; run it again")
    options = run.plan.options[key]
    network = Network.decode(run.plan.networks[key]) if key in run.plan.networks else None
    if network == network_of(options):
        network = None
    elif any(changed[name] != options.get(name) for name in changed.keys() & VARIABLES.keys()):
        raise LaboratoryError("its own code makes the network, so that is known only at the measured points")
    return configuration_of({**options, **changed}, network)
