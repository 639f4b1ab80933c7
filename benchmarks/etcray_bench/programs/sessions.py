"""Many client sessions, each with its own connection, a lease with a key, and a watch, through a leader kill.

The sessions form groups. A writer puts to one key of each group in turn, and each session watches its group's
key, so the key's versions must arrive as 1, 2, 3 and so on. The sessions read their watch streams directly,
because the client's `watch` would hide repeated events.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final

from etcray import AsyncClient, Cluster
from etcray.client import AsyncGrantedLease, EtcrayError
from etcray.client.core import lanes, watching
from etcray.client.errors import CallError
from etcray.support.processes import descendants
from etcray_bench import failures
from etcray_bench.processes import cpu_seconds
from etcray_bench.programs import require
from etcray_storage.proto import rpc_pb2

LEASES: Final = "/sessions/leases/"
GROUPS: Final = "/sessions/groups/"
GROUP_SIZE: Final = 100
OPENINGS_AT_ONCE: Final = 100
TIMEOUT_SECONDS: Final = 30.0
DELIVERY_SECONDS_MAX: Final = 60.0
"""An event that has not arrived so long after the last write counts as lost."""
POLL_SECONDS: Final = 0.2


def faults_of(versions: Sequence[int], written: int) -> Counter[str]:
    """Compare the versions that a watcher has received with 1 to `written`."""
    firsts = list(dict.fromkeys(versions))
    expected = range(1, written + 1)
    return Counter(
        lost=len(set(expected) - set(firsts)),
        repeated=len(versions) - len(firsts),
        misordered=sum(later < earlier for earlier, later in itertools.pairwise(firsts)),
        unexpected=sum(version not in expected for version in firsts),
    )


@dataclass(frozen=True)
class Audit:
    sessions: int
    leases_lost_in_store: int
    leases_given_up: int
    """Leases that their clients consider lost, which they also do if renewals get no answer for a TTL."""
    events: int
    event_faults: Counter[str]
    broken_streams: int
    """Watch streams that ended, and were resumed from the last event."""
    writes: int
    failed_writes: int
    lost_writes: int
    longest_write_seconds: float

    def __str__(self) -> str:
        faults = ", ".join(f"{count:,} {kind}" for kind, count in self.event_faults.items())
        return (
            f"leases: {self.sessions:,}; {self.leases_lost_in_store:,} lost in the store, "
            f"{self.leases_given_up:,} given up by clients\n"
            f"events: {self.events:,}; {faults}; {self.broken_streams:,} watch streams broke\n"
            f"writes: {self.writes:,}; {self.failed_writes:,} failed, {self.lost_writes:,} lost; the slowest "
            f"took {self.longest_write_seconds:.2f} s"
        )

    def check(self) -> None:
        """Raises ViolationError."""
        require(not self.leases_lost_in_store + self.leases_given_up, "leases were lost")
        require(not self.event_faults.total(), "events were lost, repeated, misordered or unexpected")
        require(not self.failed_writes + self.lost_writes, "writes failed or were lost")


class _SeparateClient(AsyncClient):
    """Has one connection of its own, also for its renewals, like etcd's Go client in another process."""

    _shares_connections = False

    def _reset_state(self) -> None:
        super()._reset_state()
        self._channels.lane_of = lambda _path, _size: lanes.OTHER


class _Session:
    def __init__(self, endpoints: Sequence[str], number: int) -> None:
        first = number % len(endpoints)
        self.client = _SeparateClient([*endpoints[first:], *endpoints[:first]], TIMEOUT_SECONDS)
        self.lease_key = f"{LEASES}{number}"
        self.watched = f"{GROUPS}{number // GROUP_SIZE}".encode()
        self.versions: list[int] = []
        self.broken_streams = 0
        self.lease: AsyncGrantedLease | None = None
        self.listener: asyncio.Task[None] | None = None
        self._next_revision = 0
        self._is_watching = asyncio.Event()

    async def open(self, ttl: int) -> None:
        self.lease = await self.client.lease(ttl)
        await self.lease.keep_alive()
        await self.client.put(self.lease_key, "", lease=self.lease)
        self.listener = asyncio.create_task(self._listen())
        await asyncio.wait_for(self._is_watching.wait(), TIMEOUT_SECONDS)

    async def close(self) -> None:
        if self.listener is not None:
            self.listener.cancel()
        await self.client.close()

    async def _listen(self) -> None:
        while True:
            endpoint = self.client._rotation.current
            try:
                await self._read_stream(endpoint)
            except CallError as error:
                self.client._rotation.after_failure(error.code, endpoint)
            self.broken_streams += 1
            await asyncio.sleep(POLL_SECONDS)

    async def _read_stream(self, endpoint: str) -> None:
        stream = await self.client._channels.stream(endpoint, watching.METHOD, watching.METADATA)
        create = rpc_pb2.WatchCreateRequest(key=self.watched, start_revision=self._next_revision)
        stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        async for data in stream:
            response = rpc_pb2.WatchResponse.FromString(data)
            if response.canceled:
                stream.cancel()
                return
            if response.created:
                self._next_revision = self._next_revision or response.header.revision + 1
                self._is_watching.set()
            for event in response.events:
                self.versions.append(event.kv.version if event.kv.key == self.watched else -1)
                self._next_revision = event.kv.mod_revision + 1


