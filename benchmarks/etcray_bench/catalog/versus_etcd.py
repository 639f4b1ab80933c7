"""Compares etcray with a real etcd, running the same loads alternately."""

from __future__ import annotations

from typing import Final

from etcray_bench.catalog import faults
from etcray_bench.catalog.versus_etcd_watch import measure_creations
from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment, Plot, PointValues, Reporter, Settings, Variable
from etcray_bench.results.records import Sample, Value
from etcray_bench.systems.spec import ETCD, ETCRAY, TRANSPORTS
from etcray_bench.systems.system import System

SMALL_STORE: Final = 10_000
LARGE_STORE: Final = 1_000_000

LOADS: Final = (
    "put-1",
    "put-64",
    "put-256",
    "put-1024",
    "range-64",
    "range-256",
    "serializable-range-256",
    "txn-64",
    "txn-256",
    "stm-16",
    "create-64",
    "delete-1",
    "delete-64",
    "kubernetes-64",
    "lease-keep-alive-64",
    "watch-1",
    "watch-create-10",
)
WATCHERS: Final = 100
"""Watchers of each put in the load `watch-1`, on ten streams."""
WATCH_CREATIONS: Final = "watch-create-10"
"""The load that creates watchers. The number in its name is the number of streams."""
FAILOVER: Final = "failover"
KILLS: Final = 50
LONG_LOADS: Final = ("put-256-1M-keys", FAILOVER)
"""These loads run only on request, because writing the keys, and killing often enough, take minutes each."""

OLDER_TRANSPORTS: Final = {"calls": "ray", "streams": "direct", "unlent": "direct", "members": "direct"}


class VersusEtcd(Experiment):
    name = "versus-etcd"
    command = "versus-etcd"
    is_built_in = True
    question = "How does etcray compare with a three-member etcd on the same machine, under the same loads?"
    variables = (
        Variable("load", LOADS, quick=("put-1", "put-64", "range-64"), others=True),
        Variable("system", ("etcd", "etcray ray", "etcray direct"), in_turns=True, others=True, sets=""),
    )
    plots = (
        Plot("ratios", x="load", lines=("system",)),
        Plot("percentiles", lines=("system",)),
    )
    quick_repetitions = 2
    caption = "Values of 256 bytes. All clusters run throughout, and are loaded alternately."

    def repetitions_of(self, point: PointValues, settings: Settings) -> int:
        """Failover gets more repetitions, because pauses vary more than rates."""
        if point["load"] == FAILOVER and not settings.quick:
            return KILLS
        return settings.repetitions

    def options_at(self, point: PointValues) -> dict[str, Value]:
        name, (system, _, transport) = str(point["load"]), str(point["system"]).partition(" ")
        options: dict[str, Value] = {"system": system, **({"transport": transport} if transport else {})}
        if name != FAILOVER:
            workload, clients = parse_load(name)
            options |= {"workload": workload, "clients": clients, "keys": SMALL_STORE}
        if name.startswith("watch"):
            options |= {"workload": "watch", "watchers": WATCHERS, "watchers_per_stream": 10}
        return options | ({"preload_keys": LARGE_STORE} if name.endswith("-1M-keys") else {})

    def measure(self, system: System, point: PointValues, settings: Settings, tell: Reporter) -> Sample:
        if point["load"] == FAILOVER:
            return faults.FAILOVER.measure(system, {"writers": 8}, settings, tell)
        if point["load"] == WATCH_CREATIONS:
            return measure_creations(system, parse_load(WATCH_CREATIONS)[1], settings)
        return super().measure(system, point, settings, tell)

    def parse_transports(self, text: str) -> tuple[str, ...]:
        """The systems to compare: etcd, and etcray with each of these transports. Raises LaboratoryError."""
        names = [OLDER_TRANSPORTS.get(part.strip(), part.strip()) for part in text.split(",")]
        if set(names) - set(TRANSPORTS):
            raise LaboratoryError(f"--transport must be ray, direct or ray,direct, not {text!r}")
        return (ETCD, *(f"{ETCRAY} {name}" for name in dict.fromkeys(names)))

    def parse_loads(self, text: str) -> tuple[str, ...]:
        """Parse comma-separated load names, or `all`. Raises LaboratoryError."""
        if text == "all":
            return (*LOADS, *LONG_LOADS)
        chosen = tuple(part.strip() for part in text.split(",") if part.strip())
        unknown = [name for name in chosen if name not in (*LOADS, *LONG_LOADS)]
        if unknown or not chosen:
            known = ", ".join((*LOADS, *LONG_LOADS))
            raise LaboratoryError(f"unknown load {', '.join(unknown) or '(none given)'}; choose from {known}")
        return chosen


def parse_load(name: str) -> tuple[str, int]:
    """`put-256-1M-keys` is ("put", 256)."""
    workload, _, clients = name.removesuffix("-1M-keys").rpartition("-")
    return workload, int(clients)
