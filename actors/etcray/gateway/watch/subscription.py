# etcray: pure
"""The keys for which a gateway polls its relay, and the clients that wait for a current position.

A gateway that uses relays asks only for the events of its watched keys, so a write to other keys causes no
call. That has two consequences.

The poll in flight lacks the events of a new watcher with other keys. The hub then drops that poll, and asks
for all keys until the set is computed again. So constant churn of watchers causes at most two more polls a
second.

The hub's position lags while only other keys change. Whoever needs a current position waits for a poll that
is sent after its request, and that the member answers without waiting for an event.
"""

from __future__ import annotations

from math import inf
from typing import Final

from etcray.gateway.watch.index import WatchIndex
from etcray.gateway.watch.stream import Watcher, WatchStream
from etcray.protocol import key_ranges
from etcray_storage.protocol.limits import KIB

RANGES_MAX: Final = 256
"""The most ranges in a poll. Above this, they are replaced by one range that encloses them."""
BOUNDS_BYTES_MAX: Final = 32 * KIB
"""If the bounds are larger, the gateway polls for all keys."""
UPDATE_SECONDS: Final = 1.0
UPDATE_SECONDS_PER_RANGE: Final = 0.0001
"""The set of ranges is recomputed at most once in UPDATE_SECONDS plus this much for each range."""

Waiting = WatchStream | Watcher
"""A stream that has asked for its progress, or a watcher whose start revision may have been compacted."""


class Subscription:
    """The parameters of a hub's polls. Without relays it stays at all keys."""

    def __init__(self) -> None:
        self.gateway = 0
        """This gateway's ID in its polls; 0 while it uses no relays."""
        self.bounds: list[bytes] | None = None
        """The keys of the last poll, as in `key_ranges`. None: all keys."""
        self.is_stale = False
        """Watchers came or went since `bounds` was computed."""
        self.is_poll_obsolete = False
        """The poll in flight has to be replaced, and its reply ignored."""
        self._update_at = -inf
        self._unasked: dict[Waiting, int] = {}
        self._asked: dict[Waiting, int] = {}
        """Both map a waiter to the revision that it waits for. A waiter moves from `_unasked` to `_asked`
        when the next poll is sent."""

    def add(self, key: bytes, range_end: bytes) -> bool:
        """Include a new watcher's range. Returns False if the polls so far lacked its events."""
        if self.bounds is not None and key_ranges.covers(self.bounds, key_ranges.span_of(key, range_end)):
            return True
        self.is_stale = True
        if self.bounds is None:
            return True
        self.bounds, self.is_poll_obsolete = None, True
        return False

    def update(self, now: float, index: WatchIndex) -> bool:
        """Compute the keys of the next poll, if that is due. Returns False if it may have keys that the polls
        so far lacked."""
        before = self.bounds
        if not self.gateway:
            self.bounds, self.is_stale = None, True
        elif self.is_stale and now >= self._update_at:
            spans = [key_ranges.span_of(bucket.key, bucket.range_end) for bucket in index.buckets()]
            bounds = key_ranges.union(spans) if len(spans) <= RANGES_MAX else key_ranges.enclosing(spans)
            self.bounds = bounds if sum(map(len, bounds)) <= BOUNDS_BYTES_MAX else None
            self.is_stale = False
            self._update_at = now + UPDATE_SECONDS + UPDATE_SECONDS_PER_RANGE * len(spans)
        return before is None or before == self.bounds

    def wait(self, waiting: Waiting, revision: int) -> None:
        """Have `reached` return `waiting` once a later poll has brought the position to this revision."""
        self._unasked[waiting] = max(1, revision)
        if not self._asked:  # otherwise the poll in flight returns soon, and must not be starved
            self.is_poll_obsolete = True

    def forget(self, waiting: Waiting) -> None:
        self._unasked.pop(waiting, None)
        self._asked.pop(waiting, None)

    def begin_poll(self) -> int:
        """Record that a poll is sent now. Returns its `due_revision`."""
        self.is_poll_obsolete = False
        self._asked.update(self._unasked)
        self._unasked.clear()
        return min(self._asked.values(), default=0)

    def reached(self, position: int) -> list[Waiting]:
        """Remove and return the waiters that were included in a poll, and whose revision is at most
        `position`."""
        done = [waiting for waiting, revision in self._asked.items() if revision <= position]
        for waiting in done:
            del self._asked[waiting]
        return done

    def reset(self) -> None:
        """Subscribe to all keys again, after the last watcher has left."""
        self.bounds, self.is_stale = None, True
