"""The parameters of a cluster."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from etcray_bench.results.records import Value

ETCRAY: Final = "etcray"
ETCD: Final = "etcd"
TRANSPORTS: Final = ("ray", "direct")


@dataclass(frozen=True, slots=True, kw_only=True)
class SystemSpec:
    """Points of a sweep with equal specs share one cluster."""

    system: str = ETCRAY
    """etcray or etcd. etcd takes only `members`, `learners`, `preload_keys` and its own `options`."""
    members: int = 3
    gateways: int = 1
    learners: int = 0
    """Added one at a time once the members serve."""
    history: bool = True
    transport: str = "ray"
    durability: str = "synced"
    tune: tuple[tuple[str, int], ...] = ()
    """Names and values of `etcray.protocol.tuning.Tuning`."""
    options: tuple[tuple[str, Value], ...] = ()
    """Any other parameters of `Cluster.launch`."""
    generators_on: str = ""
    """The Ray nodes for load generators, as for --members-on; empty: all."""
    data_dir: str = ""
    """The parent of the cluster's temporary directory; empty: the run's directory."""
    can_be_slowed: bool = False
    is_intercepted: bool = False
    """Its processes run under `injection.interceptor`."""
    purpose: str = ""
    """Specs that differ in it get separate clusters, for data that no other point may change."""
    preload_keys: int = 0
    """Written before any load, and kept."""

    @property
    def keywords(self) -> dict[str, Any]:
        """The keyword arguments for `Cluster.launch`."""
        own = {name: getattr(self, name) for name in ("gateways", "history", "transport", "durability")}
        return {"nodes": self.members, **own, "tune": dict(self.tune), **dict(self.options)}

    @property
    def is_restored(self) -> bool:
        return any(name in ("from_snapshot", "from_backup") for name, _ in self.options)

    @property
    def name(self) -> str:
        """The system, and what differs from the defaults."""
        parts = [self.system, f"{self.members} member{'s' if self.members > 1 else ''}"]
        parts += [f"{self.learners} learners"] if self.learners else []
        if self.system != ETCD:
            parts += [f"{self.gateways} gateways"] if self.gateways > 1 else []
            parts += [] if self.history else ["no history"]
            parts += [self.transport] if self.transport != "ray" else []
            parts += [self.durability] if self.durability != "synced" else []
        parts += [f"{name} {value}" for name, value in (*self.tune, *self.options)]
        parts += [f"{self.preload_keys:,} keys"] if self.preload_keys else []
        return ", ".join(parts)
