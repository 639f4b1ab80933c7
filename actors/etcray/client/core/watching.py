# etcray: pure
"""The state of watches, and their multiplexing on one stream. Pure: bytes in, bytes out, no clock.

A `WatchState` knows which revision its consumer needs next. Whatever happens to the stream, the watch
is created again from there, so the consumer sees every event once and in order:

1. A batch of events moves `next_revision` past its last event, and a progress notification past its revision.
   For a watch "from now", the create response moves it past the revision in its header.
2. When the stream breaks, the hub forgets the ids that the server gave, and the next stream begins with
   a create request per watch.
3. When a consumer is slower than the events, its watch alone is cancelled at the server (paused) and
   created again once half of its queue is taken. Stopping to read the stream would bound the memory as
   well, but one slow consumer would then silence all others, among them the lock that the same thread
   waits for.

Answers to create requests come in the order of the requests, which is how an answer finds its watch. A
watch that was cancelled before its answer came keeps its place in that order.
"""

from __future__ import annotations

import enum
import random
import re
from collections import deque
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass
from typing import Final, TypedDict

from etcray.client.core.identity import LOGINS_MAX, TOKEN_REFUSALS
from etcray.client.core.retry import pause_seconds
from etcray.client.errors import (
    CallError,
    CompactedError,
    EtcrayError,
    InvalidRequestError,
    Reach,
    UnavailableError,
    WatchCancelledError,
    error_for,
)
from etcray.client.results import KeyValue, key_value
from etcray.client.values import Data, key_interval
from etcray_storage import errors as store
from etcray_storage.errors import Code
from etcray_storage.proto import kv_pb2, rpc_pb2
from etcray_storage.protocol.limits import MIB

WATCH_QUEUE_EVENTS_MAX: Final = 8_192
"""The most events that one watch queues for its consumer. Above this, the watch is paused at the server."""

WATCH_QUEUE_BYTES_MAX: Final = 16 * MIB
"""The size limit of a watch's queued events. A single larger batch is accepted if the queue is empty."""


METHOD: Final = "/etcdserverpb.Watch/Watch"
METADATA: Final = (("hasleader", "true"),)
"""Asks the server to end the stream if its member has lost the leader: another member may have one."""

WHOLE_STREAM: Final = -1
"""The watch id of an answer to a progress request, and of a create request that was refused."""

_FINAL_CODES: Final = frozenset(
    {
        Code.INVALID_ARGUMENT,
        Code.NOT_FOUND,
        Code.PERMISSION_DENIED,
        Code.UNAUTHENTICATED,
        Code.UNIMPLEMENTED,
        Code.FAILED_PRECONDITION,
        Code.OUT_OF_RANGE,
    }
)
"""Status codes that a reconnect cannot fix: the new stream would fail in the same way."""

_FORMATTED_STATUS: Final = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)


class WatchOptions(TypedDict, total=False):
    """Keyword arguments of a watch."""

    prefix: bool
    """Every key that starts with `key`; an empty key means all."""
    from_key: bool
    """Every key greater than or equal to `key`; an empty key means all."""
    start_revision: int
    """The first revision whose events are wanted, past or future; 0 means from now on."""
    prev_kv: bool
    """Events include the previous key-value pair."""
    no_put: bool
    """Leave out writes."""
    no_delete: bool
    """Leave out deletions."""
    progress_notify: bool
    """Request periodic progress notifications: batches without events."""


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """A key was written or deleted. The expiry of a lease produces ordinary delete events."""

    is_delete: bool
    kv: KeyValue
    """The pair that was written. For a delete, only `key` and `mod_revision` are set."""
    prev_kv: KeyValue | None
    """The previous key-value pair, if requested, if there was one, and if it was not compacted."""

    @property
    def key(self) -> bytes:
        return self.kv.key

    @property
    def value(self) -> bytes:
        return self.kv.value

    @property
    def revision(self) -> int:
        """The revision that made the event; events of one transaction share it."""
        return self.kv.mod_revision

    @property
    def is_create(self) -> bool:
        """True if the key did not exist before."""
        return not self.is_delete and self.kv.create_revision == self.kv.mod_revision


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """Events in order; a revision is never split across batches. A batch without events is a progress
    notification."""

    events: tuple[WatchEvent, ...]
    revision: int
    """A bookmark: with this batch, all events up to this revision have been handed out. A later watch
    that starts at the next one continues without gap or duplicate."""
    header_revision: int
    """The revision in the server's response header; newer than the events while the watch catches up."""
    size_bytes: int


