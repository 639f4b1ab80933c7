# etcray: pure
"""Decides which member the history asks for rows, for which rows, and when.

When it is far behind, it prefers a follower, because bulk reads are costly. When it is nearly current, it
asks the leader: a follower learns of a commit up to a heartbeat later, which would delay every query for the
newest state. That costs the leader one call every `PACE_SECONDS`, however many revisions it returns. A member
that failed is avoided for a while if there are others.

It normally asks for the rows after its position. Members keep unread rows, but only up to a limit, and one
that was restored from a snapshot has only the compacted state. If a member lacks rows, the others are asked,
and one that does not answer is waited for. If none has them, there is a gap. The history then first fetches a
*base* from the member that lacks the fewest: the compacted state up to its `complete_from`. All pieces of a
base come from that member, because the others were compacted at other revisions.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final

from etcray.protocol.member import HistoryRowsReply, HistoryRowsRequest
from etcray_storage.protocol.limits import HISTORY_FEED_BYTES, WATCH_POLL_SECONDS
from etcray_storage.protocol.types import NOBODY, MemberId

PACE_SECONDS: Final = 0.2
"""The interval between calls for the newest rows, unless a query waits for them. A call takes up to 3 ms of
the leader's CPU, plus the cost of its rows.
"""
AVOID_SECONDS: Final = 5.0
"""A member that failed is not asked for this long, if there is another."""
WAIT_SECONDS_MAX: Final = 30.0
"""How long to wait for a silent member that may have rows which the others lack, or that supplies a base."""
FAR_BEHIND_REVISIONS: Final = 5_000
RETRY_SECONDS_MIN: Final = 0.02
RETRY_SECONDS_MAX: Final = 1.0


class Step(Enum):
    """What to do with a reply."""

    APPEND = auto()
    """The reply's rows continue from the current position."""
    ASK_ANOTHER = auto()
    """The reply's rows have a gap that another member may not have, so they are dropped."""
    BEGIN_BASE = auto()
    """No member can fill the gap. Drop the rows, and begin the base of `FetchPlan.base_revision`."""
    ADD_TO_BASE = auto()
    FINISH_BASE = auto()
    """The rows are added to the base, as for ADD_TO_BASE, and complete it."""
    ABANDON_BASE = auto()
    """The member no longer has the base: ask again. The caller drops a base whenever `base_revision` becomes
    0 before FINISH_BASE.
    """


