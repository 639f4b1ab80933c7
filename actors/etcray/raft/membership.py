# etcray: pure
"""Membership changes: one member at a time, effective when applied, as in etcd.

A change is an entry of kind MEMBERSHIP. The driver applies it like any other and reports the resulting
membership, which this member then uses for quorums. Members apply at different moments, so for a while some
use the old membership and some the new one. That is safe: the two differ by one member, so any two of their
majorities share a voter. Two changes at once would not be safe: a member that missed both could be elected by
voters that took no part in the commits since. So no member may decide anything while it is two changes
behind:

1. A leader proposes a change only after applying all earlier ones. A new leader does not know which of its
   entries are committed, so it waits until its no-op is applied. (This also fixes the bug in the thesis's
   single-server changes that was found in 2015.)
2. So the sender of a change knows that all earlier changes are committed, and the same message says so. The
   receiver stores the entry and the commit index in one record, which no restart can separate. **In every
   log, at most the last change is not known to be committed.**
3. No member campaigns while it knows of a committed change that it has not applied. So a candidate with a
   change in its log counts votes under that change or the one before.
4. A candidate that lacks the second change is rejected by all members that have it, because their logs are
   newer. They are a majority of the membership after the first change, which overlaps the candidate's.

A receiver does not check that a candidate or leader is in its membership: a joining member knows no members,
and a lagging one knows the wrong ones. Removed members cannot exploit this: their logs are older than those
of the members that removed them, and a member with a live leader ignores vote requests.

When a change becomes known as committed, the commit index is saved in a record of its own before it is
acknowledged. Otherwise all members could forget the commit in a crash, and hold elections under a membership
that includes members which are gone: the remaining one of two would wait for ever for the other's vote.
"""

from __future__ import annotations

from etcray.raft import election, leader
from etcray.raft.errors import DropReason, ProposalDroppedError
from etcray.raft.state import Leadership, State
from etcray_storage.protocol.types import Index, Membership


def check_proposal(state: State, leading: Leadership) -> None:
    """Raises ProposalDroppedError if no change may be proposed now."""
    if state.log.changes:
        message = f"the membership change in entry {state.log.changes[0]} is not applied yet"
        raise ProposalDroppedError(DropReason.MEMBERSHIP, message)
    if state.applied < leading.first_index:
        message = f"entries before this leader's first entry {leading.first_index} are not applied yet"
        raise ProposalDroppedError(DropReason.MEMBERSHIP, message)


def applied(state: State, index: Index, membership: Membership) -> None:
    """The oldest pending change was applied. `membership` is unchanged if the state machine refused it."""
    changes = state.log.changes
    if index <= state.log.base_index:
        return  # A snapshot that covers it was installed meanwhile.
    assert index in tuple(changes)[:1], f"change {index} reported, of {list(changes)}"
    assert index <= state.applied, f"change {index} reported, handed out to {state.applied}"
    changes.popleft()
    if membership != state.membership:
        state.adopt(membership)
        if state.leading is not None:
            leader.membership_adopted(state, state.leading, index)
    election.campaign_if_wanted(state)
