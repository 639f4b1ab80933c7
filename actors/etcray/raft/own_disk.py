# etcray: pure
"""A leader whose own disk falls behind a quorum of its followers steps down.

A leader applies, and so answers, only what its own disk has. Its heartbeats need no disk, so its followers
would never replace it. The evidence is an entry that is committed but not durable here: a quorum of other
members has written it, and they can serve without this one.

The disk then has one more election timeout, plus the time that the followers took. So disks that are all
equally slow cause no election, although the leader's write may have had to wait for its previous one.
"""

from __future__ import annotations

from math import inf

from etcray.raft.events import Cause
from etcray.raft.messages import TimeoutNow
from etcray.raft.state import Leadership, State
from etcray_storage.protocol.types import NOBODY, Index, MemberId


def watch(state: State, leading: Leadership) -> None:
    """Call after the commit index or the stable index has advanced. One entry is watched at a time."""
    if leading.awaited_index <= state.log.stable_index:
        leading.awaited_index, leading.disk_deadline = state.commit, inf
        if state.commit > state.log.stable_index:
            leading.disk_deadline = state.now + state.silence_s() + leading.commit_s


def step_down(state: State, leading: Leadership, why: str, to: MemberId = NOBODY) -> None:
    """Tell `to`, or else the follower with the longest log, to campaign. If that fails, the election timeout
    applies."""
    successors = [
        (progress.next_index, progress.match_index, peer)
        for peer, progress in leading.progress.items()
        if peer in state.membership.voters and (peer == to if to else progress.match_index >= state.commit)
    ]
    if successors and not state.log.changes:
        next_index, _, successor = max(successors)
        state.send(TimeoutNow(state.member, successor, state.term, Index(next_index - 1)))
    state.cause = Cause(why)
    state.become_follower(state.term, NOBODY)
