"""The measurements from which a prediction's model is fitted, and others against which it is validated."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import Final
from weakref import WeakSet

from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.experiments.trial import Trial
from etcray_bench.results.records import Value
from etcray_bench.systems import machines
from etcray_bench.systems.system import System

COUNTED: Final = f"{machines.PREFIX}counted."
"""The name prefix of the figures that a fit reads. Reports do not show them."""
WARM_UP_SECONDS: Final = 2.0
"""A new cluster still preallocates its logs and starts the history."""

_COMMON: Final[Mapping[str, Value]] = {"keys": 1_000, "can_be_slowed": True}
_warmed_up: Final[WeakSet[System]] = WeakSet()


def _warm_up(trial: Trial) -> None:
    if trial.system not in _warmed_up:
        _warmed_up.add(trial.system)
        time.sleep(WARM_UP_SECONDS)


def _count(trial: Trial) -> Iterator[None]:
    _warm_up(trial)
    edges: list[dict[str, float]] = []
    trial.at_edges.append(lambda: edges.append(trial.system.counts()))
    yield
    before, after = edges
    trial.figures |= {COUNTED + name: after[name] - before[name] for name in after.keys() & before.keys()}


def _load_of(name: str) -> dict[str, Value]:
    """The options for a load name: WORKLOAD-CLIENTS[-VALUE_BYTES], or idle. Values default to 256 bytes."""
    if name == "idle":
        return {"workload": "range", "clients": 1, "rate": 5.0}
    workload, clients, *size = name.split("-")
    return {"workload": workload, "clients": int(clients), "value_bytes": int(size[0]) if size else 256}


_LOADS: Final = {
    (3, 1): "idle put-1 put-16 put-128 put-512 put-2048 put-64-2048 put-16-16384 "
    "range-1 range-64 range-1024 range-32-8192 mixed-64",
    (1, 1): "put-8 put-256",
    (5, 2): "put-8 put-256 range-128",
}
"""The loads for each number of members and gateways. Together they vary each kind of work independently of
the others."""


CALIBRATE = Experiment(
    "calibrate",
    "What do calls, batches, requests and bytes cost each role?",
    points=[
        {"transport": transport, "members": members, "gateways": gateways, "load": load}
        for (members, gateways), loads in _LOADS.items()
        for transport in ("ray", "direct")
        for load in loads.split()
    ],
    options=lambda point: {**_COMMON, **_load_of(point["load"])},
    setup=_count,
    interleaved=False,
    plots=[Plot("bars", x="load", lines=("transport",))],
    caption="A load is named by its workload, its clients, and its value size if that is not 256 bytes. "
    "`etcray experiment fit` makes a model of these measurements.",
)


def _of(transport: str, members: int, gateways: int, load: str, **more: Value) -> dict[str, Value]:
    cluster: dict[str, Value] = {"transport": transport, "members": members, "gateways": gateways}
    return {**_COMMON, **cluster, **_load_of(load), **more}


HELD_OUT: Final = {
    "2-gateways": _of("ray", 3, 2, "put-128-1024"),
    "5-members": _of("direct", 5, 1, "put-512"),
    "pinned-leader": _of("direct", 3, 2, "range-256", pinned="leader"),
    "small-leader": _of("ray", 3, 1, "put-384", leader_cpu=0.2),
    "small-gateway": _of("direct", 3, 1, "put-128-1024", gateway_cpu=0.1),
    "all-small": _of("ray", 5, 4, "put-384", leader_cpu=0.25, follower_cpu=0.15, gateway_cpu=0.1),
    "30ms": _of("direct", 5, 4, "put-96", rtt_ms=30.0),
    "60ms": _of("ray", 3, 1, "put-64", rtt_ms=60.0),
    "30ms-jitter": _of("ray", 5, 4, "mixed-96", rtt_ms=30.0, jitter_ms=3.0),
    "10ms-100mbit": _of("direct", 3, 1, "put-64-4096", rtt_ms=10.0, mbit_per_second=100.0),
}
"""None of these is a point of `calibrate`, which has no CPU limits and no network at all."""


VALIDATE = Experiment(
    "validate",
    "How close are predictions to measurements that were not used for the fit?",
    variables={"configuration": list(HELD_OUT)},
    options=lambda point: HELD_OUT[point["configuration"]],
    setup=_warm_up,
    interleaved=False,
    plots=[Plot("bars", x="configuration"), Plot("bars", x="configuration", y="latency_ms_p50")],
    caption="`etcray experiment predict --results FILE` adds the predictions. CPU quotas need root.",
)
