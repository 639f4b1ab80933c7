"""Watches of etcray beside those of a real etcd: events delivered, and the memory of watchers that wait."""

from __future__ import annotations

from collections.abc import Mapping
from statistics import harmonic_mean
from typing import Final

from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Settings, Teller, Variable
from etcray_bench.experiments.loads import Watchers
from etcray_bench.load.watch_idle import SETTLE_SECONDS, run_idle
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.system import System

SYSTEM: Final = Variable("system", ("etcd", "etcray"), in_turns=True)
IDLE_STREAMS: Final = 10
CREATIONS: Final = 20_000
CREATION_ROUNDS: Final = 5
CLOSING_SECONDS: Final = 0.3
"""For the servers to be done with the watchers of the round before."""
CREATIONS_QUICK: Final = 1_000
SERVING_ROLES: Final = ("gateway", "leader", "followers")


class VersusEtcdWatch(Watchers):
    name = "versus-etcd-watch"
    question = "What are the event throughput and latency of etcray and etcd with many watchers?"
    variables = (
        Variable("watchers", (100, 1_000), quick=(50,)),
        Variable("writers", (1, 16), quick=(1,)),
        SYSTEM,
    )
    plots = (
        Plot("bars", x="watchers", lines=("system",), y_label="events delivered per second"),
        Plot("bars", x="watchers", lines=("system",), y="latency_ms_p50"),
        Plot("percentiles", lines=("system",)),
    )


class IdleWatchers(Experiment):
    name = "idle-watchers"
    question = "How much memory does an idle watcher need?"
    variables = (
        Variable("watchers", (100_000,), quick=(1_000,)),
        SYSTEM,
    )
    plots = (
        Plot(
            "bars",
            x="watchers",
            lines=("system",),
            y="bytes_per_watcher",
            y_label="bytes of private memory per watcher",
        ),
    )
    repetitions = 1
    caption = "Each watcher has its own key; measured on freshly started processes."

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Teller) -> Sample:
        system.look()
        started_at = now()

        def memory() -> Mapping[str, int]:
            tell("reading the memory of the servers")
            return {role: size for role, size in system.private_bytes().items() if role in SERVING_ROLES}

        watchers = int(point["watchers"])
        streams = min(IDLE_STREAMS, watchers)
        found = run_idle(system.endpoints, watchers, streams, lambda: dict(memory()), SETTLE_SECONDS)
        grown = {role: found.bytes_after[role] - before for role, before in found.bytes_before.items()}
        return Sample(
            system=system.name,
            started_at=started_at,
            seconds=watchers / found.created_per_second,
            figures={
                "bytes_per_watcher": sum(grown.values()) / watchers,
                "created_per_second": found.created_per_second,
                **{f"{role}_bytes_per_watcher": size / watchers for role, size in grown.items()},
            },
        )


def measure_creations(system: System, streams: int, settings: Settings) -> Sample:
    """How many watchers a second are created, each with a key of its own. A round takes about a tenth of a
    second, which any stir of the machine would decide: so there are several, each with new connections."""
    watchers = CREATIONS_QUICK if settings.quick else CREATIONS
    rounds = 1 if settings.quick else CREATION_ROUNDS
    started_at = now()
    found = [run_idle(system.endpoints, watchers, streams, dict, CLOSING_SECONDS) for _ in range(rounds)]
    rate = harmonic_mean([one.created_per_second for one in found])
    return Sample(
        system=system.name,
        started_at=started_at,
        seconds=rounds * watchers / rate,
        requests=rounds * watchers,
        requests_per_second=rate,
        figures={"created_per_second": rate},
    )
