"""An idle leader sends fewer heartbeats, and no failure is noticed later for it."""

from __future__ import annotations

import random

import pytest

from etcray.raft.config import IDLE_ELECTION_TIMEOUTS
from etcray.raft.messages import AppendRequest
from etcray.raft.ready import Role
from etcray_bench.simulation.cluster import ELECTION_S, HEARTBEAT_S, Cluster

IDLE_S = (IDLE_ELECTION_TIMEOUTS + 1) * ELECTION_S


class Counting(Cluster):
    appends = 0

    def send(self, message) -> None:
        self.appends += isinstance(message, AppendRequest) and message.recipient == 2
        super().send(message)

    def appends_during(self, seconds: float) -> int:
        before = self.appends
        self.wait(seconds)
        return self.appends - before


def idle(seed: int = 0) -> Counting:
    cluster = Counting(seed=seed)
    cluster.elect(1)
    cluster.wait(IDLE_S)
    return cluster


@pytest.mark.parametrize("request_kind", ["proposal", "checked read"])
def test_heartbeats_are_rare_until_the_next_request(request_kind: str) -> None:
    cluster = idle()
    term = cluster[1].raft.state.term
    assert 8 <= cluster.appends_during(3 * ELECTION_S) <= 10
    cluster.read(1)
    assert cluster.appends_during(3 * ELECTION_S) <= 11
    if request_kind == "proposal":
        cluster.propose(1, b"x")
    else:
        cluster[1].raft.checked_read_index(cluster.now, term, (2,))
    assert cluster.appends_during(3 * ELECTION_S) >= 24
    assert [(one.raft.state.term, one.raft.state.leader) for one in cluster.members.values()] == [
        (term, 1)
    ] * 3


def test_an_unanswered_heartbeat_is_repeated_at_the_usual_interval() -> None:
    cluster = idle()
    cluster.isolate(2)
    cluster.wait(ELECTION_S / 2)
    assert cluster.appends_during(3 * ELECTION_S) >= 24


@pytest.mark.parametrize("seed", range(5))
def test_a_leader_that_falls_silent_while_idle_is_replaced_within_the_election_timeout(seed: int) -> None:
    cluster = idle(seed)
    cluster.wait(random.Random(seed).random())
    timeout = min(cluster[follower].raft.state.election_timeout for follower in (2, 3))
    cluster.isolate(1)
    cluster.wait(timeout + HEARTBEAT_S / 4)
    assert max(cluster[follower].raft.state.term for follower in (2, 3)) > cluster[1].raft.state.term
    cluster.wait(HEARTBEAT_S * 3)
    assert cluster[1].raft.state.role is not Role.LEADER


def test_a_quorum_has_as_long_to_answer_an_idle_leader_as_a_busy_one() -> None:
    cluster = idle()
    cluster.tick(1)
    assert cluster.take(), "a heartbeat"
    sent_at = cluster.now
    while cluster[1].raft.state.role is Role.LEADER:
        cluster.tick(1)
    assert cluster.now - sent_at == pytest.approx(ELECTION_S - HEARTBEAT_S)
