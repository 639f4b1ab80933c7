# etcray: pure
"""The states of a delivery and of a consumer. `TRANSITIONS` has every change between them.

The store decides who has an item. These states are what one process knows, and they answer two questions:
what is left to do for a message, and what for a lease. Other code reports events and reads states.

Three pairs of parties can conflict:

- **A function and its worker** share one delivery. Either may settle it, and the store lets one win. A worker
  that has given up on the function STOPs it. From then on the function's `with` block does nothing, and any
  end is LOST, so that `is_cancelled` stays true. A block whose own `ack` was refused is TRIED, and fails: a
  plain acknowledgement would finish the item without the writes.
- **A message and the garbage collector.** A finalizer cannot send a request, so a dropped item returns only
  when its lease ends. The consumer is then RETIRED: it claims no more, and its renewals end with its last
  delivery. So it is after a claim without an answer. A LENT message is exempt: its copy may settle it.
- **A `get` and `close`.** Neither waits for the other. A claim is listed before it looks at the state, and
  `close` changes the state before it looks at the list, so one sees the other. If a claim may be on its way,
  `close` fences it in the store, and then releases whatever it finds there. A registration that arrives late
  finds its lease revoked.

Threads and finalizers report events, so there is no lock. A machine records the first occurrence of each
event, which is one atomic step, and derives its state from them. No event has an effect the second time.
"""

from __future__ import annotations

from enum import StrEnum, auto
from typing import Final

from etcray.client.core.leases import OwnedLease
from etcray.client.objects.queue_items import Delivery


class Event(StrEnum):
    TRY = auto()  # An `ack`, `nack` or `release` begins.
    COMMIT = auto()  # The store has accepted it.
    LOSE = auto()  # The store says that the item is no longer this delivery's.
    STOP = auto()  # The worker will refuse the function's result.
    LEND = auto()  # A message was pickled.
    REGISTER = auto()  # The consumer's keys exist.
    RETIRE = auto()  # The lease has ended, or may hold an item that nobody will settle.
    CLOSE = auto()


class State(StrEnum):
    HELD = auto()
    TRIED = auto()
    LENT = auto()
    LENT_AND_TRIED = auto()
    STOPPED = auto()
    SETTLED = auto()
    LOST = auto()

    REGISTERING = auto()
    REFUSED = auto()  # Its registration has failed.
    OPEN = auto()
    LENDING = auto()
    RETIRED = auto()
    RELEASING = auto()  # Closed, and only the store knows which items it has.
    CLOSED = auto()


_ENDS: Final = {Event.COMMIT: State.SETTLED, Event.LOSE: State.LOST, Event.STOP: State.STOPPED}
TRANSITIONS: Final[dict[State, dict[Event, State]]] = {
    State.HELD: {Event.TRY: State.TRIED, Event.LEND: State.LENT, **_ENDS},
    State.TRIED: {Event.LEND: State.LENT_AND_TRIED, **_ENDS},
    State.LENT: {Event.TRY: State.LENT_AND_TRIED, **_ENDS},
    State.LENT_AND_TRIED: _ENDS,
    State.STOPPED: {Event.COMMIT: State.LOST, Event.LOSE: State.LOST},
    State.SETTLED: {Event.STOP: State.LOST},
    State.LOST: {},
    State.REGISTERING: {
        Event.REGISTER: State.OPEN,
        Event.LEND: State.LENDING,
        Event.RETIRE: State.REFUSED,
        Event.CLOSE: State.CLOSED,
    },
    State.REFUSED: {},
    State.OPEN: {Event.LEND: State.LENDING, Event.RETIRE: State.RETIRED, Event.CLOSE: State.CLOSED},
    State.LENDING: {Event.RETIRE: State.RETIRED, Event.CLOSE: State.RELEASING},
    State.RETIRED: {Event.CLOSE: State.RELEASING},
    State.CLOSED: {Event.LEND: State.RELEASING, Event.RETIRE: State.RELEASING},
    State.RELEASING: {},
}
"""An event that a state does not list leaves it as it is."""

FINISHED: Final = State.SETTLED, State.LOST
CANCELLED: Final = State.STOPPED, State.LOST
ATTEMPTED: Final = State.TRIED, State.LENT_AND_TRIED
CLAIMING: Final = State.OPEN, State.LENDING


class _Machine:
    def __init__(self, first: State) -> None:
        self._first = first
        self._events: dict[Event, None] = {}

    @property
    def state(self) -> State:
        state = self._first
        for event in self._events.copy():
            state = TRANSITIONS[state].get(event, state)
        return state


class Holder(_Machine):
    """A consumer's lease. It is renewed while any item that it holds can still be settled."""

    def __init__(self, lease: OwnedLease) -> None:
        super().__init__(State.REGISTERING)
        self.lease, self.name = lease, b"%x" % lease.id
        self._keys: set[bytes] = set()
        """Those of its deliveries, and of its claims that have no answer yet."""

    @property
    def may_hold_items(self) -> bool:
        return bool(self._keys) or self.state in (State.LENDING, State.RETIRED, State.RELEASING)

    def note(self, event: Event) -> None:
        self._events[event] = None
        self._end_if_idle()

    def track(self, *keys: bytes) -> None:
        self._keys.update(keys)

    def forget(self, key: bytes, *, is_settled: bool) -> None:
        if not is_settled:
            self.note(Event.RETIRE)
        self._keys.discard(key)
        self._end_if_idle()

    def _end_if_idle(self) -> None:
        if not self._keys and self.state in (State.RETIRED, State.REFUSED):
            self.lease.is_abandoned = True


class Hold(_Machine):
    """A delivery in this process. A copy has no holder."""

    def __init__(self, delivery: Delivery, holder: Holder | None = None) -> None:
        super().__init__(State.HELD)
        self.delivery, self.holder = delivery, holder
        self.errors: list[BaseException] | None = None
        """A worker collects here why the function's `with` block or `ack` has failed, and settles the item
        itself: only it knows whether a stop or another item was the cause."""

    def note(self, event: Event) -> None:
        self._events[event] = None
        if self.holder is not None and self.state in FINISHED:
            self.holder.forget(self.delivery.key, is_settled=True)

    def __del__(self) -> None:
        if self.holder is not None and (state := self.state) not in FINISHED:
            self.holder.forget(self.delivery.key, is_settled=state in (State.LENT, State.LENT_AND_TRIED))

    def lend(self) -> Delivery:
        self.note(Event.LEND)
        if self.holder is not None:
            self.holder.note(Event.LEND)
        return self.delivery
