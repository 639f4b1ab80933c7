# etcray: pure
"""Chooses the follower through which this gateway reaches the leader, if the cluster has many gateways.

A call costs the leader about as much as fifty commands. So above `Tuning.relay_above_gateways`, gateways poll
a relay for events, and send it their batches to merge (`etcray.member.relay`) while the leader is busy. Any
member that the leader reports as up to date can be one, including a read replica. As few as necessary are
used, because each costs the leader its own calls. All gateways choose by the same rule, so they need no
coordination.

The leader is busy while several calls are in progress at once. By Little's law, their number is the rate of
calls that it reports, times the duration of this gateway's calls. For a lone client that is at most one,
however fast the machines are.

A member that fails a call, refuses it, or is slower than the leader is avoided until its status names a
leader again, and for longer if that recurs. If all are avoided, the gateway calls the leader itself. The
caller passes the time.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil, inf
from typing import Final

from etcray.protocol.member import LeaderLoad
from etcray_storage.protocol.types import NOBODY, MemberId

GATEWAYS_PER_RELAY: Final = 64
"""One follower becomes a relay for every GATEWAYS_PER_RELAY gateways, until all followers are relays. A
cluster with more gateways than this always uses relays, because one call from each gateway at once would
stall an idle leader."""
BUSY_CALLS: Final = 4.0
"""The leader counts as busy once it has this many calls in progress, and until it has fewer than half as
many. A single gateway usually stays below this number."""
BUSY_SECONDS: Final = 1.0
"""How long the leader counts as busy after a report."""
REPORT_SECONDS: Final = 10.0
"""For this long after the leader's report, only the relays that it names are used. The report has to expire,
because an idle gateway gets no newer one."""
AVOID_SECONDS: Final = 2.0
"""A failed relay is avoided for at least this long, and its status is then polled at this interval."""
AVOID_SECONDS_MAX: Final = 32.0
"""A relay that fails again within this time of its return is avoided for twice as long as before, up to this
limit."""
CALLS_PER_SECOND_MAX: Final = 1_000
"""The rate at which all gateways together may repeat a status poll, or a failed watch poll."""


class _Failure:
    __slots__ = ("at", "check_at", "is_refusal", "until")

    def __init__(self, at: float, seconds: float, is_refusal: bool) -> None:
        self.at = at
        self.until = self.check_at = at + seconds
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
        self._is_always_used = False
        self._leader = NOBODY
        """The leader of the newest known term."""
        self._failures: dict[MemberId, _Failure] = {}
        self._returned: dict[MemberId, tuple[float, float]] = {}
        """When each member was last taken back, and for how long it had been avoided."""
        self._up_to_date: tuple[MemberId, ...] = ()
        """From the leader's last report. Empty means any member."""
        self._reported_at = 0.0
        self._busy_until = inf
        self._last_round_seconds = 0.0

    def set_gateways(self, count: int, place: int, relay_above: int) -> None:
        """Set the number of gateways in the cluster, and the index of this one. With a `relay_above` of 0,
        relays are used whatever the load."""
        self.is_used = count > relay_above
        self.pause_seconds = count / CALLS_PER_SECOND_MAX if self.is_used else 0.0
        self._wanted, self._place = max(1, ceil(count / GATEWAYS_PER_RELAY)), place
        self._is_always_used = self._wanted > 1 or not relay_above
        if not self.is_used:
            self._failures.clear()

    def observe(self, now: float, load: LeaderLoad, round_seconds: float) -> None:
        """Record the leader's report in the answer to a call that took this long."""
        self._up_to_date, self._reported_at = load.relays, now
        # Use the shorter of the last two rounds, so that one slow call changes nothing.
        seconds, self._last_round_seconds = min(round_seconds, self._last_round_seconds), round_seconds
        threshold = BUSY_CALLS / 2 if now < self._busy_until else BUSY_CALLS
        self._busy_until = now + BUSY_SECONDS if load.calls_per_second * seconds >= threshold else -inf

    def should_relay(self, now: float, leader: MemberId) -> bool:
        """Whether batches should go to the relay, also because the leader is unknown or does not answer."""
        return self._is_always_used or now < self._busy_until or leader == NOBODY or leader in self._failures

    def choose(self, members: Sequence[MemberId], leader: MemberId) -> MemberId:
        """Return the relay among these sorted members, or NOBODY to call the leader itself."""
        if not self.is_used:
            return NOBODY
        usable = [member for member in members if member != leader and member not in self._failures]
        if self._up_to_date and leader != NOBODY:
            usable = [member for member in usable if member in self._up_to_date]
        if usable:
            return usable[self._place % min(len(usable), self._wanted)]
        if leader != NOBODY:
            return NOBODY
        # Wait for the election at each member in turn, which costs them less than status polls.
        refused = [(one.at, member) for member, one in self._failures.items() if one.is_refusal]
        return min((pair for pair in refused if pair[1] in members), default=(0.0, NOBODY))[1]

    def failed(self, now: float, member: MemberId, *, is_refusal: bool = False) -> None:
        if self.is_used:
            returned_at, seconds = self._returned.get(member, (-inf, 0.0))
            is_repeated = now < returned_at + AVOID_SECONDS_MAX
            seconds = min(2 * seconds, AVOID_SECONDS_MAX) if is_repeated else AVOID_SECONDS
            self._failures[member] = _Failure(now, max(seconds, AVOID_SECONDS), is_refusal)

    def elected(self, leader: MemberId) -> None:
        """Record the leader of a new term. Refusals are obsolete then, and the former leader may be dead."""
        self._failures = {member: one for member, one in self._failures.items() if not one.is_refusal}
        former, self._leader, self._up_to_date = self._leader, leader, ()
        if self.is_used and former not in (NOBODY, leader):
            self._failures.setdefault(former, _Failure(0.0, 0.0, False))

    def due_checks(self, now: float, members: Sequence[MemberId]) -> list[MemberId]:
        """Return the avoided members whose status the caller has to poll now. Call it regularly."""
        if now > self._reported_at + REPORT_SECONDS:
            self._up_to_date = ()
        if not self._failures:
            return []
        self._failures = {member: one for member, one in self._failures.items() if member in members}
        self._returned = {member: one for member, one in self._returned.items() if member in members}
        due = [member for member, one in self._failures.items() if now >= one.check_at]
        for member in due:
            self._failures[member].check_at = now + AVOID_SECONDS
        return due

    def has_leader(self, now: float, member: MemberId) -> None:
        """Record that this member's status names a leader."""
        failure = self._failures.get(member)
        if failure is not None and now >= failure.until:
            self._returned[member] = now, failure.until - failure.at
            del self._failures[member]
