# etcray: pure
"""Leadership transfer: to a named member, or to any voter if the leader was removed.

During a transfer the leader accepts no proposals, so that the successor's log can catch up. Once it has, the
successor is told to campaign (thesis 3.10). If it is not elected within an election timeout, the leader
resumes.

A leader that has applied its own removal keeps leading for a while, without counting itself (thesis 4.2.2).
The others must learn that the removal is committed; otherwise they may hold elections under the old
membership, and need the vote of a member that no longer runs. So it leads

1. until a quorum of the remaining voters knows of the commit, which takes one round trip, and then transfers
   to one of them that has its whole log; or
2. until an election timeout has passed.

Afterwards it is a follower that never campaigns.
"""

from __future__ import annotations

from etcray.raft import quorum
from etcray.raft.errors import TransferRefusedError
from etcray.raft.events import Cause
from etcray.raft.messages import TimeoutNow
from etcray.raft.state import Leadership, State, Transfer
from etcray_storage.protocol.types import NOBODY, Index, MemberId


def begin(state: State, leading: Leadership, to: MemberId) -> None:
    """Raises TransferRefusedError. Repeating the call with the same target changes nothing."""
    if to == state.member:
        raise TransferRefusedError(f"{to} is already the leader")
    if to not in state.membership.voters:
        raise TransferRefusedError(
            f"{to} is not a voter; leadership can be transferred to {state.membership.voters}"
        )
    if leading.transfer is not None:
        if leading.transfer.target != to:
            raise TransferRefusedError(
                f"leadership transfer to {leading.transfer.target} is in progress; retry later",
                is_passing=True,
            )
        return
    if state.log.changes:
        raise TransferRefusedError(
            f"entry {state.log.changes[0]} changes the membership; retry when it is applied", is_passing=True
        )
    leading.transfer = Transfer(to, state.now + state.config.election_s)
    leading.flush_due = True


def begin_removal(state: State, leading: Leadership, index: Index) -> None:
    leading.removed_at = index
    leading.transfer = Transfer(NOBODY, state.now + state.config.election_s)


def advance(state: State, leading: Leadership) -> None:
    """Tell the successor to campaign, if there is one and it is ready."""
    transfer = leading.transfer
    if transfer is None:
        return
    if leading.removed_at:
        _advance_removal(state, leading)
    elif not transfer.timeout_now_sent and _has_whole_log(state, leading, transfer.target):
        transfer.timeout_now_sent = True
        _send_timeout_now(state, transfer.target)


def _advance_removal(state: State, leading: Leadership) -> None:
    known = quorum.reached_by_majority([progress.known_commit for progress in leading.voter_progress])
    if known < leading.removed_at:
        return
    ready = [
        voter
        for voter in state.membership.voters
        if leading.progress[voter].known_commit >= leading.removed_at
        and _has_whole_log(state, leading, voter)
    ]
    if ready:
        successor = max(ready, key=lambda voter: leading.progress[voter].heard_at)
        _send_timeout_now(state, successor)
        state.cause = Cause("removed, and handed over to", successor)
        state.become_follower(state.term, NOBODY)


def _has_whole_log(state: State, leading: Leadership, peer: MemberId) -> bool:
    return leading.progress[peer].match_index == state.log.last_index


def _send_timeout_now(state: State, successor: MemberId) -> None:
    state.send(TimeoutNow(state.member, successor, state.term, state.log.last_index))


def is_over(state: State, leading: Leadership) -> bool:
    """Abort a transfer that has timed out. Returns True if that ended the leadership, as for a removed
    leader."""
    if leading.transfer is None or state.now < leading.transfer.deadline:
        return False
    leading.transfer = None
    if leading.removed_at:
        state.cause = Cause("removed from the cluster")
        state.become_follower(state.term, NOBODY)
    return bool(leading.removed_at)
