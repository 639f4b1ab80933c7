# etcray: pure
"""Waiting for the results of items.

Each waiter watches its own record, on the watch stream that its client has anyway. So a process gets no
results but its own. The watch starts after a look at the item, or after a put of this process.

Some ends write nothing to that key:

- A consumer dies, and no other is left to take back its items.
- An item without an id becomes a dead letter, shares its record, or is deleted with its queue. Release 0.3
  acknowledges it without any record, unless it has a result.

One `Monitor` looks out for these, for all of a client's waiters. Each such end deletes a key, so the monitor
reads only after a delete, and at a limited rate. It tells a waiter no more than to look again.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from etcray.client.core import steps
from etcray.client.core.requests import Range
from etcray.client.core.steps import TXN_OPS_MAX, WAIT_SECONDS_MAX, Alarm, Context, Pause, Steps, Wait
from etcray.client.errors import AccessDeniedError, EtcrayError, ExhaustedError, WatchCancelledError
from etcray.client.objects import queue_calls, queue_status
from etcray.client.objects.queue_items import Layout, escaped, has_id
from etcray.client.objects.queue_status import LOOK_ITEMS_MAX, Found, Look
from etcray.client.values import prefix_end

FRESH_PUT_SECONDS: Final = 0.1
"""For so long a put stands in for a look. Later, the item may have been discarded, and its id reused."""
WATCH_SECONDS_MAX: Final = 3_600.0
TURN_SECONDS: Final = 0.5
"""The monitor pauses in such turns, and does nothing for a wait that is shorter than one."""
CHECKS_PER_SECOND_MAX: Final = 500
"""The rate at which the monitor checks that items without ids are still in their places."""


@dataclass(slots=True, eq=False)
class Waiter:
    """One call of `result`."""

    id: str
    began_at: float
    deadline: float
    name: bytes = b""
    key: bytes = b""
    """Where the item was last seen, or is likely to be."""
    revision: int = 0
    """When that was."""
    alarm: Alarm = field(default_factory=Alarm)

    def next_look(self, context: Context) -> Look:
        """A look must be exact if its answer may end the wait in another way than by the record."""
        is_brief = not self.alarm.has_rung and context.clock() < self.deadline
        self.alarm = Alarm()
        return Look(self.id, is_brief)

    def is_answered(self, context: Context, layout: Layout, look: Look, found: Found) -> bool:
        return not _is_unfinished(layout, found) or (not look.is_brief and context.clock() >= self.deadline)


def _is_unfinished(layout: Layout, found: Found) -> bool:
    if found.pair is not None:
        return not found.pair.key.startswith(layout.dead)
    return found.stored is not None and not found.state


def after_own_put(context: Context, layout: Layout, waiter: Waiter) -> Found | None:
    """The item as this process has just put it, if it has."""
    put = context.receipts.fresh_puts.pop(layout.records + escaped(waiter.id), None)
    if put is None:
        return None
    name, revision, put_at = put
    return Found(revision, name) if context.clock() < put_at + FRESH_PUT_SECONDS else None


def watch(context: Context, layout: Layout, waiter: Waiter, last: Found) -> Steps[Found | None]:
    """Returns the item if its record says that it has ended. Otherwise the waiter has to look again."""
    if (seconds := min(waiter.deadline - context.clock(), WATCH_SECONDS_MAX)) <= 0:
        return None
    events = yield Wait(layout.records + escaped(waiter.id), None, last.revision, seconds, alarm=waiter.alarm)
    puts = (queue_status.from_record(event.kv, event.revision) for event in events if not event.is_delete)
    found = next((one for one in puts if one.has_ended), None)
    if found is None or last.stored is not None or last.pair is not None:
        return found
    # After an own put, the events may be older than the call. The id may be another item's by now.
    return found if found.state == "done" and found.revision == events[-1].revision else None


class Monitor:
    """Threads need no lock: callers add and remove waiters, and `run` works on copies of the set."""

    def __init__(self, layout: Layout) -> None:
        self.waiters: set[Waiter] = set()
        self._layout = layout
        self._alarm = Alarm()

    def add(self, waiter: Waiter, found: Found) -> None:
        """Call this after each look that finds the item unfinished, and then have `run` running."""
        waiter.name, waiter.revision = found.name, found.revision
        waiter.key = self._layout.ready + found.name if found.pair is None else found.pair.key
        self.waiters.add(waiter)
        if not has_id(found.name):  # it may have ended before the revision from which the monitor watches
            self._alarm.ring()

    def remove(self, waiter: Waiter) -> None:
        self.waiters.discard(waiter)
        if not self.waiters:
            self._alarm.ring()

    def run(self, context: Context) -> Steps[None]:
        """Returns when there are no waiters."""
        pause, check_all_at = TURN_SECONDS, context.clock() + WAIT_SECONDS_MAX
        while True:
            until = context.clock() + pause
            while self.waiters and (left := until - context.clock()) > 0:
                yield Pause(min(left, TURN_SECONDS))
            self._alarm = alarm = Alarm()
            if not (waiters := self.waiters.copy()):
                return
            now, pause = context.clock(), TURN_SECONDS
            if all(now - one.began_at < TURN_SECONDS for one in waiters):
                continue
            without_id = [one for one in waiters if not has_id(one.name)]
            pause += len(without_id) / CHECKS_PER_SECOND_MAX
            checked = without_id
            if now >= check_all_at:  # for a lost event, or a key that another program has changed
                checked, check_all_at = [*waiters], now + WAIT_SECONDS_MAX
            try:
                yield from self._round(context, checked, bool(without_id), check_all_at, alarm)
            except WatchCancelledError:  # the client was closed, which has ended the waiters' watches too
                continue
            except EtcrayError:  # each waiter's own look reports it, if it lasts
                for waiter in self.waiters.copy():
                    waiter.alarm.ring()
                pause += len(waiters) / CHECKS_PER_SECOND_MAX

    def _round(
        self, context: Context, checked: Sequence[Waiter], watches_items: bool, until: float, alarm: Alarm
    ) -> Steps[None]:
        """Check, and wait until there is a reason to check again."""
        layout = self._layout
        owners, consumers = yield from steps.read(
            context, *(Range(p, prefix=True, count_only=True) for p in (layout.owners, layout.consumers))
        )
        if owners.count > consumers.count:
            with suppress(AccessDeniedError, ExhaustedError):
                yield from queue_calls.recover(context, layout)
        yield from self._check(context, checked)
        first, last = (layout.active, layout.scheduled) if watches_items else (layout.consumers,) * 2
        seconds = max(0.0, until - context.clock())
        yield Wait(first, prefix_end(last), owners.revision, seconds, alarm=alarm, deletes_only=True)

    def _check(self, context: Context, waiters: Sequence[Waiter]) -> Steps[None]:
        """An item whose key still exists is unfinished. Only the others are looked for."""
        moved = []
        for some in steps.batches(waiters, lambda _: 0, items_max=TXN_OPS_MAX):
            answers = yield from steps.read(context, *(Range(one.key, count_only=True) for one in some))
            for waiter, answer in zip(some, answers, strict=True):
                if answer.count:
                    waiter.revision = answer.revision
                else:
                    moved.append(waiter)
        still_waiting = (one for one in moved if one in self.waiters)
        for some in steps.batches(still_waiting, lambda _: 0, items_max=LOOK_ITEMS_MAX):
            looks, since = [Look(one.id) for one in some], min(one.revision for one in some)
            all_found = yield from queue_status.look_all(context, self._layout, looks, since)
            for waiter, found in zip(some, all_found, strict=True):
                if found.pair is not None and _is_unfinished(self._layout, found):
                    waiter.key, waiter.revision = found.pair.key, found.revision
                else:
                    waiter.alarm.ring()
