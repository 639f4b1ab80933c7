"""Reads find somebody who may answer them, and are never stale when they must not be."""

from __future__ import annotations

import random

import pytest

from etcray.gateway.dispatch.batch_policy import HOLD_SECONDS_MAX
from etcray.gateway.dispatch.reads import ANSWER_BYTES, Reads
from etcray.gateway.dispatch.routing import (
    AWAY_SECONDS,
    BEHIND_SECONDS,
    CATCH_UP_SECONDS,
    CHECK_SECONDS,
    REQUEST_SECONDS,
    SILENCE_SECONDS,
    UNCHECKED_SECONDS,
    BatchRouter,
    BatchType,
    Send,
)
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray_storage.errors import EtcdError
from etcray_storage.protocol import limits
from etcray_storage.protocol.commands import ReadKind
from etcray_storage.protocol.types import Term
from tests.gateway.simulated_cluster import MEMBERS, SimulatedCluster


def test_linearizable_reads_follow_the_leader() -> None:
    sim = SimulatedCluster(random.Random(1))
    sim.put("a")
    sim.run_until_settled(1)
    sim.get("a", "one")
    sim.run_until_settled(2)
    sim.elect(MEMBERS[1])
    sim.get("a", "two")
    sim.run_until_settled(3)
    reads = [send for send in sim.sends if send.type is BatchType.READ_LINEARIZABLE]
    assert [send.member for send in reads] == [MEMBERS[0], MEMBERS[0], MEMBERS[1]]
    assert all(api.decode_read_request(send.data).linearizable for send in reads)
    assert sim.settled["two"].error is None


def test_reads_of_one_moment_travel_together() -> None:
    sim = SimulatedCluster(random.Random(1))
    for ticket in range(100):
        sim.get("a", ticket)
    sim.run_until_settled(100)
    assert len(sim.sends) == 1


def test_second_answer_to_one_batch_changes_nothing() -> None:
    router = BatchRouter(MEMBERS)
    reads = Reads(router, linearizable=False)
    reads.submit(0.0, ReadKind.RANGE, b"", "ticket")
    reads.advance(0.0)
    (send,) = router.sends(0.0)
    reply = api.ReadReply(api.Outcome.ANSWERED, MEMBERS[0], Term(1), send.member, [5], [0], [b"body"])
    assert [one.body for one in reads.answered(0.0, send.batch_id, reply)] == [b"body"]
    assert reads.answered(0.0, send.batch_id, reply) == []
    assert reads.pending_count == 0


def test_serializable_reads_stay_with_one_member_until_it_is_silent() -> None:
    router = BatchRouter(MEMBERS)
    reads = Reads(router, linearizable=False)
    reads.submit(0.0, ReadKind.RANGE, b"", "ticket")
    reads.advance(0.0)
    (first,) = router.sends(0.0)
    router.tick(SILENCE_SECONDS / 2)
    assert router.sends(SILENCE_SECONDS / 2) == []
    router.tick(SILENCE_SECONDS)
    (second,) = router.sends(SILENCE_SECONDS)
    assert second.member != first.member
    router.unreachable(SILENCE_SECONDS, second)
    (third,) = router.sends(SILENCE_SECONDS)
    assert third.member not in (first.member, second.member)


def serializable_read_at(router: BatchRouter, now: float) -> Send:
    """One more, as it leaves."""
    router.add(BatchType.READ_SERIALIZABLE, b"")
    (send,) = router.sends(now)
    return send


def test_a_member_on_this_host_answers_serializable_reads_unless_it_is_behind_or_away() -> None:
    leader, here, _ = MEMBERS
    router = BatchRouter(MEMBERS)
    router.local_members = frozenset({here})
    router.observe_leader(leader, leader, Term(1))
    router.returned(5)
    first = serializable_read_at(router, 0.0)
    assert first.member == here
    assert router.behind(0.0, first, 4)
    (again,) = router.sends(0.0)
    assert (again.batch_id, again.member) == (first.batch_id, leader)
    router.returned(6)
    assert not router.behind(0.0, again, 5), "what was returned while the read was under way is no floor"
    assert serializable_read_at(router, BEHIND_SECONDS / 2).member == leader
    later = serializable_read_at(router, BEHIND_SECONDS)
    assert later.member == here
    router.unreachable(BEHIND_SECONDS, later)
    (again,) = router.sends(BEHIND_SECONDS)
    assert (again.batch_id, again.member) == (later.batch_id, leader)
    assert serializable_read_at(router, 2 * BEHIND_SECONDS).member == leader
    assert serializable_read_at(router, BEHIND_SECONDS + AWAY_SECONDS).member == here


def test_without_a_leader_a_serializable_read_looks_for_a_member_that_is_not_behind() -> None:
    router = BatchRouter(MEMBERS)
    router.returned(5)
    send, now, asked = serializable_read_at(router, 0.0), 0.0, set()
    while router.behind(now, send, 4):
        asked.add(send.member)
        now += 0.25
        assert router.should_probe(now), "a new leader is not behind for long"
        (send,) = router.sends(now)
    assert (asked, now) == (set(MEMBERS), CATCH_UP_SECONDS)
    assert not router.behind(now, serializable_read_at(router, now), 4), "the next one does not wait again"
    assert not router.behind(now, serializable_read_at(router, now), 5)
    assert not router.behind(now, serializable_read_at(router, now), 0), "a list of members has none"
    assert router.behind(now, serializable_read_at(router, now), 4), "another outage"


