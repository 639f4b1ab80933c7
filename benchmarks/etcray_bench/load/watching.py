# etcray: compiled
"""Watchers of everything that a load writes: each must get every change once, in order, unaltered.

A thousand watchers of one range get the same events in the same bytes; only the watch id differs. So the part
of a response after the id, its tail, is decoded once for all watchers. The changes that watchers saw are kept
once; at the end they are compared with what was acknowledged.

In the load `watch` a client sends its next put when its last one is answered and every watcher has its event.
So no watcher can fall behind, and the rate is one that every watcher keeps up with. The latency of a delivery
runs from handing the put to the socket until the event's bytes were read.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from time import perf_counter
from typing import Final

from etcray_bench.load.access import connect_all
from etcray_bench.load.clients import Choose, Client
from etcray_bench.load.connection import Connection
from etcray_bench.load.driver import Driver
from etcray_bench.load.errors import CheckFailedError, LoadError
from etcray_bench.load.keys import KeySpace, Values
from etcray_bench.load.ledger import NOTHING, Change, Ledger
from etcray_bench.load.messages import WATCH, Messages, watch
from etcray_bench.load.options import Load
from etcray_bench.load.single_key import Put, after_header, after_varint, varint
from etcray_storage.proto import kv_pb2, rpc_pb2

TAILS_KEPT: Final = 4096
CHANGES_KEPT: Final = 10_000
"""Changes that the workload `watch` keeps, or four per client if that is more. Older ones have reached every
watcher, since their writers have continued."""
CREATE_SECONDS_MAX: Final = 60.0
EVENTS_SECONDS_MAX: Final = 10.0
"""How long to wait for the last events."""
KUBERNETES_WATCHERS: Final = 4

_CREATED: Final = b"\x18\x01"
_ID_TAG: Final = 0x10
_EVENTS_TAG: Final = 0x5A


def split(message: bytes) -> tuple[int, bytes]:
    """A response's watch id, and its tail: everything behind the id."""
    at = after_header(message)
    if at == len(message) or message[at] != _ID_TAG:
        return 0, message[at:]
    return varint(message, at + 1), message[after_varint(message, at + 1) :]


def has_events(tail: bytes) -> bool:
    """Whether the response has events. Otherwise it must confirm a new watcher, or raises
    CheckFailedError."""
    if tail and tail[0] == _EVENTS_TAG:
        return True
    if tail != _CREATED:
        answer = rpc_pb2.WatchResponse.FromString(tail)
        if not answer.created or answer.canceled:
            raise CheckFailedError(f"unexpected watch response: {tail!r}")
    return False


class Batch:
    """Decoded events: their position among all changes, and for `watch` their writers and send times."""

    __slots__ = ("at", "count", "starts", "writers")

    def __init__(self, at: int, count: int, writers: list[int], starts: list[float]) -> None:
        self.at = at
        self.count = count
        self.writers = writers
        self.starts = starts


class WatchStream:
    """Several watchers that share one stream. Watcher number i has watch id i."""

    __slots__ = ("_watchers", "seen")

    def __init__(self, watchers: Watchers, count: int) -> None:
        self._watchers = watchers
        self.seen = [0] * count
        """The number of changes that each watcher has received."""

    def received(self, message: bytes, now: float) -> None:
        watch_id, tail = split(message)
        batch = self._watchers.batches.get(tail)
        if batch is None:
            if not has_events(tail):
                self._watchers.one_created()
                return
            batch = self._watchers.decode(tail, self.seen[watch_id])
        if batch.at != self.seen[watch_id]:
            raise CheckFailedError(
                f"watcher {watch_id} expected change {self.seen[watch_id] + 1}, but got {batch.at + 1}"
            )
        self.seen[watch_id] += batch.count
        if batch.writers:
            self._watchers.delivered(batch, now)


