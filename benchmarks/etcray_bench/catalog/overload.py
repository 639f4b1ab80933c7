"""Ten times the load that a cluster can serve, and how soon it is back to normal."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Final

from etcray_bench.catalog import probes
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.results.records import Sample, Value
from etcray_bench.systems.system import System

FACTOR: Final = 10
CLIENTS_MAX: Final = 16_000
OUTSTANDING_BYTES_MAX: Final = 400_000_000
"""Limits on the open loop's outstanding requests and their values' bytes. They exceed what a gateway
queues."""
DEADLINE_SECONDS: Final = 5.0
NORMAL_PUTS: Final = 20
"""The overload is over after this many consecutive puts that take at most twice the earlier p99."""

LOADS: Final[dict[str, dict[str, Value]]] = {
    "small puts": {"workload": "put"},
    "puts of 100 kB": {"workload": "put", "value_bytes": 100_000, "keys": 200},
    "ranges of 500 kB": {"workload": "range", "value_bytes": 1_000, "keys": 2_000, "keys_per_range": 500},
}


class Overload(Experiment):
    name = "overload"
    question = "How soon is latency normal after ten times the load that a cluster can serve?"
    variables = (
        Variable("transport", ("ray", "direct"), quick=("ray",)),
        Variable("load", tuple(LOADS), quick=("puts of 100 kB",)),
    )
    plots = (Plot("bars", x="load", y="recovery_seconds", y_label="seconds until latency is normal"),)
    repetitions = 1
    seconds = 10.0
    caption = (
        "A closed loop finds the capacity. An open loop then schedules ten times as much, with at most "
        f"{CLIENTS_MAX:,} requests outstanding. A separate client times small puts throughout."
    )

    def __init__(self) -> None:
        super().__init__(options=lambda point: LOADS[point["load"]])

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        settings, edges = self.settings_at(point, settings), list[float]()
        with probes.Writer(system.endpoints) as idle:
            time.sleep(settings.seconds / 4)
        normal = 2 * probes.percentile(idle.waits, 0.99)
        briefly = {"seconds": settings.seconds / 4, "warmup_seconds": 0.5}
        served = self.run_load(system, {**point, **briefly}, settings, tell)
        too_much: dict[str, Value] = {
            "rate": FACTOR * served.requests_per_second,
            "clients": min(CLIENTS_MAX, OUTSTANDING_BYTES_MAX // self.load(point).get("value_bytes", 1)),
            "tolerate_failures": True,
            "request_seconds_max": DEADLINE_SECONDS,
            "warmup_seconds": 0.0,
        }
        term = _term(system)
        with probes.Writer(system.endpoints) as writer:
            sample = self.run_load(
                system, {**point, **too_much}, settings, tell, lambda: edges.append(time.time())
            )
            time.sleep(settings.seconds / 2)
        figures = {
            "capacity_per_second": served.requests_per_second,
            "recovery_seconds": _recovery(writer, edges[-1], normal),
            "elections": _term(system) - term,
        }
        return replace(sample, figures={**sample.figures, **figures})


def _term(system: System) -> int:
    with probes.connect(system.endpoints) as client:
        return client.status().raft_term


def _recovery(writer: probes.Writer, ended_at: float, normal: float) -> float:
    """Seconds from the end of the overload until latency is normal. If it never is, the time observed."""
    for place, begun in enumerate(writer.starts[: -NORMAL_PUTS + 1]):
        if begun >= ended_at and max(writer.waits[place : place + NORMAL_PUTS]) <= normal:
            return begun - ended_at
    return writer.starts[-1] + writer.waits[-1] - ended_at
