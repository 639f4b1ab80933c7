"""The interface of a running cluster, etcray or etcd, for experiments."""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from pathlib import Path
from signal import Signals
from typing import Any, Final, NamedTuple, Protocol, Self

from etcray.client import Client, CompactedError, EtcrayError
from etcray.client.core import calls
from etcray.protocol.conditions import Condition
from etcray.protocol.raft_events import EventRow
from etcray.support.processes import descendants
from etcray_bench.load import Load, Part, prepare
from etcray_bench.load.access import from_environment
from etcray_bench.load.processes import Job, OnEdge, OnProgress, run_parts
from etcray_bench.meters.files import Records
from etcray_bench.network import Network
from etcray_bench.processes import private_bytes, use_of
from etcray_bench.results.records import RoleUse, Value
from etcray_bench.systems.machines import Reading, read_machine
from etcray_bench.systems.spec import ETCRAY, SystemSpec

HEAL_SECONDS_MAX: Final = 60.0
RESET_SECONDS_MAX: Final = 300.0
DEFRAGMENT: Final = calls.PreparedCall("/etcdserverpb.Maintenance/Defragment", b"", bytes, writes=False)
PRELOADED: Final = "store/"
"""The prefix of a spec's `preload_keys`."""
WORKING_ROLES: Final = ("leader", "followers", "gateway", "history")


class SystemFailedError(Exception):
    """A cluster did not start, or did not recover. The sweep goes on with the next point."""


class Process(NamedTuple):
    """A process id with its node, since ids are unique only on one machine."""

    id: int
    node: str = ""
    """The process's Ray node, if it has one."""


class Actor(NamedTuple):
    """A process of a cluster on this machine."""

    name: str
    role: str
    """One of leader, follower, replica, gateway, history and supervisor."""
    process: int
    endpoint: str = ""


class Hit(NamedTuple):
    """A member that was signalled or slowed, and when, by time.perf_counter()."""

    at: float
    member: str


class Meters(Protocol):
    """The functions of `meters.files` and the members' event logs, over all nodes of a cluster."""

    def open_window(self, lag_seconds: float, trace_from: float, trace_until: float) -> list[int]: ...

    def close_window(self) -> list[int]: ...

    def read_records(self) -> list[Records]: ...

    def raft_events(self) -> list[EventRow]: ...