class FetchPlan:
    """The caller sets `position` after each change of the store."""

    def __init__(self, position: int, copy: int = 0) -> None:
        self.position = position
        self._copy = copy
        self.newest = position
        """The revision of the member that answered last."""
        self.base_revision = 0
        """The base that is being fetched; 0: none."""
        self._base_member = NOBODY
        self._base_through = 0
        self._base_heard_at = 0.0
        self._members: list[MemberId] = []
        self._current = NOBODY
        self._failed_at: dict[MemberId, float] = {}
        self._failures = 0
        """Consecutive failures."""
        self._complete_from: dict[MemberId, int] = {}
        """The revision from which each member has every row, as it last reported."""
        self._lacking_since = math.inf
        """Since when all answering members have lacked the rows after the position."""

    @property
    def lag_revisions(self) -> int:
        return max(0, self.newest - self.position)

    # --- which member -----------------------------------------------------------------------------

    def set_members(self, members: Iterable[MemberId]) -> None:
        """Set all members, and forget their failures, so that a restarted one is tried at once."""
        self._members = sorted(members)
        self._failed_at.clear()
        self._complete_from.clear()
        self._failures = 0
        if self._base_member not in self._members:
            self.base_revision = 0

    def member_died(self, member: MemberId) -> None:
        """Avoid this member until `set_members` is called again."""
        self._failed_at[member] = math.inf

    def choose(self, leader: MemberId, now: float) -> MemberId:
        """Return the member to ask next, or NOBODY if there is none."""
        if not self._members:
            return NOBODY
        if self.base_revision:
            return self._base_member
        members = self._hopeful(now) or self._members
        good = [m for m in members if self._failed_at.get(m, -math.inf) < now - AVOID_SECONDS]
        if not good:
            self._current = min(members, key=lambda m: self._failed_at.get(m, -math.inf))
        elif not self._is_far_behind() and leader in good:
            self._current = leader
        else:
            others = [m for m in good if m != leader]
            if self._current not in others:
                self._current = (others or good)[0]
        return self._current

    def _hopeful(self, now: float) -> list[MemberId]:
        """The members that may have the rows after the position. Empty once the wait for them has timed
        out.
        """
        if now >= self._lacking_since + WAIT_SECONDS_MAX:
            return []
        return [m for m in self._members if self._complete_from.get(m, 0) <= self.position + 1]

    def _is_far_behind(self) -> bool:
        return self.lag_revisions > FAR_BEHIND_REVISIONS

    # --- which rows -------------------------------------------------------------------------------

    def request(self) -> HistoryRowsRequest:
        if self.base_revision:
            return HistoryRowsRequest(
                self._base_through, HISTORY_FEED_BYTES, 0.0, self.base_revision, self._copy
            )
        return HistoryRowsRequest(self.position, HISTORY_FEED_BYTES, WATCH_POLL_SECONDS, 0, self._copy)

    def position_report(self) -> HistoryRowsRequest:
        """A request for no rows. It tells the other members which rows they must keep."""
        return HistoryRowsRequest(self.position, 0, 0.0, self.base_revision, self._copy)

    def answered(self, member: MemberId, reply: HistoryRowsReply, now: float) -> Step:
        """A member answered the last request. After APPEND and FINISH_BASE set `position`."""
        self._failed_at.pop(member, None)
        self._failures = 0
        self.newest = reply.revision
        self._complete_from[member] = reply.complete_from
        if self.base_revision:
            return self._step_of_base(reply, now)
        if reply.complete_from <= self.position + 1:
            self._lacking_since = math.inf
            return Step.APPEND
        self._lacking_since = min(self._lacking_since, now)
        if self._hopeful(now):
            return Step.ASK_ANOTHER
        answering = [m for m in self._members if m in self._complete_from and m not in self._failed_at]
        best = min(answering, key=self._complete_from.__getitem__, default=NOBODY)
        if best == NOBODY or self._complete_from[best] <= self.position + 1:
            self._lacking_since = now  # a late reply of a removed member, or another member has the rows
            return Step.ASK_ANOTHER
        self._base_member = best
        self.base_revision, self._base_through = self._complete_from[best], 0
        self._base_heard_at = now
        return Step.BEGIN_BASE

    def _step_of_base(self, reply: HistoryRowsReply, now: float) -> Step:
        self._base_heard_at = now
        if reply.complete_from != self.base_revision:
            self.base_revision = 0
            return Step.ABANDON_BASE
        self._base_through = reply.through_revision
        if reply.through_revision < self.base_revision:
            return Step.ADD_TO_BASE
        assert reply.through_revision == self.base_revision, (
            f"a base of {self.base_revision} with rows of {reply.through_revision}"
        )
        self.base_revision = 0
        self._lacking_since = math.inf
        return Step.FINISH_BASE

    # --- when -------------------------------------------------------------------------------------

    def pause(self, polled_at: float, now: float) -> float:
        """Return the seconds until the next call after a reply, if no query waits for rows."""
        if self.base_revision or self.lag_revisions:
            return 0.0
        return max(0.0, polled_at + PACE_SECONDS - now)

    def failed(self, member: MemberId, now: float) -> float:
        """Record that a member did not answer, or refused. Returns the seconds until the next call: minimal
        while other members are untried, then with exponential backoff."""
        self._failed_at[member] = max(now, self._failed_at.get(member, -math.inf))
        if self.base_revision and now >= self._base_heard_at + WAIT_SECONDS_MAX:
            self.base_revision = 0
        self._failures += 1
        rounds = self._failures - len(self._members)
        if rounds < 0:
            return RETRY_SECONDS_MIN
        return min(RETRY_SECONDS_MAX, RETRY_SECONDS_MIN * 2.0 ** min(rounds, 16))
