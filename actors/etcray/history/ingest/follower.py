# etcray: pure
"""What following the members' revisions decides: whom to ask, for what, how soon. Pure: no clock, no I/O.

Whom: far behind, rather a member that does not lead, because bulk reads cost it real work. Close behind,
the leader: a follower learns only with the next message that an entry is committed, up to a heartbeat
later, and that long every query would wait that asks for the newest state. What the leader pays is one call
every `PACE_SECONDS`, however many revisions it brings. A member that failed is left alone for a while if
there are others.

For what: normally for the rows behind the position. Members keep what the history has not read, but not for
ever, and one that was brought back by a snapshot has only what a compaction left. So if one says that rows in
between are gone, the others are asked for them, and one that does not answer is waited for. Only if none has
them there is a gap, and the *base* comes first, from the member that lacks least: what a compaction left of
the revisions up to its `complete_from`. All of its pieces are that member's, because another one was
compacted at another revision.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final

from etcray.protocol.member import HistoryRowsReply, HistoryRowsRequest
from etcray_storage.limits import HISTORY_FEED_BYTES, WATCH_POLL_SECONDS
from etcray_storage.types import NOBODY, MemberId

PACE_SECONDS: Final = 0.2
"""Between two calls for the newest rows, unless somebody waits for them. Beside what each row costs, a call
takes up to 3 ms of the leader's CPU."""
AVOID_SECONDS: Final = 5.0
"""A member that failed is not asked for so long, if another one is there."""
PATIENCE_SECONDS: Final = 30.0
"""A member that does not answer may have the rows that others lack, and is waited for so long. The one that
gives a base may be silent for as long."""
FAR_BEHIND_REVISIONS: Final = 5_000
RETRY_SECONDS_MIN: Final = 0.02
RETRY_SECONDS_MAX: Final = 1.0


class Step(Enum):
    """What to do with a reply."""

    APPEND = auto()
    """Its rows follow the position."""
    ASK_ANOTHER = auto()
    """Its rows have a hole, which another member may not have. Drop them."""
    BEGIN_BASE = auto()
    """Nobody has them without the hole. Drop them, and begin the base of `Follower.base_revision`."""
    ADD_TO_BASE = auto()
    FINISH_BASE = auto()
    """As ADD_TO_BASE, and these were the last."""
    ABANDON_BASE = auto()
    """The base is not to be had any more: ask again. It is dropped whenever `base_revision` is 0 before its
    FINISH_BASE."""


class Follower:
    """The state of following. `position` is the store's, told after each change."""

    def __init__(self, position: int, copy: int = 0) -> None:
        self.position = position
        self._copy = copy
        self.newest = position
        """What the member that answered last had."""
        self.base_revision = 0
        """The base that is being fetched; 0: none."""
        self._base_member = NOBODY
        self._base_through = 0
        self._base_heard_at = 0.0
        self._members: list[MemberId] = []
        self._leader = NOBODY
        self._current = NOBODY
        self._failed_at: dict[MemberId, float] = {}
        self._failures = 0
        """In a row."""
        self._complete_from: dict[MemberId, int] = {}
        """From which revision on each member has every row, as it said last."""
        self._lacking_since = math.inf
        """Since then those that answer lack rows behind the position."""

    @property
    def lag_revisions(self) -> int:
        return max(0, self.newest - self.position)

    # --- whom to ask ------------------------------------------------------------------------------

    def set_members(self, members: Iterable[MemberId]) -> None:
        """All of them; one that was created anew is given a chance at once."""
        self._members = sorted(members)
        self._failed_at.clear()
        self._complete_from.clear()
        self._failures = 0
        if self._base_member not in self._members:
            self.base_revision = 0

    def member_died(self, member: MemberId) -> None:
        """Ask others, until the members are set again."""
        self._failed_at[member] = math.inf
        if self._leader == member:
            self._leader = NOBODY

    def choose(self, now: float) -> MemberId:
        """Whom to ask next; nobody if there are no members."""
        if not self._members:
            return NOBODY
        if self.base_revision:
            return self._base_member
        members = self._hopeful(now) or self._members
        good = [m for m in members if self._failed_at.get(m, -math.inf) < now - AVOID_SECONDS]
        if not good:
            self._current = min(members, key=lambda m: self._failed_at.get(m, -math.inf))
        elif not self._is_far_behind() and self._leader in good:
            self._current = self._leader
        else:
            others = [m for m in good if m != self._leader]
            if self._current not in others:
                self._current = (others or good)[0]
        return self._current

    def _hopeful(self, now: float) -> list[MemberId]:
        """Who may have the rows behind the position, as long as one that does not answer is waited for."""
        if now >= self._lacking_since + PATIENCE_SECONDS:
            return []
        return [m for m in self._members if self._complete_from.get(m, 0) <= self.position + 1]

    def _is_far_behind(self) -> bool:
        return self.lag_revisions > FAR_BEHIND_REVISIONS

    # --- for what ---------------------------------------------------------------------------------

    def request(self) -> HistoryRowsRequest:
        if self.base_revision:
            return HistoryRowsRequest(
                self._base_through, HISTORY_FEED_BYTES, 0.0, self.base_revision, self._copy
            )
        return HistoryRowsRequest(self.position, HISTORY_FEED_BYTES, WATCH_POLL_SECONDS, 0, self._copy)

    def tidings(self) -> HistoryRowsRequest:
        """For the members that are not asked: they keep what follows, and nothing else."""
        return HistoryRowsRequest(self.position, 0, 0.0, self.base_revision, self._copy)

    def answered(self, member: MemberId, reply: HistoryRowsReply, now: float) -> Step:
        """A member answered the last request. After APPEND and FINISH_BASE set `position`."""
        self._failed_at.pop(member, None)
        self._failures = 0
        self._leader = reply.leader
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
            self._lacking_since = now  # this was a late answer of a former member, or another one has them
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

    # --- how soon ---------------------------------------------------------------------------------

    def pause(self, polled_at: float, now: float) -> float:
        """Seconds until the next call after an answer; nobody waits for rows."""
        if self.base_revision or self.lag_revisions:
            return 0.0
        return max(0.0, polled_at + PACE_SECONDS - now)

    def failed(self, member: MemberId, leader: MemberId, now: float) -> float:
        """A member gave no answer, or a refusal that names its leader. Seconds until the next call: none
        while there may be others that answer, then longer and longer."""
        self._failed_at[member] = max(now, self._failed_at.get(member, -math.inf))
        if leader not in (NOBODY, member):
            self._leader = leader
        elif self._leader == member:
            self._leader = NOBODY
        if self.base_revision and now >= self._base_heard_at + PATIENCE_SECONDS:
            self.base_revision = 0
        self._failures += 1
        rounds = self._failures - len(self._members)
        if rounds < 0:
            return RETRY_SECONDS_MIN
        return min(RETRY_SECONDS_MAX, RETRY_SECONDS_MIN * 2.0 ** min(rounds, 16))
