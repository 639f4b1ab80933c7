# etcray: compiled
"""Measures the server memory of idle watchers, each on its own key.

Memory is read before the first and after the last watcher is created, once it has settled. A few hundred
warm-up watchers come first, so that one-time allocations do not count. At the end some keys are written, and
exactly their watchers must get an event. Only the first run on fresh processes is meaningful: later ones
reuse freed memory.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from etcray.client import Client
from etcray_bench.load.access import connect_all
from etcray_bench.load.connection import Connection, OpenStream
from etcray_bench.load.errors import CheckFailedError
from etcray_bench.load.loops import run_loop
from etcray_bench.load.messages import WATCH, watch
from etcray_bench.load.own_keys import deleting_afterwards, new_prefix
from etcray_bench.load.watching import CREATE_SECONDS_MAX, has_events, split
from etcray_storage.proto import rpc_pb2

WARM_UP_WATCHERS: Final = 500
CREATIONS_UNDER_WAY: Final = 100
"""Create requests in flight on one stream."""
PAUSE_SECONDS: Final = 3.0
SAMPLE_KEYS: Final = 50
LATE_SECONDS: Final = 0.5
"""How long to wait for events, including unexpected ones."""


class IdleResult(NamedTuple):
    bytes_before: dict[str, int]
    """The memory of each process group."""
    bytes_after: dict[str, int]
    created_per_second: float
    events_checked: int


class IdleStream:
    """Creates a watcher for each key, a few at a time, then listens."""

    def __init__(self, keys: list[bytes]) -> None:
        self.events_seen: list[tuple[bytes, bytes]] = []
        """Each event's key, and the key that its watcher watches."""
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._keys = keys
        self._requests = [watch(key) for key in keys]
        """The requests are encoded in advance, so that only the servers are timed."""
        self._created = 0
        self._stream: OpenStream | None = None

    def begin(self, connection: Connection) -> None:
        self._stream = stream = connection.open(WATCH, self)
        for request in self._requests[:CREATIONS_UNDER_WAY]:
            stream.send(request)

    def received(self, message: bytes, now: float) -> None:
        watch_id, tail = split(message)
        if has_events(tail):
            events = rpc_pb2.WatchResponse.FromString(tail).events
            self.events_seen.extend((event.kv.key, self._keys[watch_id]) for event in events)
            return
        if watch_id != self._created:
            raise CheckFailedError(f"watcher {self._created} was created as {watch_id}")
        following = self._created + CREATIONS_UNDER_WAY
        if following < len(self._requests) and self._stream is not None:
            self._stream.send(self._requests[following])
        self._created += 1
        if self._created == len(self._keys):
            self.done.set_result(None)


def run_idle(
    endpoints: Sequence[str],
    watchers: int,
    streams: int,
    memory: Callable[[], dict[str, int]] = dict,
    pause_seconds: float = 0.0,
) -> IdleResult:
    """Create, measure and check; raises CheckFailedError. `memory` is asked when nothing has happened for
    `pause_seconds`."""
    assert 1 <= streams <= watchers, f"{watchers} watchers on {streams} streams"
    prefix = new_prefix("bench/")

    async def run() -> IdleResult:
        connections = await connect_all(endpoints, max(len(endpoints), streams))
        try:
            warm_up = [f"{prefix}warm-up/{number:08}".encode() for number in range(WARM_UP_WATCHERS)]
            await _create(connections, _distribute(warm_up, min(streams, WARM_UP_WATCHERS)))
            await asyncio.sleep(pause_seconds)
            before = memory()
            keys = [f"{prefix}{number:08}".encode() for number in range(watchers)]
            created = _distribute(keys, streams)
            started = time.perf_counter()
            await _create(connections, created)
            elapsed = time.perf_counter() - started
            await asyncio.sleep(pause_seconds)
            after = memory()
            with deleting_afterwards(endpoints, prefix):
                checked = await _check(endpoints, created, keys)
        finally:
            for connection in connections:
                connection.close()
        return IdleResult(before, after, watchers / elapsed, checked)

    return run_loop(run())


def _distribute(keys: list[bytes], count: int) -> list[IdleStream]:
    """Distribute the keys over `count` streams."""
    return [IdleStream(keys[number::count]) for number in range(count)]


async def _create(connections: Sequence[Connection], streams: Sequence[IdleStream]) -> None:
    """Create a watcher for each key. Raises as soon as a connection is lost."""
    for number, stream in enumerate(streams):
        stream.begin(connections[number % len(connections)])
    lost = asyncio.gather(*(connection.lost for connection in connections))
    created = asyncio.gather(*(stream.done for stream in streams))
    await asyncio.wait([lost, created], timeout=CREATE_SECONDS_MAX, return_when=asyncio.FIRST_COMPLETED)
    if lost.done():
        lost.result()
    if not created.done():
        raise CheckFailedError(f"the watchers were not created in {CREATE_SECONDS_MAX} s")


async def _check(endpoints: Sequence[str], streams: Sequence[IdleStream], keys: Sequence[bytes]) -> int:
    """Write some of the keys, and check that exactly their watchers get an event."""
    sample = random.Random(len(keys)).sample(keys, min(SAMPLE_KEYS, len(keys)))

    def write() -> None:
        with Client(endpoints, timeout=30.0) as client:
            for key in sample:
                client.put(key, b"")

    await asyncio.to_thread(write)
    await asyncio.sleep(LATE_SECONDS)
    events_seen = sorted(pair for stream in streams for pair in stream.events_seen)
    if events_seen != sorted((key, key) for key in sample):
        raise CheckFailedError(f"{len(sample)} keys were written, but watchers received {len(events_seen)}")
    return len(sample)
