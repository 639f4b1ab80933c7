# etcray: pure
"""Decides when a member may start from a directory that was found on another machine.

Nothing in a directory shows whether its disk was moved or cloned block by block, and a recent clone passes
the check of the stored `minimum_state`. It must not help to elect a leader:

1. A and C acknowledge a write that B has not received yet.
2. C's machine is lost with the supervisor, and an earlier clone of C's disk is found.
3. B and the clone elect a leader that lacks the write.

So a moved member waits until the other voters have a leader, and a quorum of them has all committed entries.
If too few are left for that, as when the whole cluster has moved, it waits until every voter's directory is
found. Then only as many moved members start as a quorum needs, those with the latest writes first. A leader
needs all of their votes, so it has the most complete log.

Absent voters are not waited for if this supervisor has watched the member run, because its minimum state is
then current. Otherwise they get `ABSENT_SECONDS`: a majority of intact disks must heal without an operator,
and cannot be told from the case above. After that time the member starts, and a warning is logged.

A copy of the files is known as one by its inode numbers. Its original may be serving beyond a network cut, so
no time limit ends its wait for a leader. The exception is a cluster that was stopped and then copied: the
copy says that its member had stopped, and every other voter is here and is no copy of a running member.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from etcray.protocol.member import MemberStatus
from etcray.protocol.spec import MinimumState
from etcray_storage.protocol.types import MemberId

ABSENT_SECONDS: Final = 60.0
"""How long a moved member waits for absent voters. A launch gives up after twice as long without progress."""
ELECTION_SECONDS: Final = 2 * ABSENT_SECONDS
"""How long it waits at most for the others' election, which a partition between them may prevent."""


def has_quorum_without(member: MemberId, status: MemberStatus) -> bool:
    """Whether this is a leader's status in which a quorum of other voters has all committed entries."""
    voters = set(status.membership.voters)
    current = {peer.member for peer in status.peers if peer.match_index >= max(status.commit_index, 1)}
    others = (current | {status.member}) & (voters - {member})
    return status.role == "leader" and 2 * len(others) > len(voters)


def completing_quorum(
    voters: Collection[MemberId], running: Collection[MemberId], written_ns: Mapping[MemberId, int]
) -> list[MemberId]:
    """The moved voters that start before there is a leader. `written_ns` has the time of the last write of
    each member that waits."""
    needed = len(voters) // 2 + 1 - sum(one in running for one in voters)
    waiting = [one for one in written_ns if one in voters]
    return sorted(waiting, key=lambda one: (-written_ns[one], one))[: max(needed, 0)]


def is_later_home(recorded: MinimumState, known: MinimumState, *, is_own_record: bool) -> bool:
    """Whether a copy of the spec that has a member on another machine overrules the supervisor's spec.

    Every move raises the incarnation. So the same incarnation on two machines means that two copies of the
    directory were opened. In that case only the other members are believed."""
    theirs, ours = (recorded.term, recorded.incarnation), (known.term, known.incarnation)
    return recorded.incarnation > 0 and (theirs > ours if is_own_record else theirs >= ours)
