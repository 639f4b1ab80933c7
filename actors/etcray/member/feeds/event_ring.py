# etcray: compiled
"""A ring buffer of the newest events, at which gateways wait for more.

The ring holds every event above `floor`, up to and including `revision`. The applier appends an entry's
changes under the state lock, so an event appears only once it is committed and applied. Old events are
dropped one log entry at a time. A gateway whose position is below the floor is told that it missed events,
and reads the tables instead.

Compaction removes nothing here: a live watcher must not lose events to another client's compaction.

A poll may name the keys that it needs. It then sleeps through other events, and its position moves past them.
A compaction or an auth change also ends a poll, because gateways create watchers from what they have cached.

The store keeps the same `Changes` objects for reads of recently replaced values, so they share their memory.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Sequence
from itertools import takewhile
from typing import Final, NamedTuple, final

from mypy_extensions import i64

from etcray.protocol import key_ranges
from etcray.support.waiters import Steps, Wait, Waiter
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.change import Change, Changes
from etcray_storage.protocol import wire
from etcray_storage.protocol.limits import MIB

EVENT_RING_BYTES: Final = 32 * MIB
EVENT_RING_REVISIONS: Final = 50_000
"""The ring's limits. A gateway that is further behind reads the tables."""
POLLED_REVISION_BYTES_MAX: Final = 16 * MIB
"""A larger revision is reported as missed, and read from the tables in pieces, only for its watchers."""
MATCHED_CHANGES_MAX: Final = 4_096
"""The most changes that are matched against a poll's keys under the lock. More wake the poll in any case."""


class Columns(NamedTuple):
    """Events as `api.WatchEvents` and `api.HistoryReply` carry them."""

    revisions: list[int]
    keys: list[bytes]
    events: list[bytes]
    previous: list[bytes]


NO_EVENTS: Final = Columns([], [], [], [])


class RingAnswer(NamedTuple):
    """The result of a poll."""

    revision: int
    """The gateway's new position."""
    compact_revision: int
    missed: bool
    changes: list[Change]


def columns_of(changes: Sequence[Change], with_previous: bool) -> Columns:
    """Encode changes for a gateway."""
    return Columns(
        [change.main for change in changes],
        [change.key for change in changes],
        [
            wire.put_event(change.pair) if change.pair else wire.delete_event(change.key, change.main)
            for change in changes
        ],
        [change.previous for change in changes] if with_previous else [],
    )


@final
class _Poll:
    """A waiting poll. Its parameters are as in `api.WatchPoll`."""

    __slots__ = ("after", "auth_changes", "bounds", "compact_revision", "due_revision", "gateway", "is_watch")

    def __init__(self, after: int, bounds: list[bytes] | None, due_revision: int, gateway: int) -> None:
        self.after = after
        """It rises while the new events are all of other keys."""
        self.bounds = bounds
        self.due_revision = due_revision
        self.gateway = gateway
        self.is_watch = True
        self.compact_revision: int | None = None
        self.auth_changes: int | None = None


