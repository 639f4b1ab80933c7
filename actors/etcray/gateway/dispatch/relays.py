# etcray: pure
"""Chooses the follower through which this gateway reaches the leader, if the cluster has many gateways.

A call costs the leader about as much as fifty commands. So above `Tuning.relay_above_gateways`, gateways send
their batches to a relay, which merges them (`etcray.member.relay`), and poll that relay for events. Any
member but the leader can be one, including a read replica. As few as necessary are used, because each costs
the leader its own calls. All gateways choose by the same rule, so they need no coordination.

A relay that fails or refuses a call is avoided until its status names a leader again. If all are avoided, the
gateway calls the leader itself. The caller passes the time.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil, inf
from typing import Final

from etcray_storage.types import NOBODY, MemberId

GATEWAYS_PER_RELAY: Final = 64
"""A further follower becomes a relay for each so many gateways, until all followers are."""
AVOID_SECONDS: Final = 2.0
"""A failed relay is avoided for at least this long, and its status is then polled at this interval."""
CALLS_PER_SECOND_MAX: Final = 1_000
"""The rate at which all gateways together may repeat a status poll, or a failed watch poll."""


class _Failure:
    __slots__ = ("at", "check_at", "is_refusal")

    def __init__(self, at: float, is_refusal: bool) -> None:
        self.at = at
        self.check_at = at + AVOID_SECONDS
        self.is_refusal = is_refusal
        """The member has answered, but could not reach a leader."""


class Relays:
    """What one gateway knows about the relays."""

    def __init__(self) -> None:
        self.is_used = False
        self.pause_seconds = 0.0
        """The shortest interval between repeated polls; 0 without relays."""
        self._wanted = 1
        self._place = 0
        self._leader = NOBODY
        """The leader of the newest known term."""
        self._failures: dict[MemberId, _Failure] = {}

    def set_gateways(self, count: int, place: int, relay_above: int) -> None:
        """Set the number of gateways in the cluster, and the index of this one."""
        self.is_used = count > relay_above
        self.pause_seconds = count / CALLS_PER_SECOND_MAX if self.is_used else 0.0
        self._wanted, self._place = max(1, ceil(count / GATEWAYS_PER_RELAY)), place
        if not self.is_used:
            self._failures.clear()

    def choose(self, members: Sequence[MemberId], leader: MemberId) -> MemberId:
        """Return the relay among these sorted members, or NOBODY to call the leader itself."""
        if not self.is_used:
            return NOBODY
        usable = [member for member in members if member != leader and member not in self._failures]
        if usable:
            return usable[self._place % min(len(usable), self._wanted)]
        if leader != NOBODY:
            return NOBODY
        # Wait for the election at each member in turn, which costs them less than status polls.
        refused = [(one.at, member) for member, one in self._failures.items() if one.is_refusal]
        return min((pair for pair in refused if pair[1] in members), default=(0.0, NOBODY))[1]

    def failed(self, now: float, member: MemberId, *, is_refusal: bool = False) -> None:
        if self.is_used:
            self._failures[member] = _Failure(now, is_refusal)

    def elected(self, leader: MemberId) -> None:
        """Record the leader of a new term. Refusals are obsolete then, and the former leader may be dead."""
        self._failures = {member: one for member, one in self._failures.items() if not one.is_refusal}
        former, self._leader = self._leader, leader
        if self.is_used and former not in (NOBODY, leader):
            self._failures.setdefault(former, _Failure(-inf, False))

    def due_checks(self, now: float, members: Sequence[MemberId]) -> list[MemberId]:
        """Return the avoided members whose status the caller has to poll now."""
        if not self._failures:
            return []
        self._failures = {member: one for member, one in self._failures.items() if member in members}
        due = [member for member, one in self._failures.items() if now >= one.check_at]
        for member in due:
            self._failures[member].check_at = now + AVOID_SECONDS
        return due

    def has_leader(self, now: float, member: MemberId) -> None:
        """Record that this member's status names a leader."""
        failure = self._failures.get(member)
        if failure is not None and now >= failure.at + AVOID_SECONDS:
            del self._failures[member]
