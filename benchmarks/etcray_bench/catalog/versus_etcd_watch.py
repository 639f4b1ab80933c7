"""Compares watches on etcray and a real etcd: event throughput, and the memory of idle watchers."""

from __future__ import annotations

from statistics import harmonic_mean
from typing import Final

from etcray_bench.experiments.experiment import Experiment, Plot
from etcray_bench.experiments.trial import Settings, Trial
from etcray_bench.load.watch_idle import PAUSE_SECONDS, run_idle
from etcray_bench.results.records import Sample
from etcray_bench.results.store import now
from etcray_bench.systems.system import System

IDLE_STREAMS: Final = 10
CREATIONS: Final = 20_000
CREATION_ROUNDS: Final = 5
CLOSING_SECONDS: Final = 0.3
"""Time for the servers to remove the watchers of the previous round."""
CREATIONS_QUICK: Final = 1_000
SERVING_ROLES: Final = ("gateway", "leader", "followers")

VERSUS_ETCD_WATCH = Experiment(
    "versus-etcd-watch",
    "What are the event throughput and latency of etcray and etcd with many watchers?",
    variables={"watchers": [100, 1_000], "writers": [1, 16], "system": ["etcd", "etcray"]},
    quick={"watchers": 50, "writers": 1},
    in_turns="system",
    sets={"writers": "clients"},
    workload="watch",
    options={"keys": 1_000},
    plots=[
        Plot("bars", x="watchers", lines=("system",), y_label="events delivered per second"),
        Plot("bars", x="watchers", lines=("system",), y="latency_ms_p50"),
        Plot("percentiles", lines=("system",)),
    ],
    caption="A writer's next put waits until all watchers have received the previous one.",
)


def _idle_memory(trial: Trial) -> dict[str, float]:
    system, watchers = trial.system, trial.point["watchers"]
    system.refresh_roles()

    def memory() -> dict[str, int]:
        return {role: size for role, size in system.private_bytes().items() if role in SERVING_ROLES}

    found = run_idle(system.endpoints, watchers, min(IDLE_STREAMS, watchers), memory, PAUSE_SECONDS)
    grown = {role: found.bytes_after[role] - before for role, before in found.bytes_before.items()}
    return {
        "bytes_per_watcher": sum(grown.values()) / watchers,
        "created_per_second": found.created_per_second,
        **{f"{role}_bytes_per_watcher": size / watchers for role, size in grown.items()},
    }


IDLE_WATCHERS = Experiment(
    "idle-watchers",
    "How much memory does an idle watcher need?",
    variables={"watchers": 100_000, "system": ["etcd", "etcray"]},
    quick={"watchers": 1_000},
    in_turns="system",
    workload=None,
    measures=_idle_memory,
    repetitions=1,
    plots=[Plot("bars", x="watchers", lines=("system",), y="bytes_per_watcher")],
    caption="Private memory; each watcher has its own key. Measured on freshly started processes.",
)


def measure_creations(system: System, streams: int, settings: Settings) -> Sample:
    """How many watchers a second are created, each with a key of its own. A round takes about a tenth of a
    second, which is too short to be reliable, so there are several, each with new connections."""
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
