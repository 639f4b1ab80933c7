"""What happened to each member in one sample: its roles, its faults, the elections, and the clients' pause.

All times are seconds from the start of the measurement. Nothing is drawn or worded here.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from statistics import median
from typing import Final, NamedTuple

from etcray.raft.events import EventKind, Role
from etcray_bench.catalog.sick import STATUS
from etcray_bench.report.timelines import faults_of
from etcray_bench.results.records import (
    AT_LEAST,
    HEALED,
    PAUSE,
    PAUSE_START,
    VIOLATION,
    Event,
    MemberEvent,
    Sample,
    TracedMessage,
)

KILL: Final = "kill"
"""A member has no role from this fault until its next event."""
CAMPAIGNS: Final = (EventKind.PRE_CAMPAIGN, EventKind.CAMPAIGN)
REFUSALS: Final = (EventKind.PRE_VOTE_REFUSED, EventKind.VOTE_REFUSED)
ANSWERS: Final = (EventKind.PRE_VOTE, EventKind.VOTE, *REFUSALS)
NO_DECISIONS: Final = ("", "started", "removed from the cluster")
"""A member that has no leader for one of these reasons has not given it up."""
QUIET_ELECTIONS: Final = 1.5
"""A silence of this many times the winner's campaign ends a close-up."""
MARGIN_SHARE: Final = 0.06
WINDOW_SECONDS_MIN: Final = 1e-4
MESSAGES_PER_MEMBER: Final = 10
MESSAGES_MIN: Final = 48
"""A diagram has room for MESSAGES_PER_MEMBER messages for each member, and at least for this many."""


class Window(NamedTuple):
    begin: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.begin

    def has(self, at: float) -> bool:
        return self.begin <= at <= self.end

    def widened(self) -> Window:
        margin = max(MARGIN_SHARE * self.seconds, WINDOW_SECONDS_MIN / 2)
        return Window(self.begin - margin, self.end + margin)


@dataclass(frozen=True, slots=True)
class Span:
    """A time in which a member kept its role and term."""

    member: str
    role: str
    term: int
    when: Window


@dataclass(frozen=True, slots=True)
class Outage:
    """A time in which a fault hit a member."""

    member: str
    fault: str
    when: Window


@dataclass(frozen=True, slots=True)
class Election:
    """The campaigns and answers up to a new leader."""

    events: tuple[MemberEvent, ...]
    won: MemberEvent | None
    """None if no leader was elected before the sample ended."""

    @property
    def campaign(self) -> Window:
        """From the winner's last request for pre-votes to its victory; without a winner, all of it."""
        if self.won is None:
            return Window(self.events[0].at_seconds, self.events[-1].at_seconds)
        own = [one for one in self.events if one.member == self.won.member and one.event in CAMPAIGNS]
        asked = own[-2:] if [one.event for one in own[-2:]] == list(CAMPAIGNS) else own[-1:]
        return Window((asked or [self.won])[0].at_seconds, self.won.at_seconds)


def members_of(sample: Sample) -> list[str]:
    """The names in natural order: m2 is before m10."""
    names = {one.member for one in sample.raft_events} | {one.member for one in sample.lag}
    names |= {name for one in sample.messages for name in (one.sender, one.receiver)}
    names |= {name for one in sample.events for name in one.members}
    return sorted(names, key=lambda name: re.sub(r"\d+", lambda digits: digits[0].zfill(20), name))


def whole(sample: Sample) -> Window:
    """An election may outlast the measured time."""
    last = [one.at_seconds for one in sample.raft_events] + [one.sent_seconds for one in sample.messages]
    return Window(0.0, max(sample.seconds, *last, WINDOW_SECONDS_MIN))


def _in_order(sample: Sample) -> list[MemberEvent]:
    return sorted(sample.raft_events, key=lambda one: one.at_seconds)


def injected(sample: Sample) -> list[Event]:
    return [one for one in faults_of(sample) if one.name not in (HEALED, STATUS, VIOLATION)]


def violation_of(sample: Sample) -> Event | None:
    return next((one for one in sample.events if one.name == VIOLATION), None)


def spans_of(sample: Sample) -> Iterator[Span]:
    changes: dict[str, list[tuple[float, str, int]]] = defaultdict(list)
    for one in sample.raft_events:
        changes[one.member].append((one.at_seconds, one.role, one.term))
    for fault in injected(sample):
        for member in fault.members if fault.name == KILL else ():
            changes[member].append((fault.at_seconds, "", 0))
    end = whole(sample).end
    for member, found in changes.items():
        found.sort(key=lambda change: change[0])
        firsts = [next(same) for _, same in groupby(found, key=lambda change: change[1:])]
        for (at, role, term), (until, _, _) in pairwise([*firsts, (end, "", 0)]):
            if role:
                yield Span(member, role, term, Window(at, until))