class Phase(enum.Enum):
    WAITING = "not known to the server, and to be created with the next stream"
    CREATING = "requested, not answered"
    ACTIVE = "the server sends its events"
    PAUSED = "not known to the server until the consumer has caught up"
    ENDED = "cancelled, or failed with `error`"


def _no_listener() -> None:
    pass


class WatchState:
    """One watch: its request, its position, and the batches that its consumer has not taken yet."""

    def __init__(self, key: Data, range_end: Data | None, options: WatchOptions) -> None:
        start, end = key_interval(
            key, range_end, prefix=options.get("prefix", False), from_key=options.get("from_key", False)
        )
        filters = rpc_pb2.WatchCreateRequest.FilterType
        self._request = rpc_pb2.WatchCreateRequest(
            key=start,
            range_end=end,
            progress_notify=options.get("progress_notify", False),
            prev_kv=options.get("prev_kv", False),
            filters=[
                *([filters.NOPUT] if options.get("no_put", False) else []),
                *([filters.NODELETE] if options.get("no_delete", False) else []),
            ],
        )
        self.phase = Phase.WAITING
        self.watch_id: int | None = None
        """The server's ID on the current stream. It is set exactly while the watch is active."""
        self.next_revision = options.get("start_revision", 0)
        """The first revision that the consumer may still lack; 0 until the server said what "now" is."""
        self.was_created = False
        """Whether a server has accepted the watch. From then on, no event is missed."""
        self.is_resumable = True
        """If False, the watch ends with the stream on which it was accepted."""
        self.resume_overlap = 0
        """How many revisions that the consumer already has are requested again, as after a pause."""
        self.was_denied = False
        """Whether the watch was denied once. The first denial is retried with a new token."""
        self.error: EtcrayError | None = None
        self.changed: Callable[[], None] = _no_listener
        """Called when there is a new batch, state or error. The watch's owner sets it."""
        self._newest_event_revision = 0
        self._batches: deque[WatchBatch] = deque()
        self._events_pending = 0
        self._bytes_pending = 0

    def create_message(self) -> bytes:
        self._request.start_revision = self.next_revision - (self.resume_overlap if self.was_created else 0)
        return rpc_pb2.WatchRequest(create_request=self._request).SerializeToString()

    def take(self) -> WatchBatch | None:
        """The oldest batch, or None if there is none. Raises the error that ended the watch once
        everything before it is taken."""
        if self._batches:
            batch = self._batches.popleft()
            self._events_pending -= len(batch.events)
            self._bytes_pending -= batch.size_bytes
            assert self._events_pending >= 0, f"{self._events_pending} events are pending"
            return batch
        if self.error is not None:
            raise copy(self.error)  # the original would form a reference cycle with its traceback
        return None

    @property
    def may_resume(self) -> bool:
        """True for a paused watch whose queue is at most half full."""
        return (
            self.phase is Phase.PAUSED
            and self._events_pending <= WATCH_QUEUE_EVENTS_MAX // 2
            and self._bytes_pending <= WATCH_QUEUE_BYTES_MAX // 2
        )

    def was_accepted(self, watch_id: int, revision: int) -> None:
        """Record that the server created the watch at `revision`."""
        assert self.phase is Phase.CREATING, f"a watch was created while it was {self.phase}"
        self.phase = Phase.ACTIVE
        self.watch_id = watch_id
        self.was_created, self.was_denied = True, False
        if self.next_revision == 0:
            self.next_revision = revision + 1
        self.changed()

    def offer(self, message: rpc_pb2.WatchResponse, size_bytes: int) -> bool:
        """Queue what the server sent. False, and nothing changed, if there is no room for it."""
        revision = message.header.revision
        if message.events:
            # Compare with the events that were seen, and not with `next_revision`: etcd 3.5 may send a
            # progress notification ahead of an event that it covers.
            fresh = [e for e in message.events if e.kv.mod_revision > self._newest_event_revision]
            if not fresh:
                return True
            bookmark = fresh[-1].kv.mod_revision
        else:
            fresh, bookmark = [], revision
            if revision < self.next_revision - 1:
                return True  # of the time before the watch begins
        if not self._has_room(len(fresh), size_bytes):
            return False
        if fresh:
            self._newest_event_revision = bookmark
        self.next_revision = max(self.next_revision, bookmark + 1)
        self._queue(WatchBatch(tuple(_event(event) for event in fresh), bookmark, revision, size_bytes))
        return True

    def end(self, error: EtcrayError) -> None:
        """End the watch. The first error is kept."""
        self.phase = Phase.ENDED
        self.watch_id = None
        if self.error is None:
            self.error = error
        self.changed()

    def discard(self) -> None:
        """Forget what the consumer has not taken."""
        self._batches.clear()
        self._events_pending = self._bytes_pending = 0

    def _has_room(self, events: int, size_bytes: int) -> bool:
        """An empty queue takes a batch of any size."""
        return not self._batches or (
            self._events_pending + max(events, 1) <= WATCH_QUEUE_EVENTS_MAX
            and self._bytes_pending + size_bytes <= WATCH_QUEUE_BYTES_MAX
        )

    def _queue(self, batch: WatchBatch) -> None:
        if not batch.events and self._batches and not self._batches[-1].events:
            # A progress notification replaces one that directly precedes it.
            self._bytes_pending -= self._batches.pop().size_bytes
        self._batches.append(batch)
        self._events_pending += len(batch.events)
        self._bytes_pending += batch.size_bytes
        self.changed()


