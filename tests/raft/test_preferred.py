"""Who is sent an entry first: no more followers than a majority needs, and never for long."""

from __future__ import annotations

from collections import deque

import pytest

from etcray.raft.messages import AppendRequest
from etcray.raft.preferred import BEHIND_MAX, SLOW_PEER_SECONDS
from etcray_bench.simulation.cluster import HEARTBEAT_S, Cluster
from etcray_storage.protocol.types import Index

DELAY_S = 0.02


def led(voters: int = 3, learners: tuple[int, ...] = ()) -> Cluster:
    """A cluster whose members all have the same log, led by 1."""
    cluster = Cluster(range(1, voters + 1), learners, append_delay_s=DELAY_S)
    cluster.elect(1)
    cluster.wait(2 * HEARTBEAT_S)
    return cluster


def sent(cluster: Cluster) -> dict[int, int]:
    """How many entries are on their way to whom."""
    appends = [message for message in cluster.network if isinstance(message, AppendRequest)]
    assert len({append.recipient for append in appends}) == len(appends)
    return {append.recipient: len(append.entries) for append in appends}


def test_followers_take_turns_and_get_what_they_missed() -> None:
    cluster = led()
    found = []
    for data in (b"a", b"b", b"c"):
        index = cluster.propose(1, data)
        found.append(sent(cluster))
        cluster.settle()
        assert cluster[1].raft.state.commit == index
    assert found == [{2: 1}, {3: 2}, {2: 2}]


def test_as_many_carry_as_a_majority_needs() -> None:
    cluster = led(voters=5, learners=(6,))
    cluster.propose(1, b"a")
    assert sent(cluster) == {2: 1, 3: 1}


def test_what_nobody_needs_any_more_is_sent_a_little_later() -> None:
    cluster = led(learners=(4,))
    index = cluster.propose(1, b"a")
    cluster.settle()
    begun = cluster.now
    assert cluster[3].raft.state.log.last_index == index - 1
    cluster.tick(1)
    assert cluster.now == begun + DELAY_S
    assert sent(cluster) == {3: 1, 4: 1}


def test_a_silent_follower_costs_one_wait() -> None:
    cluster = led()
    cluster.isolate(2)
    cluster.propose(1, b"a")
    assert sent(cluster) == {2: 1}
    cluster.settle()
    begun = cluster.now
    cluster.tick(1)
    assert cluster.now == begun + DELAY_S
    cluster.settle()
    for data in (b"b", b"c"):
        index = cluster.propose(1, data)
        cluster.settle()
        assert cluster[1].raft.state.commit == index
    assert cluster.now == begun + DELAY_S


def test_a_slow_follower_is_sent_everything_at_once_until_it_is_trusted_again() -> None:
    cluster = led()
    cluster[2].stalled = True
    cluster.propose(1, b"a")
    cluster.settle()
    cluster.now += 2 * DELAY_S
    cluster.tick_due()
    cluster[2].stalled = False
    cluster.settle()  # it has answered, late
    cluster.propose(1, b"b")
    assert sent(cluster) == {2: 1, 3: 1}
    cluster.settle()
    cluster.wait(SLOW_PEER_SECONDS)
    cluster.propose(1, b"c")
    assert sent(cluster) == {2: 1}


def answered_at_once(cluster: Cluster, far: set[int], requests: int, is_read: bool = False) -> list[bool]:
    """A request each millisecond. Messages to the far members take 15 ms, and all others no time."""
    delayed, found = deque(), []
    for _ in range(requests):
        cluster.now += 0.001
        cluster.tick_due()
        number = cluster.read(1) if is_read else cluster.propose(1, b"a")
        while cluster.network:
            delayed += [(cluster.now + 0.015, one) for member in far for one in cluster.take(1, member)]
            cluster.deliver()
            cluster.sync()
        leader = cluster[1]
        found.append(number in dict(leader.answered) if is_read else leader.raft.state.commit == number)
        while delayed and delayed[0][0] <= cluster.now:
            cluster.arrive(delayed.popleft()[1])
        cluster.sync()
    cluster.network += [message for _, message in delayed]
    cluster.settle()
    return found


@pytest.mark.slow
@pytest.mark.parametrize("is_read", [False, True], ids=["writes", "reads"])
@pytest.mark.parametrize(("voters", "far"), [(3, {2}), (5, {2, 4})])
def test_far_followers_do_not_slow_a_near_majority(voters: int, far: set[int], is_read: bool) -> None:
    found = answered_at_once(led(voters), far, 300, is_read)
    assert not all(found[:50])
    assert all(found[100:])


def test_far_followers_carry_where_no_near_majority_exists() -> None:
    cluster = led(voters=5)
    assert not any(answered_at_once(cluster, {2, 3, 4}, 100))
    cluster.propose(1, b"b")
    assert len(sent(cluster).keys() & {2, 3, 4}) >= 1


def test_a_follower_carries_again_once_it_answers_quickly() -> None:
    cluster = led()
    answered_at_once(cluster, {2}, 100)
    answered_at_once(cluster, set(), 20)
    found = []
    for data in (b"c", b"d"):
        cluster.propose(1, data)
        found += sent(cluster)
        cluster.settle()
    assert sorted(found) == [2, 3]


def test_who_is_far_behind_does_not_wait_for_its_turn() -> None:
    cluster = led()
    leader = cluster[1]
    for _ in range(BEHIND_MAX):
        leader.raft.propose(b"x", cluster.now)
    cluster.propose(1, b"y")
    assert sent(cluster) == {2: BEHIND_MAX + 1, 3: BEHIND_MAX + 1}


def test_a_read_asks_as_many_as_a_majority_needs() -> None:
    cluster = led()
    token = cluster.read(1)
    assert sent(cluster) == {2: 0}
    cluster.settle()
    assert cluster[1].answered[-1][0] == token
    cluster.tick(1)
    assert cluster.now >= HEARTBEAT_S, "the others need not hear of it"


def test_everybody_is_told_at_once_while_leadership_goes_on_its_way() -> None:
    cluster = led()
    cluster.propose(1, b"a")
    assert sent(cluster) == {2: 1}
    cluster.transfer_leadership(1, to=3)
    assert sent(cluster) == {2: 1, 3: 1}


def test_a_follower_that_is_ahead_of_a_candidate_campaigns_itself() -> None:
    """After the leader's death the one that carried the last entry must win; it need not wait for long."""
    cluster = led()
    index = cluster.propose(1, b"a")
    cluster.settle()
    cluster.crash(1)
    assert cluster[3].raft.state.log.last_index == Index(index - 1)
    for member in (2, 3):
        cluster.suspect(member, 1)
    cluster[3].raft.state.election_deadline = cluster.now
    cluster.tick(3)
    cluster.settle()
    begun = cluster.now
    cluster.tick_due()
    cluster.settle()
    assert cluster.leaders()[-1].id == 2
    assert cluster.now == begun
