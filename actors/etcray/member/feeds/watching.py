"""The two calls that serve the gateways' watchers: a long poll for new events, and a read of past ones.

Any member answers from its applied state, which is committed. A member without a leader replies NOT_LEADER to
a poll: it may be partitioned, and its state stale. A gateway that uses relays gets that reply only after the
poll's wait, so that an election does not make all gateways call at once.
"""

from __future__ import annotations

import math
import threading
import time
from typing import Final

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.driver import Driver
from etcray.member.feeds.event_ring import NO_EVENTS, columns_of
from etcray.member.feeds.past_events import HELD_EVENTS_BYTES, HistoryStorage, read_past_events
from etcray.member.reads.held_answers import HeldAnswers, event_sizes
from etcray.protocol.member import (
    HistoryReply,
    Outcome,
    WatchEvents,
    decode_history_request,
    decode_watch_poll,
)
from etcray.support.waiters import Steps
from etcray_storage.protocol.limits import WATCH_POLL_SECONDS
from etcray_storage.protocol.types import NOBODY, MemberId

LEADER_WATCH_POLLS_MAX: Final = 16
"""The most gateways that poll a leader which has followers. Further ones are sent to another member."""

HISTORY_READS_MAX: Final = 4
"""The most reads of past events that a member runs at once."""


WAIT_SECONDS_MAX: Final = 10 * WATCH_POLL_SECONDS
"""Caps the wait that a gateway may request."""

WANT_COMMIT_SECONDS: Final = 3 * WATCH_POLL_SECONDS
"""For this long after a poll of a gateway that uses relays, a follower asks to be told of commits at once."""


class WatchServer:
    """Serves polls and history reads, and limits their number."""

    def __init__(
        self,
        member: MemberId,
        storage: HistoryStorage,
        applier: Applier,
        driver: Driver,
        held: HeldAnswers,
        polls_max: int,
    ) -> None:
        self._member = member
        self._storage = storage
        self._applier = applier
        self._held = held
        self._driver = driver
        self._polls = threading.BoundedSemaphore(polls_max)
        self._leader_polls = threading.BoundedSemaphore(LEADER_WATCH_POLLS_MAX)
        self._reads = threading.BoundedSemaphore(HISTORY_READS_MAX)
        self._wanted_commit_at = -math.inf

    def watch(self, encoded_poll: bytes) -> Steps[WatchEvents]:
        """Wait for events above a position. Raises msgspec.DecodeError for a malformed poll."""
        poll = decode_watch_poll(encoded_poll)
        if poll.gateway:
            self._applier.events.end_poll(poll.gateway)
            self._want_commit()
        has_followers = len(self._applier.machine.membership.voters) > 1
        is_leader = self._driver.soft_state.leader == self._member
        polls = self._leader_polls if is_leader and has_followers else self._polls
        can_wait = polls.acquire(blocking=False)
        if not can_wait and (not poll.gateway or polls is self._leader_polls):
            return self._no_events(Outcome.BUSY)
        try:
            if self._driver.soft_state.leader == NOBODY and not poll.gateway:
                return self._no_events(Outcome.NOT_LEADER)
            answer = yield from self._applier.events.wait_for(
                poll.after_revision,
                poll.bytes_max,
                min(poll.wait_seconds, WAIT_SECONDS_MAX) if can_wait else 0.0,
                poll.with_previous,
                bounds=poll.bounds,
                due_revision=poll.due_revision,
                gateway=poll.gateway,
                compact_revision=poll.compact_revision,
                auth_changes=poll.auth_changes,
            )
        finally:
            if can_wait:
                polls.release()
        state = self._driver.soft_state
        if answer is None or state.leader == NOBODY:
            return self._no_events(Outcome.NOT_LEADER)
        columns = columns_of(answer.changes, poll.with_previous)
        previous = yield from self._applier.values.complete_pairs(columns.previous)
        return WatchEvents(
            Outcome.ANSWERED,
            self._member,
            state.term,
            answer.revision,
            answer.compact_revision,
            answer.missed or previous is None,  # compacted away
            *(NO_EVENTS if previous is None else columns._replace(previous=previous)),
            self._applier.machine.auth_changes,
            state.leader,
            can_wait,
        )

    def _want_commit(self) -> None:
        now = time.monotonic()
        if now >= self._wanted_commit_at + WATCH_POLL_SECONDS:  # not for each poll: it takes Raft's mutex
            self._wanted_commit_at = now
            self._driver.want_commit(WANT_COMMIT_SECONDS)

    def _no_events(self, outcome: Outcome) -> WatchEvents:
        state = self._driver.soft_state
        return WatchEvents(outcome, self._member, state.term, 0, -1, False, *NO_EVENTS, 0, state.leader)

    def past_events(self, encoded_request: bytes) -> HistoryReply:
        """Read past events of a key range. Raises msgspec.DecodeError for a malformed request."""
        request = decode_history_request(encoded_request)
        if not self._reads.acquire(blocking=False):
            return self._no_history(Outcome.BUSY)
        try:
            found = read_past_events(self._applier, self._storage, request, request.takes_pieces)
        finally:
            self._reads.release()
        if found is None:
            return self._no_history(Outcome.NOT_LEADER)
        about = (self._member, self._driver.soft_state.term, found.compact_revision, found.through)
        sizes = event_sizes(found.columns) if request.takes_pieces else []
        if sum(sizes) <= HELD_EVENTS_BYTES:
            return HistoryReply(Outcome.ANSWERED, *about, *found.columns)
        number = self._held.hold_events(found.columns, sizes)
        if not number:
            return self._no_history(Outcome.BUSY)
        return HistoryReply(Outcome.ANSWERED, *about, *NO_EVENTS, number, sum(sizes))

    def _no_history(self, outcome: Outcome) -> HistoryReply:
        return HistoryReply(outcome, self._member, self._driver.soft_state.term, -1, 0, *NO_EVENTS)
