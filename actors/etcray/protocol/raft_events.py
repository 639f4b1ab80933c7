"""Raft's events as lines of the event log, and as rows. A member replies to RAFT_EVENTS with its lines.

    2026-12-20T10:15:01.123Z member2 leaderless term=7 before=member1 reason="the leader's process ended" ...
    2026-12-20T10:15:01.139Z member3 vote term=8 peer=member2 role=follower index=52 number=9
    2026-12-20T10:15:01.140Z member2 leads term=8 reason="elected with 2 of 3 votes" ...

A line has the name of its event's kind, except that a change of leader is `leads`, `follows` or `leaderless`.
Release 0.3 wrote only those three, without `role`, `index` and `number`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from typing import Final

import msgspec

from etcray.raft.events import EventKind, RaftEvent, Role
from etcray.support.event_log import OMITTED, Value
from etcray.support.log_files import Event, in_order
from etcray_storage.protocol.types import NOBODY, MemberId

_LEADER_CHANGES: Final = {"leads": Role.LEADER.value, "follows": Role.FOLLOWER.value, "leaderless": None}
"""The role that each of these lines implies."""
_KINDS: Final = frozenset(kind.value for kind in EventKind)


class RaftEventsReply(msgspec.Struct, frozen=True):
    lines: list[str]


decode_reply = msgspec.msgpack.Decoder(RaftEventsReply).decode


class EventRow(msgspec.Struct, frozen=True, kw_only=True):
    """A row of the table `raft_events`."""

    time: datetime | None
    member: str
    event: str
    term: int | None = None
    role: str | None = None
    peer: str | None = None
    index: int | None = None
    reason: str | None = None
    previous_leader: str | None = None


def line_of(
    event: RaftEvent, before: MemberId, name: Callable[[MemberId], str]
) -> tuple[str, dict[str, Value]]:
    """The line's name and fields. `before` is the leader that the member knew before the event."""
    fields: dict[str, Value] = {"term": event.term}
    line = event.kind.value
    if event.kind is not EventKind.ROLE:
        if event.peer != NOBODY:
            fields["peer"] = name(event.peer)
    elif event.role is Role.LEADER:
        line = "leads"
    elif event.peer != NOBODY:
        line, fields["leader"] = "follows", name(event.peer)
    elif before != NOBODY:
        line = "leaderless"
    if event.kind is EventKind.ROLE and before != NOBODY:
        fields["before"] = name(before)
    if event.reason.what:
        fields["reason"] = event.reason.described(name)
    return line, {**fields, "role": event.role.value, "index": event.index}


def rows_of(lines: Iterable[str]) -> list[EventRow]:
    """The Raft events among these lines of any logs, by time. Damaged lines are skipped."""
    rows: list[EventRow] = []
    for event in in_order(lines):
        with suppress(ValueError):
            if (row := _row_of(event)) is not None:
                rows.append(row)
    return rows


def _row_of(event: Event) -> EventRow | None:
    """Raises ValueError."""
    row = {**event.fields, "time": event.time, "member": event.actor, "event": event.event}
    if event.event in _LEADER_CHANGES:
        row.setdefault("role", _LEADER_CHANGES[event.event])
        row["peer"] = event.actor if event.event == "leads" else row.get("leader")
        row |= {"event": EventKind.ROLE.value, "previous_leader": row.get("before")}
    elif event.event == OMITTED and (of := row.get("of")) in (*_KINDS, *_LEADER_CHANGES):
        row.setdefault("reason", f"{row.get('times')} more of the kind {of}")
    elif event.event not in _KINDS:
        return None
    return msgspec.convert(row, EventRow)
