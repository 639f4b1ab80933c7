"""Actors whose network and disk can be slowed at run time, and which count their work.

They replace the product's actors through the factories that a launch takes. The network is
`etcray_bench.network`. A slow disk is a pause before each write to the log, in the thread that writes.

The current network is also kept in Ray's key-value store, where a restarted actor finds it.
"""

from __future__ import annotations

import os
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec
import ray
from ray.experimental import internal_kv

from etcray.gateway.actor import GatewayActor
from etcray.history.actor import HistoryActor
from etcray.protocol import member as api
from etcray.protocol.gateway import GatewayStatus
from etcray.protocol.spec import RAY_NAMESPACE, decode_spec, member_actor_name
from etcray.runtime import ray_runtime
from etcray.transport import selection
from etcray_bench.errors import LaboratoryError
from etcray_bench.meters.member import MeteredMemberActor
from etcray_bench.network import Network
from etcray_bench.network.links import EmulatedTransport, Emulator, Wiring

if TYPE_CHECKING:
    from etcray import Cluster
    from etcray.protocol.status import MemberReport

CALL_SECONDS_MAX: Final = 30.0
MOVE_SECONDS_MAX: Final = 60.0

_decode_wiring: Final = msgspec.msgpack.Decoder(Wiring | None).decode


def _key(cluster: str) -> bytes:
    return f"etcray-network/{cluster}".encode()


def _install(spec: bytes, emulator: Emulator) -> Emulator:
    """Put the actor behind the emulated network. Call this before the actor creates its carrier."""
    if stored := internal_kv._internal_kv_get(_key(decode_spec(spec).name)):
        emulator.wiring = _decode_wiring(stored)
    selection.wrapper = lambda carrier, member: EmulatedTransport(carrier, emulator)
    return emulator


class SlowedMemberActor(MeteredMemberActor):
    def __init__(self, spec: bytes, member_name: str) -> None:
        member = next(one for one in decode_spec(spec).members if one.name == member_name)
        self._emulator = _install(spec, Emulator(member=member.id))
        super().__init__(spec, member_name)
        self._disk_seconds = 0.0
        write = os.pwritev

        def write_slowly(*arguments: Any) -> int:
            if self._disk_seconds:
                time.sleep(self._disk_seconds)
            return write(*arguments)

        os.pwritev = write_slowly  # the log may be compiled: no function of its own can be replaced

    def slow_disk(self, milliseconds: float) -> None:
        self._disk_seconds = milliseconds / 1e3

    def rewire(self, wiring: bytes) -> None:
        self._emulator.wiring = _decode_wiring(wiring)

    def counts(self) -> tuple[str, dict[str, float]]:
        status = self._member.status()
        assert status.counts is not None, "the member is not open"
        (flusher,) = (thread.ident or 0 for thread in threading.enumerate() if thread.name == "flusher")
        return "leader" if status.role == "leader" else "follower", {
            "cpu_seconds": time.process_time(),
            "tables_cpu_seconds": time.clock_gettime(time.pthread_getcpuclockid(flusher)),
            "envelopes": self._emulator.envelopes,
            "syncs": sum(status.counts.log_writes.counts),
            "sync_seconds": status.counts.log_writes.seconds,
        }


class SlowedGatewayActor(GatewayActor):
    def __init__(self, spec: bytes, index: int) -> None:
        self._emulator = _install(spec, Emulator(gateway=index))
        super().__init__(spec, index)

    async def rewire(self, wiring: bytes) -> None:
        self._emulator.wiring = _decode_wiring(wiring)
        if self._server is not None:
            self._server.dispatcher.router.local_members = self._links.local_members()

    async def counts(self) -> tuple[str, dict[str, float]]:
        counters = msgspec.msgpack.decode(await self.status(), type=GatewayStatus).counters
        assert counters is not None, "the gateway is not open"
        return "gateway", {
            "cpu_seconds": time.process_time(),
            "writes": counters.commands,
            "write_batches": counters.command_batches,
            "reads": counters.reads,
            "read_batches": counters.read_batches,
        }


class SlowedHistoryActor(HistoryActor):
    def __init__(self, spec: bytes) -> None:
        self._emulator = _install(spec, Emulator())
        super().__init__(spec)

    def rewire(self, wiring: bytes) -> None:
        self._emulator.wiring = _decode_wiring(wiring)

    def counts(self) -> tuple[str, dict[str, float]]:
        return "history", {"cpu_seconds": time.process_time()}


FACTORIES: Final[tuple[Callable[[], type[Any]], Callable[[], type[Any]], Callable[[], type[Any]]]] = (
    lambda: SlowedMemberActor,
    lambda: SlowedGatewayActor,
    lambda: SlowedHistoryActor,
)
"""These are passed to `Cluster.launch_with`."""