class ClientWatches:
    """All watches of one client. Its methods return the messages to send on the current stream."""

    def __init__(self, jitter: random.Random, *, has_user: bool = False) -> None:
        self._has_user = has_user
        self._logins = 0
        """Consecutive logins after which no watch was accepted."""
        self._watches: set[WatchState] = set()
        self._by_id: dict[int, WatchState] = {}
        self._unanswered: deque[WatchState] = deque()
        """The watches whose create requests are unanswered on the current stream, oldest first."""
        self._is_connected = False
        self._failures = 0
        self._jitter = jitter
        self.last_failure = (Code.DEADLINE_EXCEEDED, "timed out waiting for a response")
        """Why the last stream ended; reported if a watch does not start in time."""

    @property
    def is_idle(self) -> bool:
        """Whether no watch is left, so that the stream can be closed."""
        return not self._watches

    def add(self, watch: WatchState) -> list[bytes]:
        self._watches.add(watch)
        return self._create(watch) if self._is_connected else []

    def cancel(self, watch: WatchState) -> list[bytes]:
        """Cancel a watch, and discard its queued batches."""
        self._watches.discard(watch)
        watch_id = watch.watch_id
        watch.discard()
        watch.end(WatchCancelledError(Code.CANCELED, "the watch was cancelled"))
        return [] if watch_id is None else self._cancel_id(watch_id)

    def was_taken_from(self, watch: WatchState) -> list[bytes]:
        """Resume the watch if it is paused and its queue has room again. Call this after each `take`."""
        if not watch.may_resume:
            return []
        watch.phase = Phase.WAITING
        return self._create(watch) if self._is_connected else []

    def request_progress(self) -> list[bytes]:
        if not self._is_connected:
            return []
        request = rpc_pb2.WatchProgressRequest()
        return [rpc_pb2.WatchRequest(progress_request=request).SerializeToString()]

    def connected(self) -> list[bytes]:
        """Call this when a new stream is open."""
        assert not self._is_connected, "a second stream was opened"
        self._is_connected = True
        waiting = [watch for watch in self._watches if watch.phase is Phase.WAITING]
        return [message for watch in waiting for message in self._create(watch)]

    def disconnected(self, code: Code, message: str, endpoints: int) -> float:
        """Call this when the stream has ended. Returns the seconds to wait before reconnecting. Ends all
        watches if reconnecting cannot help."""
        self.dropped()
        self.last_failure = (code, message)
        if self._needs_token(message):
            self._logins += 1
        elif code in _FINAL_CODES:
            self.fail(_refusal(code, message))
            return 0.0
        self._failures += 1
        return pause_seconds(self._failures, endpoints, self._jitter)

    def dropped(self) -> None:
        """Forget the stream, after it was closed as idle or has failed."""
        self._is_connected = False
        self._by_id.clear()
        self._unanswered.clear()
        for watch in [*self._watches]:
            watch.watch_id = None
            if watch.was_created and not watch.is_resumable:
                self._watches.discard(watch)
                watch.end(UnavailableError(Code.UNAVAILABLE, "the watch stream has ended"))
            elif watch.phase is not Phase.PAUSED:
                watch.phase = Phase.WAITING

    def fail(self, error: EtcrayError) -> None:
        """End all watches."""
        while self._watches:
            self._watches.pop().end(error)

    def received(self, data: bytes) -> list[bytes]:
        """Process one response. Raises `CallError` if the stream's token was rejected; the next stream then
        recreates all watches with a new one."""
        self._failures = 0
        message = rpc_pb2.WatchResponse.FromString(data)
        if message.created:
            return self._on_created(message)
        if message.watch_id == WHOLE_STREAM:
            return [sent for watch in [*self._by_id.values()] for sent in self._offer(watch, message, 0)]
        watch = self._by_id.get(message.watch_id)
        if watch is None:
            return []  # it was in flight when the watch was cancelled
        if message.canceled:
            self._check_token(watch, message)
            del self._by_id[message.watch_id]
            self._end(watch, message)
            return []
        return self._offer(watch, message, len(data))

    def _needs_token(self, message: str) -> bool:
        return self._has_user and message in TOKEN_REFUSALS and self._logins < LOGINS_MAX

    def _check_token(self, watch: WatchState, message: rpc_pb2.WatchResponse) -> None:
        """Raises `CallError` if the watch was cancelled for its stream's token."""
        refusal = _FORMATTED_STATUS.fullmatch(message.cancel_reason)
        reason = refusal[2] if refusal is not None else ""
        if self._has_user and reason == store.PERMISSION_DENIED.message and not watch.was_denied:
            watch.was_denied = True
            reason = store.INVALID_AUTH_TOKEN.message  # older etcd reports a bad token as a denial
        if self._needs_token(reason):
            raise CallError(store.INVALID_AUTH_TOKEN.code, reason, Reach.ANSWERED)

    def _on_created(self, message: rpc_pb2.WatchResponse) -> list[bytes]:
        if not self._unanswered:
            return []  # to a request that was never made
        watch = self._unanswered.popleft()
        if message.canceled:
            if watch.phase is Phase.CREATING:
                self._check_token(watch, message)
                self._end(watch, message)
            return []
        if watch.phase is not Phase.CREATING:
            assert watch.phase is Phase.ENDED, f"an answer came for a watch that is {watch.phase}"
            return [_cancel_message(message.watch_id)]
        self._by_id[message.watch_id] = watch
        self._logins = 0
        watch.was_accepted(message.watch_id, message.header.revision)
        return []

    def _offer(self, watch: WatchState, message: rpc_pb2.WatchResponse, size_bytes: int) -> list[bytes]:
        if watch.offer(message, size_bytes):
            return []
        assert watch.watch_id is not None, "events came for a watch that has no id"
        sent = self._cancel_id(watch.watch_id)
        watch.watch_id = None
        watch.phase = Phase.PAUSED
        return sent

    def _create(self, watch: WatchState) -> list[bytes]:
        assert watch.phase is Phase.WAITING, f"a watch is created while it is {watch.phase}"
        watch.phase = Phase.CREATING
        self._unanswered.append(watch)
        return [watch.create_message()]

    def _cancel_id(self, watch_id: int) -> list[bytes]:
        del self._by_id[watch_id]
        return [_cancel_message(watch_id)]

    def _end(self, watch: WatchState, message: rpc_pb2.WatchResponse) -> None:
        self._watches.discard(watch)
        watch.end(_error_of(message, watch))