def outages_of(sample: Sample) -> Iterator[Outage]:
    end = whole(sample).end
    for fault in injected(sample):
        for member in fault.members:
            ends = [one.at_seconds for one in sample.events if one.name == HEALED and member in one.members]
            if fault.name == KILL:
                ends += (one.at_seconds for one in sample.raft_events if one.member == member)
            until = min((at for at in ends if at > fault.at_seconds), default=end)
            yield Outage(member, fault.name, Window(fault.at_seconds, until))


def giving_up(sample: Sample) -> list[MemberEvent]:
    """The events in which followers gave up their leader by themselves, and not for a higher term."""
    followed: dict[str, int | None] = {}
    found = []
    for one in _in_order(sample):
        if one.event == EventKind.ROLE:
            if followed.get(one.member) == one.term and not one.peer and one.reason not in NO_DECISIONS:
                found.append(one)
            followed[one.member] = one.term if one.peer not in ("", one.member) else None
    return found


def election_of(sample: Sample) -> Election | None:
    """The first election after the first fault; without a fault, or a campaign after it, the first of all."""
    events = _in_order(sample)
    since = min((one.at_seconds for one in injected(sample)), default=-math.inf)
    starts = [at for at, one in enumerate(events) if one.event in CAMPAIGNS]
    if not starts:
        return None
    first = next((at for at in starts if events[at].at_seconds >= since), starts[0])
    terms = {one.term for one in events[:first] if one.role == Role.LEADER}
    found: list[MemberEvent] = []
    for one in events[first:]:
        if one.role == Role.LEADER and one.term not in terms:
            return Election(tuple(found), one)
        if one.event in (*CAMPAIGNS, *ANSWERS):
            found.append(one)
    return Election(tuple(found), None)


def close_ups(sample: Sample) -> list[Window]:
    """The election's last burst of events, after its first burst if there were several."""
    election = election_of(sample)
    bursts = _bursts(sample, election) if election else []
    return [one.widened() for one in dict.fromkeys([*bursts[:1], *bursts[-1:]])]


def _bursts(sample: Sample, election: Election) -> list[Window]:
    """Between bursts, members only wait for their timers. A fault noticed at once begins the first."""
    times, won = [one.at_seconds for one in election.events], election.won
    quiet = QUIET_ELECTIONS * election.campaign.seconds if won else election.campaign.seconds / 10
    if won:
        later = (one for one in sample.raft_events if one.term == won.term)
        times += (one.at_seconds for one in later if 0 <= one.at_seconds - won.at_seconds <= quiet)
    causes = [one.at_seconds for one in injected(sample)] + [one.at_seconds for one in giving_up(sample)]
    times += [at for at in causes if 0 <= times[0] - at <= quiet]
    times.sort()
    cuts = [at for at in range(1, len(times)) if times[at] - times[at - 1] > quiet]
    return [Window(times[begin], times[end - 1]) for begin, end in pairwise([0, *cuts, len(times)])]


def pause_of(sample: Sample) -> Window | None:
    """The longest pause of writes; None if its start was not recorded."""
    start, figures = sample.figures.get(PAUSE_START), sample.figures
    length = figures.get(PAUSE, figures.get(PAUSE + AT_LEAST))
    return None if start is None or length is None else Window(start, start + length / 1e3)


def _chosen_messages(sample: Sample) -> Sequence[TracedMessage]:
    """As many consecutive messages as a diagram has room for. They end with a violation, or begin with
    the election's last burst, or else with the first fault, or else with the trace."""
    messages = sorted(sample.messages, key=lambda one: one.sent_seconds)
    room = max(MESSAGES_MIN, MESSAGES_PER_MEMBER * len(members_of(sample)))
    if violation_of(sample) or not messages:
        return messages[-room:]
    trace = Window(messages[0].sent_seconds, messages[-1].sent_seconds).widened()
    election = election_of(sample)
    if election and election.won and trace.has(election.campaign.begin) and election.campaign.seconds:
        begin, end = election.campaign
        shown = Window(_bursts(sample, election)[-1].begin, end + 2 * (end - begin))
        if inside := [one for one in messages if shown.has(one.sent_seconds)]:
            return inside[:room]
    since = next((one.at_seconds for one in injected(sample) if trace.has(one.at_seconds)), -math.inf)
    return [one for one in messages if one.sent_seconds >= since][:room] or messages[-room:]


def flight_of(messages: Sequence[TracedMessage]) -> float:
    """The median time that these messages were under way; 0 if none arrived."""
    flights = [
        one.received_seconds - one.sent_seconds for one in messages if one.received_seconds is not None
    ]
    return max(0.0, median(flights)) if flights else 0.0


def diagram_of(sample: Sample) -> tuple[Window, list[TracedMessage]]:
    """The time that the diagram shows, and every traced message that was sent in it."""
    chosen = _chosen_messages(sample)
    times = [one.sent_seconds for one in chosen]
    times += (one.sent_seconds + flight_of(chosen) for one in chosen[-1:])
    times += (one.at_seconds for one in sample.events if one.name == VIOLATION)
    window = Window(min(times, default=0.0), max(times, default=sample.seconds)).widened()
    return window, [one for one in sample.messages if window.has(one.sent_seconds)]
