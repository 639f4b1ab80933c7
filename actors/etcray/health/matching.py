# etcray: pure
"""How much of the leader's log each follower has, by the leader's own account."""

from __future__ import annotations

from collections.abc import Collection

from etcray.protocol.member import MemberStatus
from etcray_storage.protocol.types import MemberId


def match_fields(answered: Collection[MemberStatus], member: MemberId) -> dict[str, int]:
    """The member's `match_index` and `match_lag`, from the members' recent statuses.

    They are left out where they are unknown: if the leader of the newest term has not answered, or if the
    member has acknowledged nothing to it yet. The leader has none itself."""
    term = max((one.term for one in answered), default=0)
    for leader in answered:
        if leader.role == "leader" and leader.term == term:
            for peer in leader.peers:
                if peer.member == member and peer.match_index:
                    return {
                        "match_index": peer.match_index,
                        "match_lag": leader.last_index - peer.match_index,
                    }
    return {}
