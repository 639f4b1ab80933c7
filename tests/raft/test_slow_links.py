"""A cluster in which one entry takes longer than the election timeout to reach a follower."""

from __future__ import annotations

from collections import defaultdict, deque

import pytest

from etcray.raft.config import BACKOFF_ELECTION_TIMEOUTS, BACKOFF_FACTOR
from etcray.raft.messages import AppendRequest
from etcray.raft.ready import Role
from etcray_bench.simulation.cluster import ELECTION_S, HEARTBEAT_S, Cluster
from etcray_storage.protocol.types import NOBODY

from .build import append

LARGE = b"large"
LARGE_SECONDS = 3 * ELECTION_S


def commits_a_large_entry(cluster, seconds):
    """Each link delivers in order. As a gateway does, the client sends its entry to every new leader."""
    links, proposed, end = defaultdict(deque), {}, cluster.now + seconds
    while cluster.now < end:
        cluster.now += HEARTBEAT_S / 2
        cluster.tick_due()
        for leader in cluster.leaders():
            state = leader.raft.state
            if state.term not in proposed:
                proposed[state.term] = cluster.propose(state.member, LARGE)
            if state.commit >= proposed[state.term]:
                return True
        cluster.sync()
        for message in cluster.take():
            link = links[message.sender, message.recipient]
            entries = message.entries if isinstance(message, AppendRequest) else ()
            begins = link[-1][0] if link else cluster.now
            link.append((begins + LARGE_SECONDS * any(one.data == LARGE for one in entries), message))
        for link in links.values():
            while link and link[0][0] <= cluster.now:
                cluster.arrive(link.popleft()[1])
    return False


@pytest.mark.parametrize("seed", range(10))
def test_the_entry_is_committed_after_a_few_elections(seed):
    assert commits_a_large_entry(Cluster(seed=seed), 60 * ELECTION_S)


def follower_after_timeouts(times, seconds_between=0.0):
    cluster = Cluster()
    for _ in range(times):
        cluster.now += seconds_between
        cluster.arrive(append(1, (0, 0), sender=2))
        cluster.tick(1)
        assert cluster[1].raft.status().role is Role.PRE_CANDIDATE
    cluster.arrive(append(1, (0, 0), sender=2))
    return cluster


def timeout_of(cluster):
    return (cluster[1].raft.next_deadline() - cluster.now) / ELECTION_S


def test_single_timeouts_change_nothing():
    assert timeout_of(follower_after_timeouts(3, BACKOFF_ELECTION_TIMEOUTS * ELECTION_S)) < 2


def test_repeated_timeouts_lengthen_the_timeout_for_one_period():
    cluster = follower_after_timeouts(4)
    assert BACKOFF_FACTOR <= timeout_of(cluster) < 2 * BACKOFF_FACTOR
    cluster.now += BACKOFF_ELECTION_TIMEOUTS * ELECTION_S
    cluster.arrive(append(1, (0, 0), sender=2))
    assert timeout_of(cluster) < 2


def test_a_slow_follower_reacts_to_the_leaders_death_but_not_to_a_failed_call():
    cluster = follower_after_timeouts(2)
    raft = cluster[1].raft
    cluster.suspect(1, 2)
    assert raft.status().leader == 2
    raft.leader_suspected(2, "its process ended", cluster.now, is_dead=True)
    assert raft.status().leader == NOBODY
    assert raft.next_deadline() <= cluster.now + HEARTBEAT_S