class EventRing:
    """One member's newest events. Thread-safe; its lock is the innermost and is held only briefly."""

    def __init__(
        self,
        revision: int,
        compact_revision: int,
        bytes_max: int = EVENT_RING_BYTES,
        revisions_max: int = EVENT_RING_REVISIONS,
    ) -> None:
        self._bytes_max = bytes_max
        self._revisions_max = revisions_max
        self._lock = threading.Lock()
        self._pieces: deque[Changes] = deque()
        """In order; the first begins right above `_floor`, the last ends at `_revision`."""
        self._bytes = 0
        self._floor = revision
        self._revision = revision
        self._compact_revision = compact_revision
        self.auth_changes = 0
        """The state machine's, which the applier sets before `notify`."""
        self._waiting: dict[Waiter[bool], _Poll] = {}
        self._of_gateways: dict[int, Waiter[bool]] = {}
        """The newest waiter of each gateway that has given its ID."""
        self._closed = False

    def append(self, changes: Changes, revision: int, compact_revision: int) -> None:
        """Add one log entry's changes, with the store's revisions after it. Waiters are not woken until
        `notify`."""
        with self._lock:
            self._compact_revision = compact_revision
            if not len(changes):
                return
            first, last = changes.first(), changes.last()
            assert first > self._revision, f"revision {first} behind {self._revision}"
            assert last == revision, f"changes up to {last}, store at {revision}"
            self._pieces.append(changes)
            self._revision = revision
            self._bytes += changes.size
            while self._bytes > self._bytes_max or revision - self._floor > self._revisions_max:
                dropped = self._pieces.popleft()
                self._bytes -= dropped.size
                self._floor = dropped.last()

    def reset(self, revision: int, compact_revision: int) -> None:
        """Empty the ring and continue from the revision of an installed snapshot."""
        with self._lock:
            self._pieces.clear()
            self._bytes = 0
            self._floor = self._revision = revision
            self._compact_revision = compact_revision
        self.notify()

    def close(self) -> None:
        """End all waiting polls."""
        with self._lock:
            self._closed = True
        self.notify()

    def notify(self, only_watches: bool = False) -> None:
        """Wake the polls that now have events. They may continue on this thread."""
        if not self._waiting:
            return
        with self._lock:
            keys: dict[int, list[bytes] | None] = {}
            woken = [
                waiter
                for waiter, poll in self._waiting.items()
                if (poll.is_watch or not only_watches) and self._is_due(poll, keys)
            ]
            for waiter in woken:
                del self._waiting[waiter]
        for waiter in woken:
            waiter.resolve(True)

    @property
    def has_relayed_polls(self) -> bool:
        """Whether a gateway that uses relays waits here. Needs no lock."""
        return len(self._of_gateways) > 0

    def end_poll(self, gateway: int) -> None:
        """Wake this gateway's waiting poll, if it has one: the gateway has sent a newer one."""
        with self._lock:
            waiter = self._of_gateways.pop(gateway, None)
            if waiter is None or self._waiting.pop(waiter, None) is None:
                return
        waiter.resolve(True)

    def end_polls(self) -> None:
        with self._lock:
            woken, self._waiting = self._waiting, {}
        for waiter in woken:
            waiter.resolve(True)

    def _is_due(self, poll: _Poll, keys: dict[int, list[bytes] | None]) -> bool:
        """Whether the poll has to be answered now. `keys` caches the results of `_keys_above`."""
        if self._closed or (poll.due_revision > 0 and self._revision >= max(poll.due_revision, poll.after)):
            return True
        if poll.compact_revision is not None and self._compact_revision > poll.compact_revision:
            return self._revision >= poll.after
        if poll.auth_changes is not None and self.auth_changes > poll.auth_changes:
            return self._revision >= poll.after
        if self._revision <= poll.after:
            return False
        if poll.bounds is None or poll.after < self._floor:
            return True
        if poll.after not in keys:
            keys[poll.after] = self._keys_above(poll.after)
        changed = keys[poll.after]
        if changed is None or key_ranges.holds_any(poll.bounds, changed):
            return True
        poll.after = self._revision
        return False

    def _keys_above(self, after: int) -> list[bytes] | None:
        """The sorted keys that changed after this revision; None if there are too many."""
        keys: list[bytes] = []
        for piece in reversed(self._pieces):
            if piece.last() <= after:
                break
            first = piece.place(after + 1)
            if len(keys) + len(piece) - first > MATCHED_CHANGES_MAX:
                return None
            for place in range(first, len(piece)):
                keys.append(piece.at(place).key)
        keys.sort()
        return keys

    def wait_for(
        self,
        after: int,
        bytes_max: int,
        wait_seconds: float,
        with_previous: bool = True,
        *,
        bounds: list[bytes] | None = None,
        due_revision: int = 0,
        gateway: int = 0,
        compact_revision: int | None = None,
        auth_changes: int | None = None,
    ) -> Steps[RingAnswer | None]:
        """Wait for the events above `after`, and return whole revisions up to about `bytes_max`. The keyword
        parameters are as in `api.WatchPoll`.

        The answer is empty after `wait_seconds`. None means that this member cannot serve the position: it is
        closing, or has not applied up to `after`.
        """
        poll = _Poll(after, bounds, due_revision, gateway)
        poll.compact_revision, poll.auth_changes = compact_revision, auth_changes
        yield from self._wait(poll, wait_seconds)
        return self._answer(poll.after, bytes_max, with_previous, bounds)

    def _answer(
        self, after: int, bytes_max: int, with_previous: bool, bounds: list[bytes] | None
    ) -> RingAnswer | None:
        with self._lock:
            if self._closed or self._revision < after:
                return None
            if after < self._floor:
                return RingAnswer(self._revision, self._compact_revision, True, [])
            pieces = list(takewhile(lambda piece: piece.last() > after, reversed(self._pieces)))
            compact_revision = self._compact_revision
        pieces.reverse()
        changes, through = _cut(pieces, after, bytes_max, with_previous)
        missed = through > after and not changes
        if bounds is not None:
            changes = [change for change in changes if key_ranges.holds(bounds, change.key)]
        return RingAnswer(through, compact_revision, missed, changes)

    def wait_beyond(self, after: int, wait_seconds: float) -> Steps[None]:
        """Return once the revision is above `after`, `wait_seconds` have passed, or the ring is closed."""
        poll = _Poll(after, None, 0, 0)
        poll.is_watch = False
        return self._wait(poll, wait_seconds)

    def _wait(self, poll: _Poll, wait_seconds: float) -> Steps[None]:
        waiter: Waiter[bool] = Waiter()
        with self._lock:
            if wait_seconds <= 0 or self._is_due(poll, {}):
                return
            self._waiting[waiter] = poll
            if poll.gateway:
                self._of_gateways[poll.gateway] = waiter
        yield Wait(waiter, wait_seconds)
        with self._lock:
            self._waiting.pop(waiter, None)
            if self._of_gateways.get(poll.gateway) is waiter:
                del self._of_gateways[poll.gateway]


def _cut(
    pieces: Sequence[Changes], after: i64, bytes_max: i64, with_previous: bool
) -> tuple[list[Change], int]:
    """Return the changes of whole revisions above `after`, and the last revision included. Takes at least one
    revision, and stops once `bytes_max` is reached. If the first revision exceeds
    `POLLED_REVISION_BYTES_MAX`, returns its number without any changes."""
    taken: list[Change] = []
    size: i64 = 0
    main = after
    first: i64 = 0  # where the changes of revision `main` begin
    for piece in pieces:
        for place in range(piece.place(after + 1), len(piece)):
            change = piece.at(place)
            if change.main != main:
                if size >= bytes_max:
                    return taken, main
                main, first = change.main, len(taken)
            taken.append(change)
            size += change.size() - (0 if with_previous else pairs.size(change.previous))
            if size > POLLED_REVISION_BYTES_MAX:
                return taken[:first], main - 1 if first else main
    return taken, main
