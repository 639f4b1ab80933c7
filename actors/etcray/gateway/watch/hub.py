# etcray: pure, compiled
"""All watches of one gateway, fed by one event stream. Pure: time, randomness and replies are passed in.

The hub has a position: it has been given every event up to there, once, in order. A watcher is *synced*
if everything it wants up to the position is in its stream's queue; then a new batch of events is matched
through the index and goes to it at once. All others are behind: they wait for a read of the past
(`catch_up`), or, *parked*, for their client to read.

A watcher without a start revision starts after the highest revision that this gateway has returned to any
client, even if the events up to there have not arrived yet: a client must not get its own earlier write as a
new event. The `created` response names that revision, so that a client that reconnects later knows where it
was.

A new watcher that starts within the hub's memory is served from there, unless the hub knows that its start is
compacted. The hub learns of a compaction through this gateway before the client does, and of any other from
the poll, which that compaction ends. So it lags as little as an etcd follower does.

How a watcher is handed over from the past to the present, as a story:

1. The hub is at 100. A watcher wants everything from 40 on: it is behind, with position 40. It is in the
   index already, but live batches pass it by.
2. A read of 40 to 100 is asked of some member. Meanwhile the hub goes on to 103.
3. The answer brings 40 to 80, complete: its position is now 81. Another read brings 81 to 103.
4. In the meantime the hub has got to 105. The events above some floor, say 90, are still in the hub's
   memory: 104 and 105 are taken from there, in the same turn, in which no other batch can arrive.
5. Its position is 106, one above the hub's: it is synced. The next live batch begins at 106.

Every step begins at the watcher's position and moves it, so nothing comes twice, whichever answer is late,
lost or from another member; and it is synced only when its position is above the hub's, so there is no gap.

A stream that is full stops its watchers at the first revision for which there was no room. They are
parked, and cost nothing until the client has read half of what waits; then they are behind like any
other. If their past is compacted by then, they are cancelled with the compact revision.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from typing import Final

from etcray.gateway.watch import responses
from etcray.gateway.watch.catch_up import CatchUps
from etcray.gateway.watch.index import WatchIndex
from etcray.gateway.watch.responses import Identity, Piece, Variants
from etcray.gateway.watch.stream import NO_BUCKET, Bucket, Watcher, WatchStream
from etcray.gateway.watch.subscription import Subscription
from etcray.protocol.member import Outcome, WatchEvents, WatchPoll
from etcray_storage.errors import (
    COMPACTED,
    REQUEST_TOO_MANY_REQUESTS,
    EtcdError,
)
from etcray_storage.proto.rpc_pb2 import WatchCreateRequest
from etcray_storage.protocol.limits import MIB, WATCH_POLL_SECONDS

WATCH_POLL_BYTES: Final = 1 * MIB
"""The approximate size of the events in one poll's answer. A larger revision is sent alone."""

WATCH_BUFFERED_BYTES_MAX: Final = 256 * MIB
"""Queued responses of all streams. Above it, each stream may queue only one."""

WATCHERS_MAX: Final = 250_000
"""The most watchers of one gateway. Further ones are refused with "too many requests"."""

WATCH_RANGES_BYTES_MAX: Final = 256 * MIB
"""Keys and range ends of all these watchers."""


PROGRESS_SECONDS: Final = 600.0
PROGRESS_SECONDS_MIN: Final = 0.1
PROGRESS_JITTER: Final = 0.1
"""Progress reports are delayed by up to this share of the interval, so that streams do not report
together.
"""

TAKEN_BYTES: Final = 16 * 1024
"""The approximate size of the responses that one `take` returns: one HTTP/2 frame."""
LARGE_RESPONSE_BYTES: Final = 4 * MIB

EMPTY_RANGE_TEXT: Final = "mvcc: watcher range is empty"
DUPLICATE_ID_TEXT: Final = "mvcc: duplicate watch ID provided on the WatchStream"