class Crowd:
    """Open sessions, and the writer of the keys that they watch."""

    def __init__(self, kv: AsyncClient, sessions: Sequence[_Session]) -> None:
        self._kv, self._sessions = kv, sessions
        self._acknowledged = Counter[bytes]()
        self._failed_writes = 0
        self._longest_write = 0.0
        self._is_ending = False

    @asynccontextmanager
    async def writing(self, rate: float) -> AsyncIterator[None]:
        """Write at most `rate` times a second during the block."""
        writer = asyncio.create_task(self._write(1 / rate))
        try:
            yield
        finally:
            self._is_ending = True
            await writer

    async def _write(self, interval: float) -> None:
        keys = itertools.cycle(dict.fromkeys(session.watched for session in self._sessions))
        while not self._is_ending:
            key, started = next(keys), time.monotonic()
            try:
                await self._kv.put(key, "")
                self._acknowledged[key] += 1
            except EtcrayError:
                self._failed_writes += 1
            seconds = time.monotonic() - started
            self._longest_write = max(self._longest_write, seconds)
            await asyncio.sleep(interval - seconds)

    async def audit(self) -> Audit:
        """Wait for the last events, and compare all sessions with the store."""
        sessions = self._sessions
        written = Counter({pair.key: pair.version for pair in await self._kv.get_prefix(GROUPS)})
        with suppress(TimeoutError):
            async with asyncio.timeout(DELIVERY_SECONDS_MAX):
                while any(max(one.versions, default=0) < written[one.watched] for one in sessions):
                    await asyncio.sleep(POLL_SECONDS)
        attached = {pair.key_text: pair.lease async for pair in self._kv.scan(LEASES, prefix=True)}
        leases = {one.lease_key: one.lease for one in sessions if one.lease is not None}
        faults = Counter[str]()
        for one in sessions:
            faults.update(faults_of(one.versions, written[one.watched]))
        return Audit(
            sessions=len(leases),
            leases_lost_in_store=sum(attached.get(key) != lease.id for key, lease in leases.items()),
            leases_given_up=sum(lease.lost.is_set() for lease in leases.values()),
            events=sum(len(one.versions) for one in sessions),
            event_faults=faults,
            broken_streams=sum(one.broken_streams for one in sessions),
            writes=self._acknowledged.total(),
            failed_writes=self._failed_writes,
            lost_writes=(self._acknowledged - written).total(),
            longest_write_seconds=self._longest_write,
        )


@asynccontextmanager
async def crowd_of(endpoints: Sequence[str], count: int, ttl: int) -> AsyncIterator[Crowd]:
    """Open sessions, spread over the endpoints. Deletes the keys of an earlier crowd first."""
    sessions = [_Session(endpoints, number) for number in range(count)]
    unopened = iter(sessions)

    async def open_some() -> None:
        for session in unopened:
            await session.open(ttl)

    async with AsyncClient(endpoints, TIMEOUT_SECONDS) as kv:
        try:
            for prefix in (LEASES, GROUPS):
                await kv.delete(prefix, prefix=True)
            async with asyncio.TaskGroup() as tasks:
                for _ in range(OPENINGS_AT_ONCE):
                    tasks.create_task(open_some())
            yield Crowd(kv, sessions)
        finally:
            await asyncio.gather(*(session.close() for session in sessions))


async def _cpu_use(cluster: Cluster, seconds: float) -> str:
    """Wait, and describe the CPU use meanwhile. It shows whether the sessions' own process was the limit."""
    status = await asyncio.to_thread(cluster.status)
    roles = {
        "sessions": [os.getpid()],
        "gateways": [gateway.process_id for gateway in status.gateways],
        "members": [member.process_id for member in status.members],
    }
    started, before = time.monotonic(), {role: sum(map(cpu_seconds, ids)) for role, ids in roles.items()}
    await asyncio.sleep(seconds)
    elapsed = time.monotonic() - started
    return ", ".join(
        f"{role} {(sum(map(cpu_seconds, ids)) - before[role]) / elapsed:.2f}" for role, ids in roles.items()
    )


def _kill_leader(cluster: Cluster) -> None:
    status = cluster.status()
    leaders = [member.process_id for member in status.members if member.id == status.leader]
    require(leaders and leaders[0] in descendants(os.getpid()), "there is no leader to kill")
    failures.kill(leaders[0])


async def run(cluster: Cluster, count: int, ttl: int, rate: float) -> tuple[str, Audit]:
    """A summary and the audit. The cluster must run in this process's own Ray.

    A new leader gives every lease its whole TTL, so the run lasts for one and a half of it after the kill."""
    started = time.monotonic()
    async with (
        crowd_of(cluster.endpoints, count, ttl) as crowd,
        AsyncClient(cluster.endpoints, TIMEOUT_SECONDS) as kv,
    ):
        opened, first_term = time.monotonic() - started, (await kv.status()).raft_term
        gc.freeze()  # a full collection of so many clients would pause them all
        async with crowd.writing(rate):
            use = await _cpu_use(cluster, ttl / 2)
            await asyncio.to_thread(_kill_leader, cluster)
            await asyncio.sleep(1.5 * ttl)
        terms = (await kv.status()).raft_term - first_term
        require(terms, "the term did not change after the kill")
        summary = (
            f"{count:,} sessions with a TTL of {ttl} s opened in {opened:.1f} s; gateways: "
            f"{len(cluster.endpoints)}; the leader was killed, and the term rose by {terms}\n"
            f"cores in use before the kill: {use}"
        )
        return summary, await crowd.audit()
