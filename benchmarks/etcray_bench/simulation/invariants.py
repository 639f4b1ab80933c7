"""What must be true of one member after every step, whatever came in.

Keep an `Invariants` beside each `Raft` and call `check` after every call. What must be true between members
(one leader a term, matching logs) is in `checker`.
"""

from __future__ import annotations

from etcray.raft.config import BACKOFF_FACTOR
from etcray.raft.progress import ProgressState
from etcray.raft.raft import Raft
from etcray.raft.ready import Role
from etcray.raft.state import Leadership, State
from etcray_storage.protocol.types import NOBODY


class Invariants:
    """Checks of a state, and of what may change from one state to the next. Begin a new one when
    the member restarts: it may forget its commit index, its role and what was not durable."""

    def __init__(self, raft: Raft) -> None:
        self._state = raft.state
        _check_state(raft.state)
        self._remember()

    def check(self) -> None:
        _check_state(self._state)
        self._check_delta()
        self._remember()

    def _remember(self) -> None:
        state = self._state
        self._term, self._vote, self._role = state.term, state.vote, state.role
        self._commit, self._applied = state.commit, state.applied
        self._base_index, self._last_index = state.log.base_index, state.log.last_index
        progress = {} if state.leading is None else state.leading.progress
        self._matches = {peer: one.match_index for peer, one in progress.items()}

    def _check_delta(self) -> None:
        now = self._state
        assert now.term >= self._term, f"Monotonic Terms: term fell from {self._term} to {now.term}"
        assert now.commit >= self._commit, f"Monotonic Commit: it fell from {self._commit} to {now.commit}"
        assert now.applied >= self._applied, f"applied fell from {self._applied} to {now.applied}"
        assert now.log.base_index >= self._base_index, "the log's first index fell"
        if now.term == self._term:
            assert self._vote in (NOBODY, now.vote), (
                f"One Vote per Term: member{now.member} votes twice in term {now.term}"
            )
            if self._role is Role.LEADER and now.leading is not None:
                self._check_leader_delta(now.leading)

    def _check_leader_delta(self, leading: Leadership) -> None:
        now = self._state
        assert now.log.last_index >= self._last_index, (
            f"Leader Append-Only: member{now.member} removed entries"
        )
        if now.commit > self._commit:
            reached = {peer for peer, one in leading.progress.items() if one.match_index >= now.commit}
            if now.log.stable_index >= now.commit:
                reached.add(now.member)
            voters = now.membership.voters
            holders = len(reached.intersection(voters))
            assert 2 * holders > len(voters), (
                f"Commit by Majority: member{now.member} commits entry {now.commit}, which only {holders} of "
                f"{len(voters)} voters have acknowledged"
            )
        for peer, progress in leading.progress.items():
            assert progress.match_index >= self._matches.get(peer, 0), (
                f"match of {peer} fell from {self._matches[peer]} to {progress.match_index}"
            )


def _check_state(state: State) -> None:
    log = state.log
    assert log.base_index <= log.stable_index <= log.handed_index <= log.last_index, (
        f"base {log.base_index}, stable {log.stable_index}, handed {log.handed_index}, last {log.last_index}"
    )
    assert log.base_index <= state.applied <= min(state.commit, log.stable_index), (
        f"applied {state.applied}, commit {state.commit}, stable {log.stable_index}"
    )
    assert state.commit <= log.last_index, f"commit {state.commit}, last {log.last_index}"
    assert log.term(log.last_index) == log.last_term, f"last term {log.last_term} is not the log's"
    assert log.last_term <= state.term, f"entry of term {log.last_term} in term {state.term}"
    changes = state.log.changes
    assert list(changes) == sorted(changes), f"changes {list(changes)} are out of order"
    assert not changes or log.base_index < changes[0] <= changes[-1] <= log.last_index, (
        f"changes {list(changes)} of a log with {log.base_index + 1}..{log.last_index}"
    )
    assert len(changes) < 2 or changes[-2] <= state.commit, (
        f"of the changes {list(changes)} more than the last are not committed, commit {state.commit}"
    )
    assert state.is_voter == (state.member in state.membership.voters), "is_voter is not the membership's"
    assert (state.leading is not None) == (state.role is Role.LEADER), f"role {state.role}"
    if state.role is Role.CANDIDATE:
        assert state.vote == state.member, f"candidate that voted for {state.vote}"
    if state.role in (Role.CANDIDATE, Role.PRE_CANDIDATE):
        assert state.leader == NOBODY, f"{state.role} with leader {state.leader}"
        assert state.is_voter, "a member that is no voter campaigns"
        assert not state.newest_committed_change(), f"campaigns before change {changes[0]} is applied"
    if state.leading is not None:
        _check_leading(state, state.leading)
    elif state.leader != NOBODY:
        longest = 2 * BACKOFF_FACTOR * state.config.election_s
        assert state.election_deadline <= state.leader_heard_at + longest, (
            f"trusts {state.leader}, last heard at {state.leader_heard_at}, until {state.election_deadline}"
        )


def _check_leading(state: State, leading: Leadership) -> None:
    log = state.log
    assert state.leader == state.vote == state.member, f"leads, but follows {state.leader}"
    assert log.term(leading.first_index) in (state.term, None), "the term was not opened by its leader"
    assert leading.uncommitted_bytes == sum(size for _, size, _ in leading.uncommitted), (
        f"{leading.uncommitted_bytes} uncommitted bytes are not the sum"
    )
    members = set(state.membership.voters + state.membership.learners)
    assert set(leading.progress) == members - {state.member}, f"progress of {sorted(leading.progress)}"
    assert bool(leading.removed_at) == (not state.is_voter), f"removed at {leading.removed_at}, leads"
    assert not leading.removed_at or leading.transfer is not None, "was removed and does not hand over"
    end, sequence = log.last_index + 1, leading.reads.sequence
    for peer, progress in leading.progress.items():
        assert progress.match_index < progress.next_index <= end, (
            f"{peer}: match {progress.match_index}, next {progress.next_index}, last {log.last_index}"
        )
        assert progress.read_sequence_echoed <= progress.read_sequence_sent <= sequence, (
            f"{peer}: echoed {progress.read_sequence_echoed}, sent {progress.read_sequence_sent}"
        )
        if progress.match_index == log.last_index and progress.state is ProgressState.PROBE:
            assert progress.next_index == log.last_index + 1, f"{peer}: probes a log that is all there"