class Control:
    """Sets the network and the disks of a cluster that was launched with `FACTORIES`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chosen: Wiring | None = None
        self._slowed: dict[str, MemberReport] = {}
        """The member that `slow` has slowed, by the role that it had then."""

    def set_network(self, network: str) -> None:
        """Apply a network from `Network.encode()`, or none if empty, and move the leader to its site. Raises
        LaboratoryError."""
        self._chosen = None
        if network:
            described = Network.decode(network)
            members = sorted(self._cluster.status().members, key=lambda member: member.learner)
            sites = {int(one.id): described.site_of_member(number) for number, one in enumerate(members)}
            voters = [member for member in members if not member.learner]
            site = described.leader_site(len(voters))
            self._move_leader([voter for voter in voters if sites[voter.id] == site])
            self._chosen = Wiring(network=described, members=sites)
        self._rewire(self._chosen)

    def begin_schedule(self) -> tuple[float, dict[str, str]]:
        """The times of partitions count from now. Returns that time, and each member's site by its name."""
        members, began = self._cluster.status().members, time.time()
        if self._chosen is None:
            return began, {}
        self._chosen = msgspec.structs.replace(self._chosen, began=began)
        self._rewire(self._chosen)
        return began, {member.name: self._chosen.site_of(member.id) for member in members}

    def slow(self, role: str, disk_ms: float, peer_ms: float) -> str:
        """Slow the leader or the first follower, and return its name. `disk_ms` is added to each write to its
        log, and `peer_ms` to each of its round trips. Pass 0 for both to undo it."""
        members = self._cluster.status().members
        member = self._slowed.pop(role, None) or next(
            one for one in members if (one.role == "leader") == (role == "leader")
        )
        if disk_ms or peer_ms:
            self._slowed[role] = member
        ray.get(self._member(member).slow_disk.remote(disk_ms), timeout=CALL_SECONDS_MAX)
        self._rewire(_with_slow(self._chosen, member.id, peer_ms) if peer_ms else self._chosen)
        return member.name

    def counts(self) -> dict[str, float]:
        """Totals since the actors started, named ROLE_WHAT and summed over the actors of a role."""
        totals: Counter[str] = Counter()
        for role, counts in ray.get([one.counts.remote() for one in self._all()], timeout=CALL_SECONDS_MAX):
            totals.update({f"{role}_{name}": value for name, value in counts.items()})
        return dict(totals)

    def close(self) -> None:
        """Remove the emulated network before the cluster stops: its leader hands over, and Ray may outlive
        it."""
        if internal_kv._internal_kv_exists(_key(self._cluster.name)):
            self._rewire(None)

    def _member(self, member: MemberReport) -> Any:
        return ray.get_actor(member_actor_name(self._cluster.name, member.name), namespace=RAY_NAMESPACE)

    def _all(self) -> list[Any]:
        prefix = f"{self._cluster.name}/"
        names = [name for name in ray_runtime.actor_names(prefix) if not name.endswith("/supervisor")]
        return [actor for actor in map(ray_runtime.find_actor, names) if actor is not None]

    def _rewire(self, wiring: Wiring | None) -> None:
        encoded = msgspec.msgpack.encode(wiring)
        if wiring is None:
            internal_kv._internal_kv_del(_key(self._cluster.name))
        else:
            internal_kv._internal_kv_put(_key(self._cluster.name), encoded)
        for call in [actor.rewire.remote(encoded) for actor in self._all()]:
            try:
                ray.get(call, timeout=CALL_SECONDS_MAX)
            except ray.exceptions.RayActorError:
                continue  # its next process reads the stored one

    def _move_leader(self, wanted: list[MemberReport]) -> None:
        """Returns when the supervisor reports one of these as the only leader."""
        deadline = time.monotonic() + MOVE_SECONDS_MAX
        request = api.encode(api.TransferRequest(wanted[0].id))
        while time.monotonic() < deadline:
            leaders = [one for one in self._cluster.status().members if one.role == "leader"]
            if len(leaders) == 1 and leaders[0].id in [one.id for one in wanted]:
                return
            self._rewire(None)
            calls = [self._member(leader).transfer_leadership.remote(request) for leader in leaders]
            ray_runtime.wait_for(calls, CALL_SECONDS_MAX)
            time.sleep(0.1)
        raise LaboratoryError(f"{wanted[0].name} did not become leader within {MOVE_SECONDS_MAX:.0f} s")


def _with_slow(wiring: Wiring | None, member: int, milliseconds: float) -> Wiring:
    base = wiring or Wiring(network=Network(sites=("site1",)), members={})
    return msgspec.structs.replace(base, slow_member=member, slow_ms=milliseconds)
