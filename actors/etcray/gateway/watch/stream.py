# etcray: pure, compiled
"""One client's watch stream: its watchers, and the responses that it has not read yet."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, final

from mypy_extensions import mypyc_attr

from etcray_storage.errors import EtcdError
from etcray_storage.protocol.limits import WATCH_STREAM_BYTES_MAX, WATCH_STREAM_RESPONSES_MAX

UNBOUNDED: Final = b"\0"
"""This range end selects every key from the start key on."""


@mypyc_attr(acyclic=True)
@final
class Bucket:
    """The watchers of one range."""

    __slots__ = ("key", "range_end", "watchers")

    def __init__(self, key: bytes, range_end: bytes) -> None:
        self.key = key
        self.range_end = range_end
        """The range end is empty for a single key."""
        self.watchers: list[Watcher] = []
        """The list is unordered: each watcher knows its index, and the last one fills the gap of a removed
        one."""

    def holds(self, key: bytes) -> bool:
        if not self.range_end:
            return key == self.key
        return key >= self.key and (self.range_end == UNBOUNDED or key < self.range_end)


NO_BUCKET: Final = Bucket(b"", b"")
"""The bucket of a watcher that has not been added to the index yet, or has been removed from it."""


@mypyc_attr(acyclic=True)
@final
class Watcher:
    """One watch. It has slots and is small, because a gateway may have 100,000 idle ones. When compiled,
    neither it nor its bucket is tracked by the garbage collector: the hub breaks the reference cycles by
    removing it from its stream and its bucket.
    """

    __slots__ = (
        "bucket",
        "fragment",
        "no_delete",
        "no_put",
        "place",
        "position",
        "progress",
        "progress_from",
        "quiet",
        "stream",
        "synced",
        "unchecked",
        "watch_id",
        "with_previous",
    )

    def __init__(self, stream: WatchStream, watch_id: int, position: int) -> None:
        self.stream = stream
        self.watch_id = watch_id
        self.bucket = NO_BUCKET
        self.place = -1
        """The watcher's index in its bucket's list."""
        self.position = position
        """No event below this revision may be delivered any more. It is not updated while the watcher is
        synced: it stays the position at which the watcher became synced, or its start revision.
        """
        self.progress_from = position
        """Progress is not reported while the store has not reached this revision."""
        self.synced = True
        """Whether the watcher gets live events. Never true while an event at or above its position, and at or
        below the hub's, is not in its stream's queue.
        """
        self.unchecked = False
        """The watcher starts before the hub's memory or below a known compaction, and no member has confirmed
        yet that its start is not compacted. It is not served from memory meanwhile."""
        self.with_previous = False
        self.no_put = False
        self.no_delete = False
        self.fragment = False
        self.progress = False
        self.quiet = False
        """Whether nothing was sent to the watcher since its stream's last progress check."""


class WatchStream:
    """The watchers and the response queue of one stream. The queue is bounded. Only control responses may
    exceed the bound, and the stream's requests are then not read until the queue is below it again. `notify`
    is called when the queue becomes non-empty, and when the stream ends.
    """

    __slots__ = (
        "error",
        "next_id",
        "notify",
        "parked",
        "progress_at",
        "queue",
        "queued_bytes",
        "tails",
        "watchers",
    )

    def __init__(self, notify: Callable[[], None]) -> None:
        self.notify = notify
        self.watchers: dict[int, Watcher] = {}
        self.next_id = 0
        self.queue: list[bytes] = []
        """The head of each queued response."""
        self.tails: list[bytes] = []
        """The rest of each queued response, which many watchers share."""
        self.queued_bytes = 0
        self.parked: dict[Watcher, None] = {}
        """The watchers that wait for the client to read, because the stream's buffer is full."""
        self.progress_at: float | None = None
        """When progress is to be reported next; None if no watcher wants it."""
        self.error: EtcdError | None = None
        """Set once the stream is over."""

    def has_room(self, size: int, crowded: bool) -> bool:
        """Whether a response of this size may wait here; `crowded` if the gateway is short of memory."""
        if not self.queue:
            return True
        if crowded or len(self.queue) >= WATCH_STREAM_RESPONSES_MAX:
            return False
        return self.queued_bytes + size <= WATCH_STREAM_BYTES_MAX

    @property
    def read_enough(self) -> bool:
        """Whether the client has drained the queue to half its limits, so that parked watchers may resume."""
        return (
            len(self.queue) <= WATCH_STREAM_RESPONSES_MAX // 2
            and self.queued_bytes <= WATCH_STREAM_BYTES_MAX // 2
        )

    def pick_id(self) -> int:
        """The next id that the server chooses: 0, 1, 2 ..., without those that the client took."""
        while self.next_id in self.watchers:
            self.next_id += 1
        picked = self.next_id
        self.next_id += 1
        return picked

    def all_synced(self, revision: int) -> bool:
        """Whether every watcher has been sent everything up to this revision, and the revision has reached
        each watcher's `progress_from`. Also true of a stream without watchers.
        """
        return all(w.synced and revision >= w.progress_from for w in self.watchers.values())