class System(ABC):
    """A running cluster. `stop` ends everything that belongs to it, and is called in any case."""

    rules: Path
    """The directory of its interceptor, if the spec has `is_intercepted`."""
    meters: Meters | None = None
    """Only an etcray cluster that the laboratory has started has them."""

    def __init__(self, spec: SystemSpec) -> None:
        self.spec = spec
        self.endpoints: tuple[str, ...] = ()
        self.access: Mapping[str, str] = {}
        """The TLS arguments that a `Client` needs."""
        self.warnings: Sequence[str] = ()
        """Warnings from the cluster's start."""
        self.is_spent = False
        """A repetition sets this if its effects would change the next one, which then gets a new cluster.
        Every fault does: etcray then raises its timeouts for a minute, and avoids a relay that failed."""
        self.companions = ExitStack()
        """What an experiment has started beside the cluster, to be stopped with it."""
        self.hits: list[Hit] = []
        """What faults have done to etcray's members, oldest first."""
        self._roles: dict[str, list[Process]] = {}
        """The processes by role, as of the last `refresh_roles`."""

    @property
    def name(self) -> str:
        """The name is etcd or etcray."""
        return self.spec.system

    def client(self, timeout: float = HEAL_SECONDS_MAX, endpoints: Sequence[str] = ()) -> Client:
        """A new client, which the caller must close."""
        options: dict[str, Any] = {**from_environment(), **self.access}
        return Client(list(endpoints or self.endpoints), timeout, **options)

    def isolated(self, load: Load) -> AbstractContextManager[Load]:
        """The load, with keys that it may overwrite and delete."""
        return nullcontext(load)

    def clear(self) -> None:
        """Delete all keys but those that the cluster was started with."""
        if not self.spec.is_restored:
            with self.client() as client:
                client.delete(b"\0", PRELOADED + "00000000")
                client.delete(f"{PRELOADED}{self.spec.preload_keys:08}", from_key=True)

    def reset(self, prefix: str | None) -> None:
        """Delete the keys under the prefix, or all keys, free their space, and finish the background work for
        them. A cluster that refuses any of this, or that is left with leases, is spent."""
        try:
            with self.client(RESET_SECONDS_MAX) as client:
                if prefix is None:
                    self.clear()
                    self.is_spent |= bool(client.leases())
                else:
                    client.delete(prefix, prefix=True)
                if self.name == ETCRAY and self.spec.history:
                    client.sql("SELECT 1", timeout=RESET_SECONDS_MAX)  # waits until the history has caught up
                with suppress(CompactedError):
                    client.compact(client.range(PRELOADED).revision, physical=True)
            for endpoint in self.endpoints[:1] if self.name == ETCRAY else self.endpoints:
                with self.client(RESET_SECONDS_MAX, [endpoint]) as client:
                    client._call(DEFRAGMENT)
        except EtcrayError:
            self.is_spent = True

    # --- observing --------------------------------------------------------------------------------

    @abstractmethod
    def refresh_roles(self) -> None:
        """Find out which process has which role now."""

    def processes(self) -> dict[str, list[int]]:
        """Process ids by role, as of the last `refresh_roles`."""
        return {role: [one.id for one in processes] for role, processes in self._roles.items()}

    def usage(self) -> Mapping[str, RoleUse]:
        """By role: CPU seconds since the processes began, and memory now. The roles are those of the last
        `refresh_roles`, so that two calls cover the same processes."""
        return self._usage(self._roles)

    def member_usage(self) -> list[RoleUse]:
        """The current resource use of each member."""
        self.refresh_roles()
        members = [one for role in ("leader", "followers") for one in self._roles.get(role, ())]
        return list(self._usage({str(number): [one] for number, one in enumerate(members)}).values())

    def _usage(self, groups: Mapping[str, Sequence[Process]]) -> Mapping[str, RoleUse]:
        return {name: use_of([one.id for one in processes]) for name, processes in groups.items()}

    def readings(self, load: Load) -> list[Reading]:
        """Readings of the machines that run the cluster and the generators of this load."""
        workers = load.processes + sum(len(self._roles.get(role, ())) for role in WORKING_ROLES)
        return [read_machine([os.getpid(), *descendants(os.getpid())], workers)]

    def private_bytes(self) -> Mapping[str, int]:
        """The memory that each role's processes share with no other process. It is known only if they run on
        this machine."""
        return {role: sum(map(private_bytes, processes)) for role, processes in self.processes().items()}

    def actors(self) -> list[Actor]:
        """The processes with the roles that they have now."""
        raise SystemFailedError(f"the processes of {self.name} are not known")

    def threads(self) -> list[tuple[int, int, str]]:
        """See `actors.threads_of`."""
        raise SystemFailedError(f"the threads of {self.name} have no names")

    def conditions(self) -> list[Condition]:
        """The conditions in etcray's status."""
        return []

    def hardware(self) -> dict[str, Value]:
        """The conditions that describe the nodes of the last load. There are none without `--address`."""
        return {}

    def places(self) -> str:
        """What runs on which node, in words; empty if everything is on this machine."""
        return ""

    # --- faults -----------------------------------------------------------------------------------

    @abstractmethod
    def find(self, role: str) -> Process:
        """The process that has the role now: leader, follower, gateway or history; of several, the first.
        Raises SystemFailedError."""

    @abstractmethod
    def signal(self, process: Process, which: Signals) -> None:
        """Send SIGKILL, SIGSTOP or SIGCONT."""

    def kill(self, role: str) -> None:
        self.signal(self.find(role), Signals.SIGKILL)

    def begin_healing(self) -> None:  # noqa: B027
        """Restart killed members, if the system does not do that itself. Does not wait for them."""

    @abstractmethod
    def is_whole(self) -> bool:
        """Whether all processes serve, the members agree on one leader, and the history follows them."""

    def await_whole(self, seconds_max: float = HEAL_SECONDS_MAX) -> None:
        """Wait until `is_whole`. Raises SystemFailedError after `seconds_max`."""
        deadline = time.monotonic() + seconds_max
        while not self.is_whole():
            if time.monotonic() > deadline:
                raise SystemFailedError(f"not all processes of {self.name} served after {seconds_max:.0f} s")
            time.sleep(0.1)

    def slow(self, role: str, *, disk_ms: float, peer_ms: float) -> None:
        """Slow the leader or one follower from now on: each sync of its log by `disk_ms`, and each response
        to a peer by `peer_ms`. Needs `can_be_slowed`."""
        raise SystemFailedError(f"{self.name} cannot be slowed")

    def set_network(self, network: Network | None) -> None:
        """Emulate this network from now on, and move the leader to its `leader_site`. Needs
        `can_be_slowed`."""
        raise SystemFailedError(f"{self.name} has no emulated network")

    def begin_schedule(self) -> tuple[float, Mapping[str, str]]:
        """The times of the network's partitions count from now. Returns that moment by time.perf_counter(),
        and each member's site by its name."""
        raise SystemFailedError(f"{self.name} has no emulated network")

    def counts(self) -> dict[str, float]:
        """See `slowed.Control.counts`. Only with `can_be_slowed`."""
        raise SystemFailedError(f"{self.name} does not count its work")

    # --- load -------------------------------------------------------------------------------------

    def generate(
        self, load: Load, job: Job, on_edge: OnEdge, on_progress: OnProgress, *, is_foreign: bool
    ) -> list[Part]:
        """Run all parts of a load. A user's code (`is_foreign`) never runs in this process, where it could
        not be stopped. Raises LoadError."""
        if load.processes == 1 and not is_foreign:
            return [job(0, 1, on_edge=on_edge, on_progress=on_progress)]
        return run_parts(job, load.processes, on_edge, on_progress)

    # --- the end ----------------------------------------------------------------------------------

    @abstractmethod
    def stop(self) -> None:
        """Stop the cluster. Idempotent."""

    def collect_failures(self) -> None:  # noqa: B027
        """Add to the current `failures.Watch` the failures that remote processes cannot log there."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self.companions:
            self.stop()


def write_keys(endpoints: Sequence[str], count: int) -> None:
    """Write `count` keys with values of 256 bytes, under a prefix that loads do not touch."""
    prepare(Load(endpoints=tuple(endpoints), workload="range", keys=count, prefix=PRELOADED))


def answers(endpoint: str) -> bool:
    """Whether this server knows a leader."""
    try:
        with Client(endpoint, timeout=1.0) as client:
            return bool(client.status().leader)
    except EtcrayError:
        return False