def _cancel_message(watch_id: int) -> bytes:
    request = rpc_pb2.WatchCancelRequest(watch_id=watch_id)
    return rpc_pb2.WatchRequest(cancel_request=request).SerializeToString()


def _refusal(code: Code, message: str) -> EtcrayError:
    return error_for(CallError(code, message, Reach.ANSWERED), writes=False)


def _error_of(message: rpc_pb2.WatchResponse, watch: WatchState) -> EtcrayError:
    """Why the server cancelled a watch, or did not begin it."""
    if message.compact_revision:
        return CompactedError(
            store.COMPACTED.code, store.COMPACTED.message, compact_revision=message.compact_revision
        )
    reason = message.cancel_reason
    formatted = _FORMATTED_STATUS.fullmatch(reason)
    if formatted is not None:
        return _refusal(_code_named(formatted[1]), formatted[2])
    if message.created and watch.next_revision < 0:
        return CompactedError(store.COMPACTED.code, store.COMPACTED.message)
    if message.created:
        return InvalidRequestError(Code.INVALID_ARGUMENT, reason)
    return EtcrayError(Code.CANCELED, reason or "the server cancelled the watch and gave no reason")


def _code_named(name: str) -> Code:
    """Parse Go's name of a status code, such as `PermissionDenied`."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).upper()
    return Code[words] if words in Code.__members__ else Code.UNKNOWN


def _event(message: kv_pb2.Event) -> WatchEvent:
    return WatchEvent(
        message.type == kv_pb2.Event.EventType.DELETE,
        key_value(message.kv),
        key_value(message.prev_kv) if message.HasField("prev_kv") else None,
    )
