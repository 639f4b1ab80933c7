"""A leader with a hung or slow disk is replaced if, and only if, a quorum of the others does better."""

import random

import pytest

from etcray_bench.simulation.cluster import ELECTION_S, HEARTBEAT_S, Cluster

pytestmark = pytest.mark.slow


def load(cluster, rng, sync_seconds, seconds):
    """Proposes at random times. Each disk writes all that waits, in one sync of its own duration."""
    syncing, end = {}, cluster.now + seconds
    while cluster.now < end:
        for member in cluster.members.values():
            member.stalled = True
            if member.id in syncing and syncing[member.id][0] <= cluster.now:
                member.sync(cluster.now, syncing.pop(member.id)[1])
            if member.writes and member.id not in syncing:
                duration = sync_seconds.get(member.id, 0) * rng.uniform(0.9, 1.1)
                syncing[member.id] = cluster.now + duration, len(member.writes)
        if cluster.leaders() and rng.random() < 0.3:
            cluster.propose(cluster.leaders()[-1].id, b"x")
        cluster.wait(HEARTBEAT_S / 4)


@pytest.mark.parametrize("seed", range(12))
def test_writes_are_applied_again_within_three_election_timeouts(seed):
    rng = random.Random(seed)
    voters = range(1, rng.choice([4, 6]))
    cluster = Cluster(voters, seed=seed, append_delay_s=rng.choice([0, 0.02]))
    cluster.elect(1)
    load(cluster, rng, {}, rng.random())
    disks = dict.fromkeys(voters[: len(voters) // 2], rng.choice([2, 1000]) * ELECTION_S)
    load(cluster, rng, disks, 3 * ELECTION_S)
    (leader,) = cluster.leaders()
    term = leader.raft.state.term
    assert leader.id not in disks
    assert (leader.applied[-1].term, leader.applied[-1].data) == (term, b"x")
    load(cluster, rng, disks, 5 * ELECTION_S)
    assert (cluster.leaders(), leader.raft.state.term) == ([leader], term)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("timeouts", [0.3, 1, 4])
def test_disks_that_are_all_slow_cause_no_election(timeouts, seed):
    cluster = Cluster(seed=seed)
    leader = cluster.elect(1)
    load(cluster, random.Random(seed), dict.fromkeys([1, 2, 3], timeouts * ELECTION_S), 25 * ELECTION_S)
    assert (cluster.leaders(), leader.raft.state.term) == ([leader], 1)
    assert len(leader.applied) > 10


def test_a_leader_stays_if_no_quorum_could_replace_it():
    cluster = Cluster()
    leader = cluster.elect(1)
    cluster.crash(3)
    leader.stalled = True
    cluster.propose(1, b"x")
    cluster.wait(5 * ELECTION_S)
    assert (cluster.leaders(), leader.raft.state.term) == ([leader], 1)
