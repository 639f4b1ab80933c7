"""The failover matrix: one process is half alive for some seconds, while clients use the others."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from time import perf_counter
from typing import Final

from etcray.health import kinds
from etcray.protocol.conditions import is_healthy
from etcray_bench import failures
from etcray_bench.catalog import sick_faults
from etcray_bench.catalog.sick_rows import ALL, FAULTS, WHO, is_row, why_not
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.experiments.recording import Recording
from etcray_bench.load import Load
from etcray_bench.load.availability import (
    KINDS,
    LEASE_SECONDS,
    TICK_SECONDS,
    Pause,
    Prober,
    await_pauses,
    probing,
)
from etcray_bench.results.records import HEALED, Event, Sample, Value
from etcray_bench.results.store import now
from etcray_bench.systems import machines
from etcray_bench.systems.spec import ETCD, ETCRAY
from etcray_bench.systems.system import HEAL_SECONDS_MAX, System

LEASES_PER_ENDPOINT: Final = 3
LOOK_SECONDS: Final = 0.5
EFFECT_SECONDS_MAX: Final = 10.0
LATE_STATUS: Final = (
    ("leader", "hung-writes"),
    ("follower", "hung-writes"),
    ("history", "hung-writes"),
    ("history", "stuck-thread"),
    ("supervisor", "stuck-thread"),
    ("relay", "stuck-thread"),
)
LATE_STATUS_SECONDS_MAX: Final = 35.0
"""The status can take longer than the measurement to report these faults, so they are kept until it does.
A member takes that long only if its disk or its machine has recently been slow."""
STATUS: Final = "status"
"""The name of an event whose detail is a condition that the status began to show."""


class Matrix(Experiment):
    name = "failover"
    question = "How long do clients pause while one process is half alive?"
    caption = "A pause is the longest time without an answer at any one endpoint that is well."
    variables = (
        Variable("system", (ETCRAY, ETCD)),
        Variable("who", (ALL, *WHO), quick=("leader",)),
        Variable("fault", (ALL, *FAULTS), quick=("hung-writes",)),
    )
    workload = None
    repetitions = 1
    seconds = 7.0
    seconds_min = LEASE_SECONDS + 1.0
    lower_is_better = ("lost_leases", "elections")
    plots = (Plot("bars", x="fault", lines=("system",), y="put_pause_ms", y_label="write pause, ms"),)
    is_built_in = True

    def points(self, chosen: Mapping[str, Sequence[Value]], *, quick: bool) -> list[dict[str, Value]]:
        whole = {
            name: every for name, every in (("who", WHO), ("fault", FAULTS)) if ALL in chosen.get(name, ())
        }
        rows = super().points({**chosen, **whole}, quick=quick)
        reasons = [why_not(str(one["system"]), str(one["who"]), str(one["fault"])) for one in rows]
        if rows and all(reasons):
            raise LaboratoryError(f"{rows[0]['fault']} does not apply to the {rows[0]['who']}: {reasons[0]}")
        return [row for row, reason in zip(rows, reasons, strict=True) if not reason]

    def makes_sense(self, point: PointValues) -> bool:
        who, fault = str(point["who"]), str(point["fault"])
        return who in WHO and fault in FAULTS and is_row(who, fault)

    def options_at(self, point: PointValues) -> dict[str, Value]:
        options: dict[str, Value] = {"is_intercepted": True}
        if point["system"] == ETCRAY:
            options |= {"gateways": 2, "cache_bytes": sick_faults.CACHE_BYTES}
        if point["who"] == "relay":
            options["relay_above_gateways"] = 0
        if point["who"] == "replica":
            options["learners" if point["system"] == ETCD else "replicas"] = 1
        return options | super().options_at(point)

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        who, fault, started_at = str(point["who"]), str(point["fault"]), now()
        if who == "replica":  # it joins after the cluster has begun to serve
            _await(lambda: any(one.role == who for one in system.actors()), "there is no replica")
            system.await_whole()
        sick_faults.prepare(system, who, fault)
        _await(lambda: system.is_whole() and is_healthy(system.conditions()), "the cluster is not healthy")
        load = Load(endpoints=system.endpoints)
        with system.client() as client:
            leases = {
                endpoint: [client.lease(LEASE_SECONDS).id for _ in range(LEASES_PER_ENDPOINT)]
                for endpoint in system.endpoints
            }
            probers = {endpoint: Prober(endpoint, own) for endpoint, own in leases.items()}
            with probing(list(probers.values())):
                sickness = sick_faults.plan(system, who, fault)
                well = [probers[endpoint] for endpoint in sickness.well]
                recording = Recording(system, settings.seconds, settings.trace_seconds, fault_at=0.0)
                term, before, begun = client.status().raft_term, system.readings(load), perf_counter()
                recording.begin()
                tell("the fault is active")
                system.is_spent = True
                services = [[one.served[kind]] for one in well for kind in KINDS]
                active_at, events, pauses = _suffer(
                    system, sickness, point, settings.seconds, lambda: await_pauses(services, begun)
                )
                after = system.readings(load)
                tell("waiting for the cluster to recover")
                system.await_whole()
                later = await_pauses(services, begun)  # the sick process may disturb the others on its return
                pauses = [new if old.has_ended else old for old, new in zip(pauses, later, strict=True)]
                ended = perf_counter()
                recording.end()
                with system.client(endpoints=sickness.well) as asked:  # a sick member of etcd may be behind
                    alive, elections = set(asked.leases()), asked.status().raft_term - term
            figures = _worst(pauses)
            figures["lost_leases"] = sum(lease not in alive for one in sickness.well for lease in leases[one])
            figures["elections"] = elections
        sample = Sample(
            system=system.name,
            started_at=started_at,
            seconds=ended - begun,
            events=tuple(events),
            figures=figures | machines.conditions(before, after),
        )
        return recording.added_to(sample, active_at)


def _worst(pauses: Sequence[Pause]) -> dict[str, float]:
    """The figures, from the pause of each of the KINDS at one endpoint after the other."""
    figures: dict[str, float] = {}
    for place, kind in enumerate(KINDS):
        own = pauses[place :: len(KINDS)]
        worst = max(own)._replace(has_ended=all(one.has_ended for one in own))
        figures |= worst.as_figure(f"{kind}_pause_ms")
    return figures


def _suffer(
    system: System,
    sickness: sick_faults.Sickness,
    point: PointValues,
    seconds: float,
    await_service: Callable[[], list[Pause]],
) -> tuple[float, list[Event], list[Pause]]:
    """Keep the fault for `seconds` from its first effect, and then during `await_service`. Also returns when
    the fault began, from which the events' times count. Raises LaboratoryError if it has no effect."""
    who, fault = str(point["who"]), str(point["fault"])
    for victim in sickness.victims:
        failures.expect("died", process=victim.process)  # the supervisor may restart it
    names = [victim.name for victim in sickness.victims]
    shown: dict[str, float] = {}
    with sickness.injection as has_effect:
        begun = perf_counter()
        sick_faults.provoke(system, who, fault)
        _await(has_effect, "the fault has had no effect", EFFECT_SECONDS_MAX)
        end = perf_counter() + seconds
        may_be_late = system.name == ETCRAY and (who, fault) in LATE_STATUS
        last = end + (LATE_STATUS_SECONDS_MAX if may_be_late else 0.0)
        while (left := (end if shown.keys() - {kinds.NO_LEADER.name} else last) - perf_counter()) > 0:
            time.sleep(min(left, LOOK_SECONDS))
            for one in system.conditions():
                is_named = any(name in f"{one.subject} {one.message}" for name in names)
                if one.needs_person or (one.subject and is_named):
                    text = f"{one.name} of another" if one.subject and not is_named else one.name
                    shown.setdefault(text, perf_counter() - begun)
        pauses = await_service()
    hit = [one.name for one in sickness.victims if one.role in ("leader", "follower", "replica")]
    members = tuple(dict.fromkeys(hit))
    events = [
        Event(at_seconds=0.0, name=fault, detail=names[0], members=members),
        *(Event(at_seconds=at, name=STATUS, detail=name) for name, at in shown.items()),
        Event(at_seconds=perf_counter() - begun, name=HEALED, members=members),
    ]
    return begun, events, pauses


def _await(is_done: Callable[[], bool], problem: str, seconds_max: float = HEAL_SECONDS_MAX) -> None:
    deadline = perf_counter() + seconds_max
    while not is_done():
        if perf_counter() > deadline:
            raise LaboratoryError(f"{problem} after {seconds_max:.0f} s")
        time.sleep(TICK_SECONDS)
