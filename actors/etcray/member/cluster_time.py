"""The cluster's time, which dates log entries, and so decides on deadlines, limiters and retention.

It runs on the monotonic clock that counts suspends, so a step of a wall clock does not move it. Each member
keeps it as an offset from that clock. Every envelope has the sender's `Reading`.

1. **Start.** After a stop of all members, only the wall clocks know how long it lasted. A member takes its
   own as soon as a quorum of voters agrees with it. If they disagree, the leader lets writes wait a moment
   for more readings, and then takes the latest time that a quorum has reached. A clock that is behind the
   stored data is ignored.
2. **Correction.** The leader moves the time only as far as a quorum of wall clocks has been ahead of it, or
   behind it, for a whole minute. A minority therefore cannot move it away from the others, even while a voter
   is down. Members on one machine ignore a step that is taken back in time.
3. **Succession.** The leader numbers its decisions, and a member takes the time of any peer that knows a
   later one. Votes travel in envelopes too, so a new leader continues the time of its predecessor, even if it
   has just restarted.
4. **Lead.** Wall clocks that differ from it may be right, as after a virtual machine's pause. Until that
   is decided, the leader notes their lead in each entry, so that new TTLs hold either way (`machine.leases`).

An envelope may be late, so a reading is only a lower bound of the sender's clocks. A member of 0.3 sends no
reading, and counts as silent.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from etcray.protocol.envelope import Reading
from etcray_storage.protocol.types import MemberId

EXACT_MS: Final = 50
"""A smaller difference is the error of measuring. A wall clock that is this near is used as it is."""
AGREED_MS: Final = 500
"""Clocks agree if they differ by no more, which allows for the delay of an envelope."""
DISPUTE_MS_MAX: Final = 2_000
"""How long the first leader waits for clocks that agree."""
LASTING_MS: Final = 60_000
"""How long a quorum's clocks must differ from the cluster's time to correct it."""
READING_AGE_MS_MAX: Final = 30_000
STEP_SHARED_MS: Final = 2_000
"""For so long after its last envelope, a peer is assumed to take the same steps as this member's clock."""

_NO_DECISION: Final = (0, 0)
_AGREED_AT_START: Final = (0, 1)


class Standing(Enum):
    GUESSED = auto()
    """The time is from this member's own start."""
    DISPUTED = auto()
    """A quorum has been heard, and does not confirm this member's wall clock."""
    SETTLED = auto()


class _Measured(NamedTuple):
    """A difference between two clocks."""

    ms: int
    at: int
    """When it was measured, by the monotonic clock."""


def _shared_difference(offsets: list[int], quorum: int, offset: int) -> int:
    """By how much a quorum of the sorted offsets is at least above this one, or below it."""
    return max(0, offsets[-quorum] - offset) + min(0, offsets[quorum - 1] - offset)