class Watchers:
    """The watchers of a load's keys, from after `revision`. Create them in a running loop."""

    def __init__(self, load: Load, ledger: Ledger, revision: int, driver: Driver) -> None:
        self.count = load.watchers or KUBERNETES_WATCHERS
        self.batches: dict[bytes, Batch] = {}
        """Decoded batches, by the tail of their response (see `split`)."""
        self.changes: list[Change] = []
        """The changes seen so far, in order. The workload `watch` drops the oldest; see CHANGES_KEPT."""
        self._dropped = 0
        self.streams: list[WatchStream] = []
        self._load = load
        self._ledger = ledger
        self._driver = driver
        self._is_measured = load.workload == "watch"
        self._space = KeySpace(load.prefix.encode(), load.key_bytes)
        self._values = Values(load)
        self._creation = watch(self._space.prefix, self._space.end, revision + 1)
        self._connections: list[Connection] = []
        self._uncreated = self.count
        self._created: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def events(self) -> int:
        """The total of verified events over all watchers and the whole run."""
        return sum(sum(stream.seen) for stream in self.streams)

    async def connect(self) -> None:
        """Create all watchers, and wait for their confirmations."""
        load, each = self._load, self._load.watchers_per_stream
        streams = math.ceil(self.count / each)
        most = max(len(load.endpoints), load.connections)
        self._connections = await connect_all(load.endpoints, min(streams, most))
        for connection in self._connections:
            connection.lost.add_done_callback(self._lost)
        for number in range(streams):
            reader = WatchStream(self, min(each, self.count - number * each))
            self.streams.append(reader)
            stream = self._connections[number % len(self._connections)].open(WATCH, reader)
            for _ in reader.seen:
                stream.send(self._creation)
        broken = self._driver.broken
        await asyncio.wait(
            [self._created, broken], timeout=CREATE_SECONDS_MAX, return_when=asyncio.FIRST_COMPLETED
        )
        if broken.done():
            broken.result()
        if not self._created.done():
            raise LoadError(f"{self._uncreated} watchers were not created in {CREATE_SECONDS_MAX} s")

    def one_created(self) -> None:
        self._uncreated -= 1
        if self._uncreated == 0:
            self._created.set_result(None)

    def decode(self, tail: bytes, at: int) -> Batch:
        """Decode and verify the events that follow the first `at` changes. Raises CheckFailedError."""
        if self._is_measured and len(self.changes) > max(CHANGES_KEPT, 4 * len(self._driver.clients)):
            old = len(self.changes) // 2
            del self.changes[:old]
            self._dropped += old
        start = at - self._dropped
        last = self.changes[start - 1][0] if at else 0
        writers: list[int] = []
        events = rpc_pb2.WatchResponse.FromString(tail).events
        for place, event in enumerate(events, start):
            change = self._change(event)
            if change[0] <= last:
                raise CheckFailedError(f"an event of revision {change[0]} arrived after one of {last}")
            last = change[0]
            if place == len(self.changes):
                self.changes.append(change)
            elif self.changes[place] != change:
                raise CheckFailedError(f"two watchers saw different events: {change}, {self.changes[place]}")
            if self._is_measured:
                writers.append(self._writer_of(change))
        starts = [self._driver.clients[writer].started for writer in writers]
        if len(self.batches) >= TAILS_KEPT:
            del self.batches[next(iter(self.batches))]
        batch = self.batches[tail] = Batch(at, len(events), writers, starts)
        return batch

    def _change(self, event: kv_pb2.Event) -> Change:
        pair = event.kv
        key = self._space.number(pair.key)
        is_put = event.type == kv_pb2.Event.EventType.PUT
        return pair.mod_revision, key, self._values.stamp_of(key, pair.value) if is_put else NOTHING

    def _writer_of(self, change: Change) -> int:
        """The client that waits for this event."""
        revision, key, stamp = change
        writer = stamp >> 32
        clients = self._driver.clients
        if writer >= len(clients) or (clients[writer].key, clients[writer].stamp) != (key, stamp):
            raise CheckFailedError(f"event {revision}: nobody waits for put {stamp & 0xFFFFFFFF} of {writer}")
        return writer

    def delivered(self, batch: Batch, now: float) -> None:
        self._driver.recorder.delivered(batch.starts, now)
        for writer in batch.writers:
            self._one_less(writer)

    def answered(self, writer: int) -> None:
        client = self._driver.clients[writer]
        self._driver.recorder.timed("put", client.started, perf_counter())
        self._one_less(writer)

    def _one_less(self, writer: int) -> None:
        client = self._driver.clients[writer]
        client.missing -= 1
        if not client.missing:
            self._driver.free(client)

    def abort(self, error: str) -> None:
        self._driver.abort(LoadError(error))

    def _lost(self, lost: asyncio.Future[None]) -> None:
        error = lost.exception()
        if error is not None:
            known = isinstance(error, LoadError)
            self._driver.abort(error if known else LoadError(f"a watch ended: {error}"))

    async def finish(self) -> None:
        """Wait until every watcher has all changes that were acknowledged to this process; raises
        CheckFailedError after a timeout. In the workload `watch`, each put has waited for that already."""
        if self._ledger.changes is None:
            return
        last = max((revision for revision, _, _ in self._ledger.changes), default=0)
        deadline = perf_counter() + EVENTS_SECONDS_MAX
        while (position := self._position()) < last:
            if self._driver.broken.done():
                self._driver.broken.result()
            if perf_counter() > deadline:
                raise CheckFailedError(f"a watcher stopped at revision {position}, the last change is {last}")
            await asyncio.sleep(0.02)

    def _position(self) -> int:
        """The revision that every watcher has reached."""
        least = min(min(stream.seen) for stream in self.streams)
        return self.changes[least - 1][0] if least else 0

    def close(self) -> None:
        for connection in self._connections:
            connection.close()


class WatchedPut(Put):
    """A put that completes when its response and every watcher's event have arrived."""

    __slots__ = ("_watchers",)

    def __init__(
        self,
        messages: Messages,
        ledger: Ledger,
        choose: Choose,
        draw: Callable[[], float],
        watchers: Watchers,
    ) -> None:
        super().__init__("put", messages, ledger, choose, draw)
        self._watchers = watchers

    def begin(self, client: Client) -> None:
        client.missing = 1 + self._watchers.count
        super().begin(client)

    def answered(self, client: Client, message: bytes) -> bool:
        super().answered(client, message)
        self._watchers.answered(client.number)
        return False

    def failed(self, client: Client, error: str) -> None:
        self._watchers.abort(f"a put failed: {error}")


def check_changes(ledger: Ledger, seen: list[Change]) -> None:
    """Compare the watchers' events with the acknowledged changes up to the last event. Raises
    CheckFailedError."""
    assert ledger.changes is not None, "nobody noted the changes"
    position = seen[-1][0] if seen else 0
    acknowledged = {change for change in ledger.changes if change[0] <= position}
    events = set(seen)
    if missed := acknowledged - events:
        raise CheckFailedError(f"watchers missed {len(missed)} changes, one of revision {min(missed)[0]}")
    for revision, key, stamp in events - acknowledged:
        if stamp not in ledger.unknown.get(key, ()):
            raise CheckFailedError(f"an event of revision {revision} for key {key} matches no known write")
