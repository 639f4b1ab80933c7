"""The latest messages and events of a simulated cluster, and their rows for a results file."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from etcray.raft.events import Cause, EventKind, RaftEvent
from etcray.raft.messages import Message
from etcray.raft.state import State
from etcray_bench.results.messages import traced
from etcray_bench.results.records import Event, MemberEvent, TracedMessage
from etcray_storage.protocol.types import NOBODY, MemberId

MESSAGES_MAX: Final = 20_000
EVENTS_MAX: Final = 200_000


def name_of(member: MemberId) -> str:
    """The name that a real cluster would give it."""
    return "" if member == NOBODY else f"member{member}"


@dataclass(slots=True)
class Flight:
    """A message that has left its sender."""

    message: Message
    sent: float
    received: float | None = None


class Recording:
    """Times are those of the simulation. Rows count from `origin`."""

    def __init__(self) -> None:
        self.origin = 0.0
        self.flights: deque[Flight] = deque(maxlen=MESSAGES_MAX)
        self.raft_events: deque[tuple[float, MemberId, RaftEvent]] = deque(maxlen=EVENTS_MAX)
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)

    def begin(self, now: float, states: Iterable[State]) -> None:
        """Forget the events so far, and begin with each member's role."""
        self.origin = now
        self.raft_events.clear()
        self._events.clear()
        for state in states:
            self.note_role(now, state, "")

    def note_role(self, now: float, state: State, why: str) -> None:
        event = RaftEvent(
            EventKind.ROLE, state.term, state.role, state.leader, state.log.last_index, Cause(why)
        )
        self.raft_events.append((now, state.member, event))

    def note(self, now: float, name: str, detail: str, *members: MemberId) -> None:
        """Record a fault, its end or an election."""
        self._events.append(
            Event(at_seconds=now, name=name, detail=detail, members=tuple(map(name_of, members)))
        )

    def sent(self, message: Message, now: float) -> Flight:
        self.flights.append(flight := Flight(message, now))
        return flight

    def events(self) -> tuple[Event, ...]:
        return tuple(replace(event, at_seconds=event.at_seconds - self.origin) for event in self._events)

    def member_events(self) -> tuple[MemberEvent, ...]:
        return tuple(
            MemberEvent(
                at_seconds=at - self.origin,
                member=name_of(member),
                event=event.kind.value,
                term=event.term,
                role=event.role.value,
                peer=name_of(event.peer),
                index=event.index,
                reason=event.reason.described(name_of),
            )
            for at, member, event in self.raft_events
        )

    def messages(self, flights: Iterable[Flight]) -> tuple[TracedMessage, ...]:
        return tuple(
            traced(
                one.message,
                sender=name_of(one.message.sender),
                receiver=name_of(one.message.recipient),
                sent=one.sent - self.origin,
                received=None if one.received is None else one.received - self.origin,
            )
            for one in flights
        )
