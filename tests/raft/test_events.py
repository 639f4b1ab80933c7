"""The events of random schedules tell what happened."""

from __future__ import annotations

from collections import Counter, defaultdict

import pytest

from etcray.raft.events import EventKind, RaftEvent, Role
from etcray.raft.messages import PreVoteResponse, VoteResponse
from etcray.raft.raft import Raft
from etcray.raft.ready import Ready
from etcray_bench.simulation.schedule import Schedule

pytestmark = pytest.mark.slow

ANSWERS = {
    (PreVoteResponse, True): EventKind.PRE_VOTE,
    (PreVoteResponse, False): EventKind.PRE_VOTE_REFUSED,
    (VoteResponse, True): EventKind.VOTE,
    (VoteResponse, False): EventKind.VOTE_REFUSED,
}


class Witness:
    """Compares each ready of one schedule with the events so far."""

    def __init__(self) -> None:
        self.kinds: Counter[EventKind] = Counter()
        self._voters: defaultdict[tuple[int, int], set[int]] = defaultdict(set)
        self._roles: dict[Raft, RaftEvent] = {}
        self._votes: dict[tuple[Raft, int], int] = {}

    def see(self, raft: Raft, ready: Ready) -> None:
        state = raft.state
        for event in ready.events:
            self.kinds[event.kind] += 1
            if event.kind is EventKind.ROLE:
                self._see_role(raft, event)
            elif last := self._roles.get(raft):
                assert (event.role, event.term) == (last.role, last.term), "a change of role has no event"
            if event.kind is EventKind.VOTE:
                assert (raft, event.term) not in self._votes, "a vote is reported twice"
                self._votes[raft, event.term] = event.peer
                self._voters[event.term, event.peer].add(state.member)
            if event.kind in (EventKind.VOTE_REFUSED, EventKind.PRE_VOTE_REFUSED):
                assert event.reason.what
        if ready.soft_state is not None or raft in self._roles:
            last = self._roles[raft]
            assert (last.role, last.term, last.peer) == (state.role, state.term, state.leader)
        answers = Counter(
            (ANSWERS[type(message), message.granted], message.recipient)
            for message in (*ready.messages, *ready.messages_after_sync)
            if isinstance(message, PreVoteResponse)
            or (
                isinstance(message, VoteResponse)
                and state.member not in self._voters[message.term, message.recipient]
            )
        )
        assert answers <= Counter((event.kind, event.peer) for event in ready.events)

    def _see_role(self, raft: Raft, event: RaftEvent) -> None:
        last, self._roles[raft] = self._roles.get(raft), event
        if last is not None:
            assert (last.role, last.term, last.peer) != (event.role, event.term, event.peer)
        if event.role is Role.LEADER:
            _, _, granted, _, voters, _ = event.reason.what.split()
            assert len(self._voters[event.term, event.peer]) >= int(granted) > int(voters) / 2


def test_every_role_and_answer_is_reported_and_every_leader_has_a_quorum_of_votes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real, kinds = Raft.ready, Counter[EventKind]()

    def ready(raft: Raft) -> Ready:
        witness.see(raft, found := real(raft))
        return found

    monkeypatch.setattr(Raft, "ready", ready)
    for seed in range(30):
        witness = Witness()
        Schedule(seed).run()
        kinds += witness.kinds
    assert set(kinds) == set(EventKind)
