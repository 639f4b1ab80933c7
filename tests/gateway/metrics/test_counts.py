"""Members' counters of peer calls and their failures, and the gateways' sampled timing of calls."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray.gateway.grpc.tally import ALL_TIMED, TIMED_EVERY, Tally
from etcray.member.member import Member
from etcray.protocol.counts import MemberCounts
from tests.member.local_cluster import STEADY, LocalCluster, put_batch
from tests.waiting import wait_for

SESSION = 9


def counts_of(member: Member) -> MemberCounts:
    counts = member.status().counts
    assert counts is not None
    return counts


@pytest.mark.slow
def test_failed_calls_to_a_peer_are_counted_by_the_caller(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        cluster.open_session(SESSION)
        cluster.propose(put_batch(SESSION, 1, {b"key": b"v"}))
        leader = cluster.leader()

        def after_all_answered() -> MemberCounts | None:
            counts = counts_of(leader)
            # A put needs one of the two followers: the other may answer later.
            answered = [peer.is_connected and sum(peer.round_trips.counts) for peer in counts.peers]
            return counts if all(answered) else None

        before = wait_for(after_all_answered, "an answer of each follower")
        assert before.leader_changes >= 1
        away = before.peers[0].member
        cluster.isolate(away)

        def failures() -> int | None:
            (peer,) = [peer for peer in counts_of(leader).peers if peer.member == away]
            return (
                peer.failures
                if peer.failures > before.peers[0].failures + 1 and not peer.is_connected
                else None
            )

        wait_for(failures, "failures")
        assert next(peer for peer in counts_of(leader).peers if peer.member != away).is_connected
        follower = next(
            member
            for member in cluster.board.members.values()
            if member.spec.id not in (away, leader.spec.id)
        )
        changes = counts_of(follower).leader_changes
        cluster.heal()
        cluster.stop(leader.spec.id)
        cluster.leader()
        wait_for(lambda: counts_of(follower).leader_changes > changes or None, "word of another leader")


def test_a_weighted_sample_of_many_calls_is_timed() -> None:
    tally, timed = Tally(), 0
    for number in range(1, 20 * ALL_TIMED):
        if times := tally.begin():
            timed += 1
            tally.took.note(0.003, times)
        assert abs(sum(tally.took.counts) - number) <= TIMED_EVERY
    assert timed < 3 * ALL_TIMED
    assert tally.took.counts[2] == sum(tally.took.counts)