class ClusterTime:
    """One member's view, in milliseconds since 1970. Call it to read it. Thread-safe."""

    def __init__(
        self,
        member: MemberId,
        stored_ms: int,
        voters: Callable[[], Sequence[MemberId]],
        wall_ms: Callable[[], int],
        since_boot: Callable[[], float],
    ) -> None:
        """`stored_ms` is the time of the last stored entry."""
        self._member = member
        self._voters = voters
        self._wall_ms = wall_ms
        self._since_boot = since_boot
        self._lock = threading.Lock()
        now = self._now()
        self._stored_offset = stored_ms - now
        self._kept = max(wall_ms() - now, self._stored_offset), _NO_DECISION
        """The offset, and the term and number of its decision. Replaced as a whole: readers take no lock."""
        self.standing = Standing.GUESSED
        self._walls: dict[MemberId, _Measured] = {}
        """The offset of each peer's wall clock."""
        self._own_walls: dict[MemberId, int] = {}
        """The offset of this member's wall clock when each peer was last heard."""
        self._deviation: _Measured | None = None
        """By how much a quorum has at least differed from the cluster's time, and since when."""
        self._decided_at = now
        self._disputed_at: int | None = None
        """Since when this member leads in a dispute."""
        self._start(now)

    def _now(self) -> int:
        return int(self._since_boot() * 1000)

    def __call__(self) -> int:
        wall_ms, time_ms = self._wall_ms(), self._now() + self._kept[0]
        return wall_ms if -EXACT_MS <= wall_ms - time_ms <= EXACT_MS else time_ms

    def reading(self) -> Reading:
        offset, decision = self._kept
        return Reading(self._wall_ms(), self._now() + offset, decision)

    def error_ms(self) -> int:
        """How far this machine's clock is ahead of the cluster's time; 0 during a dispute."""
        return 0 if self.standing is Standing.DISPUTED else self._wall_ms() - self()

    def lead_ms(self) -> int:
        """By how much the time may be about to jump; negative if back. Read this before the time."""
        if self._deviation is None and abs(self._wall_ms() - self._now() - self._kept[0]) <= AGREED_MS:
            return 0
        with self._lock:
            now, voters = self._now(), self._voters()
            own, quorum = self._wall_ms() - now, len(voters) // 2 + 1
            offsets = [own] + [
                wall.ms + (own - self._own_walls[peer] if now <= wall.at + STEP_SHARED_MS else 0)
                for peer, wall in self._walls.items()
                if peer in voters and now <= wall.at + READING_AGE_MS_MAX
            ]
            lead = _shared_difference(sorted(offsets), min(quorum, len(offsets)), self._kept[0])
        return lead if abs(lead) > AGREED_MS else 0

    def heard(self, peer: MemberId, reading: Reading, *, leads: bool) -> None:
        """Call this before Raft sees the envelope's messages."""
        with self._lock:
            now, (offset, decision) = self._now(), self._kept
            self._walls[peer] = _Measured(reading.wall_ms - now, now)
            self._own_walls[peer] = self._wall_ms() - now
            ahead = reading.time_ms - now - offset
            if reading.decision > decision:
                is_near = -AGREED_MS <= ahead <= EXACT_MS
                self._settle(offset if is_near else offset + ahead, reading.decision)
            elif self.standing is not Standing.SETTLED:
                self._start(now)
            elif reading.decision == decision and ahead > EXACT_MS and not leads:
                self._settle(offset + ahead, decision)  # an envelope was late, or this machine stood still

    def forget(self, peer: MemberId) -> None:
        with self._lock:
            self._walls.pop(peer, None)
            self._own_walls.pop(peer, None)

    def review(self, leading_term: int) -> None:
        """Call this about once a second. The term is 0 unless this member leads."""
        with self._lock:
            now = self._now()
            if self.standing is not Standing.SETTLED:
                self._start(now)
            if not leading_term:
                self._deviation = self._disputed_at = None
                return
            if self.standing is Standing.DISPUTED:
                self._disputed_at = now if self._disputed_at is None else self._disputed_at
                if now < self._disputed_at + DISPUTE_MS_MAX:
                    return
            correction = self._correction(now)
            offset, (term, number) = self._kept
            # Followers go back only at a decision, so regular ones keep a fast monotonic clock in step.
            is_due = term < leading_term or now >= self._decided_at + LASTING_MS
            if term <= leading_term and (correction or (is_due and self.standing is not Standing.GUESSED)):
                self._settle(offset + correction, (leading_term, number + 1))
                self._decided_at = now

    def _settle(self, offset: int, decision: tuple[int, int]) -> None:
        self._kept, self.standing = (offset, decision), Standing.SETTLED

    def _wall_offsets(self, now: int) -> tuple[list[int], int]:
        """The offsets of the voters' wall clocks that are known, in rising order, and the quorum."""
        voters = self._voters()
        walls = {**self._walls, self._member: _Measured(self._wall_ms() - now, now)}
        known = [walls[voter] for voter in voters if voter in walls]
        return sorted(one.ms for one in known if now <= one.at + READING_AGE_MS_MAX), len(voters) // 2 + 1

    def _start(self, now: int) -> None:
        offsets, quorum = self._wall_offsets(now)
        possible = [offset for offset in offsets if offset >= self._stored_offset - AGREED_MS]
        if len(offsets) < quorum or not possible:
            return
        own = self._wall_ms() - now
        if sum(abs(offset - own) <= AGREED_MS for offset in possible) >= quorum:
            self._settle(own, _AGREED_AT_START)
        else:
            self._kept, self.standing = (possible[-quorum:][0], _NO_DECISION), Standing.DISPUTED

    def _correction(self, now: int) -> int:
        """By how much the time has to move now."""
        offsets, quorum = self._wall_offsets(now)
        offset, before, found = self._kept[0], self._deviation, 0
        if len(offsets) >= quorum:
            found = _shared_difference(offsets, quorum, offset)
        if abs(found) <= EXACT_MS:
            self._deviation = None
        elif before is None or before.ms * found < 0:
            self._deviation = _Measured(found, now)
        elif now <= before.at + LASTING_MS:
            self._deviation = _Measured(min(before.ms, found, key=abs), before.at)
        else:
            self._deviation = None
            return min(before.ms, found, key=abs)
        return 0
