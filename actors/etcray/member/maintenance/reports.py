# etcray: pure
"""The members' reports of state hash and free space, from which the leader detects divergence.

All members apply the same entries, so they have the same hash at each index. The hash is rolling: members
that differ once differ from then on. Each member keeps the hashes of its newest entries, and sends the latest
with every envelope. A difference means a bug, or damaged memory or disk. The leader assigns the fault:

1. If the leader and the members that agree with it are a majority, the others are at fault.
2. If a majority agrees among itself but not with the leader, the leader is at fault.
3. If neither holds and all members could be compared, as with two members, the fault cannot be assigned. The
   alarm then names member 0, as etcd's does.

Members report at different indexes. Hashes that agree at an index agreed at all earlier ones, and hashes that
differ at an index differ at all later ones. So a member supports the leader against another only if it agreed
at or after the index where the other differed.

A report of free space expires: a silent member may be dead, and its disk may have been emptied since.

There are no locks. `StateHashes.applied` runs under the state lock and the other calls on other threads, but
each slot of the ring is written and read atomically.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Mapping
from typing import Final

from etcray.protocol.envelope import NO_HASH
from etcray_storage.protocol.types import NOBODY, Index, MemberId

STATE_HASHES_MAX: Final = 4_096
"""How many recent state hashes a member keeps, to compare with its peers' reports."""

STATE_REPORTS_MAX: Final = 64
"""How many reports of each peer the leader keeps, to compare peers with each other."""


Report = tuple[Index, int]
"""An applied index, and the state hash there."""

NOTHING: Final[Report] = (Index(0), NO_HASH)


class StateHashes:
    """One member's newest state hashes, by index."""

    def __init__(self) -> None:
        self._ring: list[Report] = [NOTHING] * STATE_HASHES_MAX
        self.newest: Report = NOTHING

    def applied(self, index: Index, state_hash: int) -> None:
        report = (index, state_hash)
        self._ring[index % STATE_HASHES_MAX] = report
        self.newest = report

    def at(self, index: Index) -> int:
        """The hash at this index; NO_HASH if the entry is not applied yet, or too old."""
        found, state_hash = self._ring[index % STATE_HASHES_MAX]
        return state_hash if found == index else NO_HASH


class PeerReports:
    """The peers' latest reports. Every member keeps them, but only the leader uses them."""

    def __init__(self, own: StateHashes) -> None:
        self._own = own
        self._reports: dict[MemberId, deque[Report]] = {}
        self._room: dict[MemberId, tuple[float, int]] = {}
        """The time and the value of each peer's last report of free bytes."""

    def record(self, member: MemberId, applied: Index, state_hash: int) -> bool:
        """Record a peer's state hash. Returns True if it differs from this member's."""
        if state_hash == NO_HASH:
            return False
        reports = self._reports.get(member)
        if reports is None:
            reports = self._reports[member] = deque(maxlen=STATE_REPORTS_MAX)
        if not reports or reports[-1][0] != applied:
            reports.append((applied, state_hash))
        own = self._own.at(applied)
        return own not in (NO_HASH, state_hash)

    def record_free_bytes(self, member: MemberId, free_bytes: int, now: float) -> None:
        self._room[member] = now, free_bytes

    def free_bytes(self, member: MemberId, since: float) -> int | None:
        """The member's last reported free space; None if that report is older than `since`."""
        heard_at, free = self._room.get(member, (-math.inf, 0))
        return free if heard_at >= since else None

    def forget(self, member: MemberId) -> None:
        """Drop the reports of a member that was removed, or whose new incarnation may have another state."""
        self._reports.pop(member, None)
        self._room.pop(member, None)

    def diverged_members(self, leader: MemberId, members: Collection[MemberId]) -> frozenset[MemberId]:
        """The members to raise CORRUPT for, by the rules above; empty if all agree or it is not yet clear."""
        agreed: dict[MemberId, Index] = {}
        differs: dict[MemberId, Index] = {}
        for member in members:
            if member != leader:
                self._compare(member, agreed, differs)
        if not differs:
            return frozenset()
        majority = len(members) // 2 + 1
        everywhere = max(differs.values())
        with_leader = {leader} | {member for member, index in agreed.items() if index >= everywhere}
        if len(with_leader) >= majority:
            return frozenset(differs)
        is_clear = len(with_leader) + len(differs) == len(members)
        for one in differs:
            alike: list[Index] = []
            unlike: dict[MemberId, Index] = {}
            for other in differs.keys() - {one}:
                verdict, index = self._alike(one, other, differs)
                is_clear &= verdict is not None
                if verdict:
                    alike.append(index)
                elif verdict is not None:
                    unlike[other] = index
            if 1 + len(alike) >= majority:
                # Here too, an agreement counts only at or after the index of the difference.
                outvoted = (m for m, at in unlike.items() if 1 + sum(i >= at for i in alike) >= majority)
                return frozenset({*with_leader, *outvoted})
        return frozenset({NOBODY}) if is_clear else frozenset()

    def _compare(
        self, member: MemberId, agreed: dict[MemberId, Index], differs: dict[MemberId, Index]
    ) -> None:
        """Record the newest index at which the member agrees with this one, or the oldest at which it
        differs."""
        for index, state_hash in self._copy(member):
            own = self._own.at(index)
            if own == state_hash:
                agreed[member] = max(agreed.get(member, index), index)
            elif own != NO_HASH:
                differs[member] = min(differs.get(member, index), index)
        if member in differs:
            agreed.pop(member, None)

    def _alike(
        self, one: MemberId, other: MemberId, differs: Mapping[MemberId, Index]
    ) -> tuple[bool | None, Index]:
        """Whether two members that differ from this one agree with each other, and at which index; None if
        that is unknown."""
        first, second = dict(self._copy(one)), dict(self._copy(other))
        newest = max(first.keys() & second.keys(), default=Index(0))
        if newest < max(differs[one], differs[other]):
            return None, newest
        return first[newest] == second[newest], newest

    def _copy(self, member: MemberId) -> tuple[Report, ...]:
        """Copy the reports, since another thread may append. Copying a deque is atomic under the GIL."""
        return tuple(self._reports.get(member, ()))
