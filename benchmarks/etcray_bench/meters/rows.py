"""Turns the meters' records and the members' events into rows.

`origin` is the start of the measurement, by time.time().
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import Final

from etcray.protocol.raft_events import EventRow
from etcray.raft.events import EventKind
from etcray_bench.meters.files import RECORDS_MAX, Count, Records
from etcray_bench.results import records
from etcray_bench.results.messages import Kind
from etcray_bench.results.records import Lag, MemberEvent, TracedMessage

MESSAGES_MAX: Final = RECORDS_MAX
"""A repetition's trace has at most so many messages."""

_KINDS: Final = tuple(kind.value for kind in Kind)
_FIGURES: Final = {
    Count.MESSAGES: records.MESSAGES_PER_REQUEST,
    Count.RAY_CALLS: records.RAY_CALLS_PER_REQUEST,
    Count.BYTES: records.BYTES_PER_REQUEST,
    Count.SYNCS: records.SYNCS_PER_REQUEST,
}


def costs(before: Sequence[int], after: Sequence[int], requests: int) -> dict[str, float]:
    """The figures, from two totals of each `Count`. There are none without requests."""
    return {name: (after[which] - before[which]) / requests for which, name in _FIGURES.items() if requests}


def messages(meters: Sequence[Records], origin: float) -> tuple[TracedMessage, ...]:
    """The first messages of the window, in the order of their sending. A meter is full only after
    MESSAGES_MAX messages, so none of these is missing."""
    names = {meter.member: meter.name for meter in meters}
    arrived = {
        (one.sender, meter.member, one.sent_at): one.at - origin for meter in meters for one in meter.arrivals
    }
    sent = sorted(((one, meter) for meter in meters for one in meter.sent), key=lambda pair: pair[0].at)
    return tuple(
        TracedMessage(
            sent_seconds=one.at - origin,
            received_seconds=arrived.get((meter.member, one.receiver, one.at)),
            sender=meter.name,
            receiver=names.get(one.receiver, f"{one.receiver:x}"),
            kind=_KINDS[one.kind],
            term=one.term,
            index=one.last_index,
            entries=one.entries,
            bytes=one.bytes,
            is_refusal=one.is_refusal,
        )
        for one, meter in sent[:MESSAGES_MAX]
        if one.at >= origin
    )


def lag(meters: Sequence[Records], origin: float, seconds: float) -> tuple[Lag, ...]:
    """Each follower's lag within the measured time, as the leader of the newest term knows it.

    A new leader knows nothing of a follower's log until that answers. Until then, the follower counts as
    being where it was last seen."""
    names = {meter.member: meter.name for meter in meters}
    found = []
    term = -inf
    last_seen: dict[int, int] = {}
    for one, leader in sorted((one, meter.member) for meter in meters for one in meter.positions):
        if one.term < term:
            continue
        term, last_seen[leader] = one.term, one.last_index
        if one.match_index:
            last_seen[one.follower] = one.match_index
        if one.follower in last_seen and one.follower in names and 0 <= one.at - origin <= seconds:
            entries = max(0, one.last_index - last_seen[one.follower])
            found.append(Lag(at_seconds=one.at - origin, member=names[one.follower], entries=entries))
    return tuple(found)


def raft_events(events: Sequence[EventRow], origin: float) -> tuple[MemberEvent, ...]:
    """Each member's role at the origin, and then the events since. `events` are all, by time."""
    first: dict[str, MemberEvent] = {}
    later = []
    for one in events:
        if one.time is None or one.term is None or one.role is None:  # it only counts omitted events
            continue
        row = MemberEvent(
            at_seconds=one.time.timestamp() - origin,
            member=one.member,
            event=one.event,
            term=one.term,
            role=one.role,
            peer=one.peer or "",
            index=one.index or 0,
            reason=one.reason or "",
        )
        if row.at_seconds >= 0:
            later.append(row)
        elif row.event == EventKind.ROLE:
            first[row.member] = replace(row, at_seconds=0.0, index=0, reason="")
    return (*(first[member] for member in sorted(first)), *later)
