# etcray: pure
"""Idle consumers take turns, so that one of them claims a new item and the others send nothing.

A waiting consumer claims at once, until it loses a race while it holds no item. It then *stands by* until it
wins a claim. It watches who is registered and who holds items, and leaves new work to the consumers ahead of
it: the one that claimed last, and those with smaller names, unless they hold an item. If the work is still
there at its turn, it acts. Each turn admits twice as many consumers as the one before, so those that are
dead, paused or not asking delay an item by at most `DELAY_SECONDS_MAX`.

Nothing of this is stored, and a claim is checked as any other. So a wrong view costs a request or a turn, and
consumers that take no turns can share the queue.

A put does not hand its item to a consumer, although that would save the claim. Only a claim proves that its
consumer was running after the put. Without one, a paused consumer would keep the item for as long as its
lease lasts, and nobody could tell a consumer that died before the item from one that the item has killed.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, NamedTuple

from etcray.client.core.steps import Context
from etcray.client.core.watching import WatchEvent
from etcray.client.objects.queue_items import SECOND_NS, Layout, count_in, name_in, time_in
from etcray.client.results import KeyValue

TURN_SECONDS_MIN: Final = 0.05
READS_PER_TURN: Final = 4
"""A turn has to outlast a claim. So in a slow or distant store, it lasts as long as this many reads."""
DELAY_SECONDS_MAX: Final = 0.25
VIEW_KEYS_MAX: Final = 1_000
"""A view begins with at most so many keys of each kind, and ends when it has more work than that."""


class Winner(NamedTuple):
    """The consumer that claimed last."""

    name: bytes
    """Empty if it is unknown."""
    revision: int


class View:
    """What a consumer that stands by knows of its queue, during one wait."""

    def __init__(
        self,
        context: Context,
        layout: Layout,
        winner: Winner,
        pairs: Iterable[KeyValue],
        asked_at: float,
        until: float,
    ) -> None:
        """`pairs` have just been read: the keys of consumers, and of active and delayed items."""
        self._turn_seconds = max(TURN_SECONDS_MIN, READS_PER_TURN * (context.clock() - asked_at))
        self._context, self._layout, self._until = context, layout, until
        self.winner = winner
        self._consumers: set[bytes] = set()
        self._held: dict[bytes, set[bytes]] = {}
        """The active keys of each consumer that has any."""
        self._work: dict[bytes, float] = {}
        """When each needs a consumer: ready and delayed items, and the owner keys of dead consumers."""
        self._ready: dict[bytes, KeyValue] = {}
        for pair in pairs:
            self._note_put(pair)

    @property
    def ready(self) -> list[KeyValue]:
        return [self._ready[key] for key in sorted(self._ready)]

    def note(self, event: WatchEvent) -> bool:
        """Returns whether the wait must end at once."""
        if event.is_delete:
            self._note_delete(event.key)
        else:
            self._note_put(event.kv)
        return len(self._work) > VIEW_KEYS_MAX

    def _holder_of(self, key: bytes) -> bytes:
        return key[len(self._layout.active) :].partition(b"/")[0]

    def _note_put(self, pair: KeyValue) -> None:
        layout, context, key = self._layout, self._context, pair.key
        if key.startswith(layout.ready):
            self._ready[key], self._work[key] = pair, context.clock()
        elif key.startswith(layout.active):
            holder = self._holder_of(key)
            self._held.setdefault(holder, set()).add(key)
            if pair.create_revision > self.winner.revision:
                self.winner = Winner(holder, pair.create_revision)
        elif key.startswith(layout.consumers):
            self._consumers.add(name_in(key))
        elif key.startswith(layout.scheduled):
            due = context.clock() + max(0, time_in(key, layout.scheduled) - context.wall_ns()) / SECOND_NS
            if due < self._until:
                self._work[key] = due

    def _note_delete(self, key: bytes) -> None:
        layout = self._layout
        self._work.pop(key, None)
        self._ready.pop(key, None)
        if key.startswith(layout.active):
            holder = self._holder_of(key)
            self._held.get(holder, set()).discard(key)
            if not self._held.get(holder):
                self._held.pop(holder, None)
        elif key.startswith(layout.consumers):
            self._consumers.discard(name_in(key))
            if name_in(key) in self._held:
                self._work[layout.owners + name_in(key)] = self._context.clock()

    def seconds_to_turn(self, own: bytes) -> float:
        """How long the consumer with this name leaves the work to others. Each ready item beyond the first
        needs one more consumer."""
        if not self._work:
            return math.inf
        idle = self._consumers - self._held.keys() - {own}
        ahead = sum(name < own or name == self.winner.name for name in idle)
        if idle and not self.winner.name:
            ahead += 1
        further = max(0, sum(map(count_in, self._ready)) - 1)
        delay = min(max(0, ahead - further).bit_length() * self._turn_seconds, DELAY_SECONDS_MAX)
        return min(self._work.values()) + delay - self._context.clock()