def test_a_leader_on_this_host_is_asked_itself() -> None:
    router = BatchRouter(MEMBERS)
    router.local_members = frozenset(MEMBERS)
    router.observe_leader(MEMBERS[2], MEMBERS[2], Term(1))
    assert serializable_read_at(router, 0.0).member == MEMBERS[2]


def test_read_that_nobody_answers_times_out() -> None:
    sim = SimulatedCluster(random.Random(1))
    sim.dead = set(MEMBERS)
    sim.get("a", "ticket")
    sim.advance()
    sim.pass_time(REQUEST_SECONDS)
    error = sim.settled["ticket"].error
    assert error is not None
    assert error.message == "etcdserver: request timed out"
    assert sim.reads.pending_count == 0


def test_reads_over_the_limit_are_refused() -> None:
    reads = Reads(BatchRouter(MEMBERS), linearizable=True)
    for number in range(limits.READS_PENDING_MAX):
        reads.submit(0.0, ReadKind.RANGE, b"", number)
    with pytest.raises(EtcdError, match="too many requests"):
        reads.submit(0.0, ReadKind.RANGE, b"", "one more")


def test_a_batch_has_only_as_many_reads_as_have_room_in_one_answer() -> None:
    router = BatchRouter(MEMBERS)
    reads = Reads(router, linearizable=False)

    def ask(count: int) -> list[int]:
        """Reads in each batch that leaves."""
        for number in range(count):
            reads.submit(0.0, ReadKind.RANGE, b"", number)
        reads.advance(HOLD_SECONDS_MAX)
        sizes = []
        for send in router.sends(0.0):
            sizes.append(len(api.decode_read_request(send.data).requests))
            under_way.append((send, sizes[-1]))
        return sizes

    def answer(body: bytes) -> None:
        for send, count in under_way:
            zeros = [0] * count
            reply = api.ReadReply(
                api.Outcome.ANSWERED, MEMBERS[0], Term(1), send.member, zeros, zeros, [body] * count
            )
            reads.answered(0.0, send.batch_id, reply)
        under_way.clear()

    under_way: list[tuple[Send, int]] = []
    assert ask(100) == [100]
    answer(b"x" * (ANSWER_BYTES // 10))
    assert ask(25) == [10, 10], "the others leave with whoever comes meanwhile"
    answer(b"x" * (ANSWER_BYTES // 10))
    assert ask(0) == [5]
    answer(b"x" * (2 * ANSWER_BYTES))
    assert ask(3) == [1, 1, 1]
    answer(b"small")
    assert ask(100) == [100]


def test_batches_of_a_removed_member_go_elsewhere() -> None:
    router = BatchRouter(MEMBERS)
    router.observe_leader(MEMBERS[0], MEMBERS[0], Term(1))
    router.add(BatchType.READ_LINEARIZABLE, b"")
    (first,) = router.sends(0.0)
    router.set_members(MEMBERS[1:])
    assert router.sends(0.0) == [], "nobody leads yet"
    router.observe_leader(MEMBERS[1], MEMBERS[1], Term(2))
    (second,) = router.sends(0.0)
    assert (first.member, second.member) == (MEMBERS[0], MEMBERS[1])


def checked_read(followers):
    """A router whose leader is member 1 in term 4, the sends of one read, and the leader's reply."""
    router = BatchRouter(range(1, 6))
    router.observe_leader(1, 1, 4)
    router.quorum = followers
    router.add(BatchType.READ_LINEARIZABLE, b"reads")
    return router, router.sends(0.0), api.ReadReply(api.Outcome.ANSWERED, 1, 4, 1, [7], [0], [b""])


@pytest.mark.parametrize("place", range(3))
def test_a_checked_read_is_used_only_after_the_leader_and_all_followers_have_answered(place):
    router, (read, *checks), reply = checked_read((2, 5))
    assert api.decode_checked_read(read.data) == api.CheckedRead(4, (2, 5), b"reads")
    assert [(one.kind, one.member) for one in checks] == [(Kind.TERM, 2), (Kind.TERM, 5)]
    steps = [lambda one=one: router.checked_term(0.0, one, 4) for one in checks]
    steps.insert(place, lambda: router.checked_reply(0.0, read, reply))
    assert [step() for step in steps] == [None, None, (read, reply)]


@pytest.mark.parametrize("follower", ["has a later term", "fails", "is silent"])
def test_an_unconfirmed_read_is_resent_plain_and_so_are_the_next(follower):
    router, (read, check), reply = checked_read((2,))
    assert router.checked_reply(0.0, read, reply) is None
    if follower == "has a later term":
        assert router.checked_term(0.0, check, 5) is None
    elif follower == "fails":
        router.unreachable(0.0, check)
    else:
        router.tick(CHECK_SECONDS)
    router.add(BatchType.READ_LINEARIZABLE, b"next")
    assert [(one.kind, one.member, one.data) for one in router.sends(1.0)] == [
        (Kind.READ, 1, b"reads"),
        (Kind.READ, 1, b"next"),
    ]
    assert router.checked_term(1.0, check, 4) is None
    router.add(BatchType.READ_LINEARIZABLE, b"later")
    assert [one.kind for one in router.sends(1.0 + UNCHECKED_SECONDS)] == [Kind.CHECKED_READ, Kind.TERM]
