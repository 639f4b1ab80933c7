# etcray: pure
"""The minimum state that a member's directory must have, derived from the members' status.

A clone of a disk looks like the disk, but has forgotten the votes and acknowledgements that came after it was
taken. Four rules keep it from giving one member two votes:

1. A member has one named actor, and gets another only when the first one is dead according to Ray or to
   `stranding`, and no leader hears from it any more (`is_heard`).
2. A directory with a lower incarnation, or without an entry that the member acknowledged, is not used
   (`member.recovery`). The member is then missing, and is replaced like any other.
3. A member that opens does not vote in any term that had begun before.
4. Its peers are told its incarnation, and ignore earlier ones (`member.consensus.fence`).

The minimum state follows the members' status, twice a second. It is stored in the spec when a member opens or
goes missing, and every `STORE_SECONDS`: so after the loss of the supervisor it may be that much too low.
`placement.moved` keeps a clone from that time out of elections.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from etcray.protocol.member import MemberStatus
from etcray.protocol.spec import MinimumState
from etcray.raft.config import beyond_heartbeats
from etcray_storage.protocol.types import MemberId

STORE_SECONDS: Final = 30.0

HEARD_SECONDS: Final = 2.0
"""A member that its leader heard from this recently may still be running."""


def raised(known: MinimumState, member: MemberId, status: MemberStatus, *, is_synced: bool) -> MinimumState:
    """Raise a member's minimum state by any member's status. Only committed entries count, since others may
    be overwritten. Without synced logs none count, since a power loss may drop them."""
    incarnation, index = known.incarnation, known.index
    if status.member == member:
        incarnation, index = max(incarnation, status.incarnation), max(index, status.applied_index)
    for peer in status.peers:
        if peer.member == member:
            index = max(index, min(peer.match_index, status.commit_index))
    return MinimumState(
        incarnation=incarnation, term=max(known.term, status.term), index=index if is_synced else known.index
    )


def is_heard(member: MemberId, statuses: Iterable[MemberStatus], election_seconds: float) -> bool:
    """Whether a leader still gets messages from the member, as when a partition only cuts off Ray's head."""
    return any(
        peer.member == member and peer.heard_seconds_ago < beyond_heartbeats(HEARD_SECONDS, election_seconds)
        for status in statuses
        for peer in status.peers
    )
