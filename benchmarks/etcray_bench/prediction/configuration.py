"""A cluster, its machines and its load, as far as a prediction depends on them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, Final

from etcray.config.tuning_options import tuned
from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_TIMING
from etcray.protocol.tuning import DEFAULT_TUNING, KNOBS, Tuning
from etcray.support.quantities import OFF
from etcray_bench.errors import LaboratoryError
from etcray_bench.load.options import why_workload_ignores
from etcray_bench.network import VARIABLES, Network, network_of
from etcray_bench.prediction.costs import REQUEST_OVERHEAD_BYTES
from etcray_bench.results.records import Variables
from etcray_bench.systems import throttling
from etcray_storage.machine.members import REPLICAS_MAX
from etcray_storage.protocol import limits

ONE_SITE: Final = Network(sites=("site1",))

HARDWARE: Final[Mapping[str, type]] = {
    "machines": str,
    "cores": int,
    "cpu_speed": float,
    "sync_ms": float,
    "disk_mb_per_second": float,
    "groups": int,
}
"""Variables of a prediction that an experiment does not have."""

READ_RATIOS: Final = {"put": 0.0, "range": 1.0, "mixed": 0.5, "ycsb-a": 0.5, "ycsb-b": 0.95, "ycsb-c": 1.0}
"""The workloads that are modelled."""

_OF_STORED_RUNS: Final = ("can_be_slowed", "purpose", "seconds", "warmup_seconds", "keys", "seed", "prefix")
"""Options that change nothing in a prediction."""
_ONLY: Final = {"system": "etcray", "durability": "synced", "processes": 1}
"""Options of which only this value is modelled."""

_RANGES: Final = {
    "members": (1, 7),
    "learners": (0, REPLICAS_MAX),
    "gateways": (1, limits.GATEWAYS_MAX),
    "groups": (1, 16),
    "clients": (1, 1_000_000),
    "connections": (1, 10_000),
    "value_bytes": (1, 1_000_000),
    "read_ratio": (0, 1),
    "cores": (1, 1_024),
    "cpu_speed": (0.01, 100),
    "sync_ms": (0, 1_000),
    "disk_mb_per_second": (0.1, 1_000_000),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """A closed loop of single-key puts and linearizable gets. Raises LaboratoryError for invalid values."""

    transport: str = "ray"
    members: int = 3
    learners: int = 0
    """Further members that do not vote, such as read replicas."""
    gateways: int = 1
    history: bool = True
    tuning: Tuning = DEFAULT_TUNING
    groups: int = 1
    """Raft groups that share the keys evenly. etcray has one; more are hypothetical."""
    clients: int = 64
    connections: int = 8
    value_bytes: int = 256
    read_ratio: float = 0.0
    network: Network = ONE_SITE
    machines: str = "own"
    """own: a machine for each member, gateway, load generator and history. shared: one for all."""
    cores: int = 4
    """The cores of each machine."""
    cpu_speed: float = 1.0
    """The speed is relative to the machine on which the model was fitted."""
    sync_ms: float | None = None
    """For this and `disk_mb_per_second`, None means the fitted value."""
    disk_mb_per_second: float | None = None
    leader_cpu: float = 0.0
    """`systems.throttling` explains this field and the next three."""
    follower_cpu: float = 0.0
    gateway_cpu: float = 0.0
    pinned: str = "none"

    def __post_init__(self) -> None:
        for name, (least, most) in _RANGES.items():
            value = getattr(self, name)
            if value is not None and not least <= value <= most:
                raise LaboratoryError(f"{name} must be from {least:,} to {most:,}, not {value}")
        if self.machines not in ("own", "shared"):
            raise LaboratoryError(f"machines must be own or shared, not {self.machines!r}")
        if self.pinned != "none" and (self.machines != "shared" or self.cores < 2):
            raise LaboratoryError("pinned needs machines=shared and at least two cores")
        if self.network.partitions:
            raise LaboratoryError("partitions are not modelled")
        self.network.leader_site(self.members)
        if self.longest_round_trip >= DEFAULT_TIMING.election_seconds:
            raise LaboratoryError(
                f"rtt_ms must be below the election timeout, {DEFAULT_TIMING.election_ms} ms"
            )
        most = min(limits.PROPOSALS_PENDING_MAX, limits.PENDING_BYTES_MAX // self.request_bytes) * self.groups
        if self.clients > most * self.gateways:
            raise LaboratoryError(
                f"a gateway refuses more than {most:,} such requests at once: lower clients"
            )

    @property
    def request_bytes(self) -> int:
        return self.value_bytes + REQUEST_OVERHEAD_BYTES

    @property
    def read_calls(self) -> int:
        """A gateway's calls for a batch of reads without a relay: one to each member of a quorum."""
        return self.members // 2 + 1

    @property
    def open_connections(self) -> int:
        """The number of connections that the load generator would open."""
        return min(self.clients, max(self.gateways, self.connections))

    @property
    def longest_round_trip(self) -> float:
        sites = self.network.sites
        return max(2 * self.network.path(one, other).delay for one in sites for other in sites)


def configuration_of(options: Variables, network: Network | None = None) -> Configuration:
    """Build a configuration from an experiment's options and the `HARDWARE` variables. `network` replaces the
    network that the options describe. Raises LaboratoryError for an option that is not modelled."""
    throttling.check(options)
    chosen: dict[str, Any] = {
        name: value
        for name, value in options.items()
        if name not in (*_OF_STORED_RUNS, *VARIABLES) and _ONLY.get(name) != value and value != OFF
    }
    workload = chosen.pop("workload", "put")
    if workload not in READ_RATIOS:
        raise LaboratoryError(f"the workload {workload} is not modelled; {', '.join(READ_RATIOS)} are")
    is_other_ratio = chosen.setdefault("read_ratio", READ_RATIOS[workload]) != READ_RATIOS[workload]
    if is_other_ratio and (reason := why_workload_ignores(workload, "read_ratio")):
        raise LaboratoryError(reason)
    knobs = {name: chosen.pop(name) for name in KNOBS if name in chosen}
    if unknown := chosen.keys() - {field.name for field in fields(Configuration)}:
        raise LaboratoryError(f"{min(unknown)}={chosen[min(unknown)]} is not modelled")
    try:
        tuning = tuned(DEFAULT_TUNING, None, knobs)
    except OptionsError as error:
        raise LaboratoryError(str(error).removeprefix("--tune ")) from error
    return Configuration(**chosen, tuning=tuning, network=network or network_of(options) or ONE_SITE)
