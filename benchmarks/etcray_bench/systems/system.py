"""What a running cluster can do for an experiment, whichever system it is."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Self

from etcray.client import Client, EtcrayError
from etcray_bench.load import Load, LoadResult, prepare
from etcray_bench.processes import private_bytes, use_of
from etcray_bench.results.records import RoleUse
from etcray_bench.systems.spec import SystemSpec

HEAL_SECONDS_MAX: Final = 60.0


class SystemFailedError(Exception):
    """A cluster did not start, or did not recover. The sweep goes on with the next point."""


class System(ABC):
    """A running cluster. `stop` ends everything that belongs to it, and is called in any case."""

    def __init__(self, spec: SystemSpec) -> None:
        self.spec = spec
        self.endpoints: tuple[str, ...] = ()
        self._roles: dict[str, list[int]] = {}
        """Their processes, since the last `look`."""

    @property
    def name(self) -> str:
        """etcd or etcray."""
        return self.spec.system

    # --- observed ---------------------------------------------------------------------------------

    @abstractmethod
    def look(self) -> None:
        """Find out who does what now: roles change when a leader does."""

    def usage(self) -> Mapping[str, RoleUse]:
        """By role: CPU seconds since the processes began, and memory now. The roles are those of the last
        `look`, so that two calls speak of the same processes."""
        return {role: use_of(processes) for role, processes in self._roles.items()}

    def private_bytes(self) -> Mapping[str, int]:
        """By role: the memory that its processes share with no other. Only where they run on this machine."""
        return {role: sum(map(private_bytes, processes)) for role, processes in self._roles.items()}

    def member_processes(self) -> Sequence[int]:
        """Of all members, now."""
        self.look()
        return [process for role in ("leader", "followers") for process in self._roles.get(role, ())]

    def log_index(self) -> int:
        """How many entries the log has had; the difference over a load counts its batches."""
        with Client(list(self.endpoints)) as client:
            return client.status().raft_index

    # --- hurt -------------------------------------------------------------------------------------

    @abstractmethod
    def kill_leader(self) -> float:
        """SIGKILL to the process of the member that leads; returns when, by time.perf_counter()."""

    @abstractmethod
    def begin_healing(self) -> None:
        """After `kill_leader`: see to it that the member comes back, without waiting for that."""

    @abstractmethod
    def is_whole(self) -> bool:
        """Every member is there, and they have one leader."""

    def slow(self, role: str, *, disk_ms: float, peer_ms: float) -> None:
        """From now on, each sync of the leader's (or of one follower's) log, or each answer to a peer,
        takes so much longer. Only with `can_be_slowed`."""
        raise SystemFailedError(f"{self.name} cannot be slowed")

    # --- loaded -----------------------------------------------------------------------------------

    def places(self) -> str:
        """What runs on which node, in words; empty if everything is on this machine."""
        return ""

    def run_distributed(self, load: Load, on_edge: Callable[[], None]) -> LoadResult | None:
        """Drive the load from all nodes, if the cluster is on several. None: drive it from this process."""
        return None

    # --- begun and ended --------------------------------------------------------------------------

    def await_whole(self, seconds_max: float = HEAL_SECONDS_MAX) -> None:
        """Raises SystemFailedError if that takes too long."""
        deadline = time.monotonic() + seconds_max
        while not self.is_whole():
            if time.monotonic() > deadline:
                raise SystemFailedError(f"{self.name} had not recovered after {seconds_max:.0f} s")
            time.sleep(0.1)

    @abstractmethod
    def stop(self) -> None:
        """Idempotent."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def write_keys(endpoints: Sequence[str], count: int) -> None:
    """Which are there before any load, and stay: loads use another prefix. Values have 256 bytes."""
    prepare(Load(endpoints=tuple(endpoints), workload="range", keys=count, prefix="store/"))


def answers(endpoint: str) -> bool:
    """Whether this server knows a leader."""
    try:
        with Client(endpoint, timeout=1.0) as client:
            return bool(client.status().leader)
    except EtcrayError:
        return False