class WatchHub:
    """Every method is called on one thread. `schedule` is called when `poll` or the catch-ups may have
    something new to ask a member."""

    def __init__(
        self,
        cluster_id: int,
        rng: random.Random,
        schedule: Callable[[], None],
        progress_seconds: float = PROGRESS_SECONDS,
    ) -> None:
        assert progress_seconds >= PROGRESS_SECONDS_MIN, f"progress every {progress_seconds} s"
        self._rng = rng
        self.schedule = schedule
        self._progress_seconds = progress_seconds
        self.highest_revision: Callable[[], int] = lambda: 0
        """Returns the highest revision that the gateway has returned to any client."""
        self.index = WatchIndex()
        self.catch_ups = CatchUps(self)
        self.subscription = Subscription()
        self.identity = Identity(cluster_id, 0, 0)
        self.position: int | None = None
        """The position never decreases while there are watchers. Without any it is None, and no events are
        fetched."""
        self.compact_revision = -1
        """The highest that a poll has reported, or that a client of this gateway was told of."""
        self.auth_changes = 0
        """The highest that a poll has reported since the hub got its position. The feed sets it."""
        self.with_previous = False
        """Whether any watcher has asked for `prev_kv` since the hub got its position."""
        self.watcher_count = 0
        self.range_bytes = 0
        self.buffered_bytes = 0
        """The size of the queued responses of all streams."""
        self.streams: dict[WatchStream, None] = {}
        self._progress: list[tuple[float, int, WatchStream]] = []
        self._progress_number = 0

    # --- streams ------------------------------------------------------------------------------

    def open_stream(self, notify: Callable[[], None]) -> WatchStream:
        stream = WatchStream(notify)
        self.streams[stream] = None
        return stream

    def close_stream(self, stream: WatchStream) -> None:
        """The client left, or the stream was ended. Idempotent."""
        if stream not in self.streams:
            return
        del self.streams[stream]
        self.subscription.forget(stream)
        for watcher in list(stream.watchers.values()):
            self._drop(watcher)
        self.buffered_bytes -= stream.queued_bytes
        stream.queue.clear()
        stream.tails.clear()
        stream.queued_bytes = 0

    def end_stream(self, stream: WatchStream, error: EtcdError) -> None:
        """Close a stream, and send the error to its client."""
        self.close_stream(stream)
        if stream.error is None:
            stream.error = error
            stream.notify()

    def take(self, stream: WatchStream, bytes_max: int = TAKEN_BYTES) -> list[bytes]:
        """Dequeue responses for a client that is ready to read: at least one if any is queued, and more until
        their size reaches `bytes_max`.
        """
        heads, tails = stream.queue, stream.tails
        taken: list[bytes] = []
        size = 0
        while len(taken) < len(heads) and size < bytes_max:
            head, tail = heads[len(taken)], tails[len(taken)]
            taken.append(head + tail if len(tail) else head)
            size += len(head) + len(tail)
        del heads[: len(taken)], tails[: len(taken)]
        self._taken(stream, size)
        return taken

    def take_large(self, stream: WatchStream) -> tuple[bytes, bytes] | None:
        """The head and the tail of the next response, if joining them would take long."""
        if len(stream.tails[0]) < LARGE_RESPONSE_BYTES:
            return None
        head, tail = stream.queue.pop(0), stream.tails.pop(0)
        self._taken(stream, len(head) + len(tail))
        return head, tail

    def _taken(self, stream: WatchStream, size: int) -> None:
        stream.queued_bytes -= size
        self.buffered_bytes -= size
        if stream.parked and stream.read_enough:
            for watcher in stream.parked:
                self.catch_ups.wait(watcher)
            stream.parked.clear()
            self.schedule()

    # --- what clients ask for -----------------------------------------------------------------

    def create(
        self, stream: WatchStream, request: WatchCreateRequest, answered_revision: int, now: float
    ) -> None:
        """Create a watcher like `create_plain`, with all options of the request."""
        key, range_end = request.key or b"\0", request.range_end
        watcher = self.create_plain(
            stream, key, range_end, answered_revision, request.start_revision, request.watch_id
        )
        if watcher is None:
            return
        watcher.with_previous = request.prev_kv
        watcher.no_put = WatchCreateRequest.NOPUT in request.filters
        watcher.no_delete = WatchCreateRequest.NODELETE in request.filters
        watcher.fragment = request.fragment
        watcher.progress = request.progress_notify
        self.with_previous |= watcher.with_previous
        if watcher.progress and stream.progress_at is None:
            self._schedule_progress(stream, now)

    def create_plain(
        self,
        stream: WatchStream,
        key: bytes,
        range_end: bytes,
        answered_revision: int,
        start_revision: int = 0,
        watch_id: int = 0,
    ) -> Watcher | None:
        """Create a watcher and queue the response. Returns None if it is refused. The hub must have a
        position (see `poll`). `answered_revision` is the highest revision that this gateway has returned to
        any client.
        """
        position = self.position
        assert position is not None, "a watcher before the hub knows where it is"
        current = max(position, answered_revision)
        reason = self._refusal(stream, key, range_end, start_revision, watch_id)
        if reason is not None:
            self.refuse(stream, reason, answered_revision)
            return None
        watch_id = watch_id or stream.pick_id()
        start = start_revision or current + 1
        watcher = Watcher(stream, watch_id, start)
        watcher.progress_from = start_revision or current
        self.index.add(watcher, key, range_end)
        stream.watchers[watch_id] = watcher
        self.watcher_count += 1
        self.range_bytes += len(key) + len(range_end)
        self._answer(stream, responses.created(self.identity, current, watch_id))
        if not self.subscription.add(key, range_end):
            self.catch_ups.restart(position)
            self.schedule()
        if start <= position:
            watcher.unchecked = not self.has_events_from(start)
            self._fall_behind(watcher, start)
        elif start < self.compact_revision:  # it is in the past, and only the position lags
            watcher.unchecked, watcher.synced = True, False
            self.subscription.wait(watcher, start)
            self.schedule()
        return watcher

    def has_events_from(self, revision: int) -> bool:
        """Whether a watcher can start at this revision without a read of past events."""
        return revision >= self.compact_revision and self.catch_ups.remembers(revision)

    def compacted(self, revision: int) -> None:
        """Record a compaction."""
        self.compact_revision = max(self.compact_revision, revision)

    def refuse(self, stream: WatchStream, reason: str, answered_revision: int) -> None:
        """Respond that a watcher cannot be created."""
        current = max(self.position or 0, answered_revision)
        self._answer(stream, responses.refused(self.identity, current, reason))

    def _refusal(
        self, stream: WatchStream, key: bytes, range_end: bytes, start_revision: int, watch_id: int
    ) -> str | None:
        if start_revision < 0:
            return COMPACTED.message
        if range_end and range_end != b"\0" and key >= range_end:
            return EMPTY_RANGE_TEXT
        if watch_id and watch_id in stream.watchers:
            return DUPLICATE_ID_TEXT
        if self.watcher_count >= WATCHERS_MAX or self.range_bytes > WATCH_RANGES_BYTES_MAX:
            return REQUEST_TOO_MANY_REQUESTS.message
        return None

    def cancel(self, stream: WatchStream, watch_id: int, reason: str = "") -> None:
        """Cancel one watcher. An unknown id gets no response, as in etcd. `reason` is set if the client did
        not ask for the cancellation.
        """
        watcher = stream.watchers.get(watch_id)
        if watcher is not None:
            self._drop(watcher)
            current = max(self.position or 0, self.highest_revision())
            self._answer(stream, responses.canceled(self.identity, current, watch_id, reason=reason))

    def request_progress(self, stream: WatchStream) -> None:
        """Report the progress of the whole stream if all its watchers are synced. Otherwise send nothing, as
        etcd does. With relays, the position is brought up to date first.
        """
        if self.subscription.gateway:
            self.subscription.wait(stream, self.highest_revision())
            self.schedule()
        else:
            self._report_stream(stream)

    def _report_stream(self, stream: WatchStream) -> None:
        if self.position is None or not stream.watchers or not stream.all_synced(self.position):
            return
        report = responses.progress(self.identity, self.position, responses.WHOLE_STREAM)
        if stream.has_room(len(report), self.crowded):
            self._answer(stream, report)

    # --- events -------------------------------------------------------------------------------

    def poll(self, now: float = 0.0) -> WatchPoll | None:
        """Return the next poll request, or None without streams. Only one poll may be in flight. The first
        reply only sets the position, because every member's memory begins above revision 0.
        """
        if not self.streams:
            self._forget()
            return None
        subscription, seconds = self.subscription, WATCH_POLL_SECONDS
        if self.position is not None and not subscription.update(now, self.index):
            self.catch_ups.restart(self.position)
        if subscription.bounds is not None and self._progress:  # so that progress reports are current
            seconds = min(seconds, self._progress_seconds)
        return WatchPoll(
            self.position or 0, self.with_previous, WATCH_POLL_BYTES, seconds,
            subscription.gateway, subscription.bounds, subscription.begin_poll(),
            self.compact_revision, self.auth_changes,
        )  # fmt: skip

    def _forget(self) -> None:
        """Reset the hub after its last watcher: the next watcher must not start where the last one ended."""
        self.position = None
        self.auth_changes = 0
        self.with_previous = False
        self.catch_ups.forget()
        self.subscription.reset()

    def polled(self, reply: WatchEvents) -> None:
        """A member's answer to the last poll; it may be another member than before."""
        assert reply.outcome is Outcome.ANSWERED, f"{reply.outcome} is no answer"
        self.compacted(reply.compact_revision)
        if self.subscription.is_poll_obsolete:
            return
        known = self.identity
        if reply.member != known.member or reply.term > known.term:
            self.identity = Identity(known.cluster, reply.member, max(reply.term, known.term))
        if self.position is None:
            self.position = reply.revision
            self.catch_ups.restart(reply.revision)
            return
        assert reply.revision >= self.position, f"member at {reply.revision}, hub at {self.position}"
        if reply.missed:
            self._skip(reply.revision)
        elif reply.revision > self.position:
            self._receive(Piece(self.position + 1, reply.revision, reply, self.identity))
        for waiting in self.subscription.reached(reply.revision):
            if isinstance(waiting, Watcher):
                self._fall_behind(waiting, waiting.position)
            else:
                self._report_stream(waiting)

    def _skip(self, revision: int) -> None:
        """Skip to this revision: the member no longer has the events in memory, so watchers have to catch
        up.
        """
        assert self.position is not None
        first_missed, self.position = self.position + 1, revision
        self.catch_ups.restart(revision)
        for stream in self.streams:
            for watcher in stream.watchers.values():
                if watcher.synced and watcher.position <= revision:
                    self._fall_behind(watcher, max(watcher.position, first_missed))
        self.schedule()

    def _receive(self, piece: Piece) -> None:
        self.position = piece.through
        self.catch_ups.remember(piece)
        for bucket, hits in self.hits_of(piece).items():
            variants: Variants = {}
            for watcher in bucket.watchers:
                if not watcher.synced or watcher.position > piece.through:
                    continue
                if watcher.with_previous and piece.previous is None:
                    # The poll was on its way before this watcher came.
                    self._fall_behind(watcher, max(watcher.position, piece.first))
                    continue
                stopped_at = self.deliver(watcher, piece, hits, variants)
                if stopped_at is not None:
                    watcher.synced = False
                    self.park(watcher, stopped_at)

    def hits_of(self, piece: Piece) -> dict[Bucket, list[int]]:
        """Return, for each bucket, the indexes of the piece's events that are in its range."""
        hits: dict[Bucket, list[int]] = {}
        find = self.index.find
        for place, key in enumerate(piece.keys):
            for bucket in find(key):
                found = hits.get(bucket)
                if found is None:
                    hits[bucket] = [place]
                else:
                    found.append(place)
        return hits

    def deliver(self, watcher: Watcher, piece: Piece, hits: list[int], variants: Variants) -> int | None:
        """Queue the events with the indexes `hits` that are at or above the watcher's position. If they do
        not all fit, returns the revision of the first one that was not queued.
        """
        encoded = piece.variant(hits, watcher, variants)
        if not encoded:
            return None
        stream = watcher.stream
        watcher.quiet = False
        name = responses.id_field(watcher.watch_id)
        for header, tail, first_revision, continued in encoded:
            size = len(header) + len(name) + len(tail)
            if not continued and not stream.has_room(size, self.crowded):
                return first_revision
            self._queue(stream, header + name, tail)
        return None

    @property
    def crowded(self) -> bool:
        return self.buffered_bytes > WATCH_BUFFERED_BYTES_MAX

    def _fall_behind(self, watcher: Watcher, position: int) -> None:
        watcher.synced = False
        watcher.position = position
        self.catch_ups.wait(watcher)
        self.schedule()

    def move_on(self, watcher: Watcher, position: int) -> None:
        """Advance a lagging watcher that has received everything below `position`."""
        assert self.position is not None
        watcher.position = position
        if position > self.position:
            watcher.synced = True
        else:
            self.catch_ups.wait(watcher)

    def park(self, watcher: Watcher, position: int) -> None:
        """Park a watcher whose events from `position` on did not fit into its stream's queue. The queue is
        therefore not empty, so a later `take` will wake the watcher.
        """
        assert watcher.stream.queue, f"watcher {watcher.watch_id} is parked at an empty queue"
        watcher.position = position
        watcher.stream.parked[watcher] = None

    # --- ends ---------------------------------------------------------------------------------

    def cancel_compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Cancel a watcher whose next events have been compacted."""
        self._drop(watcher)
        self._answer(watcher.stream, responses.canceled(self.identity, 0, watcher.watch_id, compact_revision))

    def _drop(self, watcher: Watcher) -> None:
        stream, bucket = watcher.stream, watcher.bucket
        del stream.watchers[watcher.watch_id]
        stream.parked.pop(watcher, None)
        self.catch_ups.remove(watcher)
        self.index.remove(watcher)
        if not bucket.watchers:
            self.subscription.is_stale = True
        if watcher.unchecked:
            self.subscription.forget(watcher)
        watcher.bucket = NO_BUCKET
        self.watcher_count -= 1
        self.range_bytes -= len(bucket.key) + len(bucket.range_end)

    def _answer(self, stream: WatchStream, response: bytes) -> None:
        self._queue(stream, response, b"")

    def _queue(self, stream: WatchStream, head: bytes, tail: bytes) -> None:
        if not stream.queue:
            stream.notify()
        stream.queue.append(head)
        stream.tails.append(tail)
        size = len(head) + len(tail)
        stream.queued_bytes += size
        self.buffered_bytes += size

    # --- time ---------------------------------------------------------------------------------

    def next_wakeup(self) -> float | None:
        """When `tick` should be called; None if nothing depends on time."""
        return self._progress[0][0] if self._progress else None

    def tick(self, now: float) -> None:
        while self._progress and self._progress[0][0] <= now:
            _, _, stream = heapq.heappop(self._progress)
            if stream in self.streams:
                self._report_progress(stream, now)

    def _schedule_progress(self, stream: WatchStream, now: float) -> None:
        wait = self._progress_seconds * (1 + PROGRESS_JITTER * self._rng.random())
        stream.progress_at = now + wait
        self._progress_number += 1
        heapq.heappush(self._progress, (stream.progress_at, self._progress_number, stream))
        self.schedule()

    def _report_progress(self, stream: WatchStream, now: float) -> None:
        """Notify each watcher that wants progress, is synced, and has received nothing since the last
        time."""
        stream.progress_at = None
        wanting = [watcher for watcher in stream.watchers.values() if watcher.progress]
        for watcher in wanting:
            reached = self.position is not None and self.position >= watcher.progress_from
            if watcher.quiet and watcher.synced and reached:
                assert self.position is not None
                report = responses.progress(self.identity, self.position, watcher.watch_id)
                if stream.has_room(len(report), self.crowded):
                    self._answer(stream, report)
            watcher.quiet = True
        if wanting:
            self._schedule_progress(stream, now)
