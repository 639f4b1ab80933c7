"""What keeps a slow cluster from getting more work: no resends, no requests of clients that have left."""

from __future__ import annotations

import asyncio
import random

import pytest

from etcray.gateway.dispatch.budget import Budget
from etcray.gateway.dispatch.proposals import QUICK_ROUND_SECONDS
from etcray.gateway.dispatch.reads import Reads
from etcray.gateway.dispatch.routing import (
    REQUEST_SECONDS,
    RESEND_SECONDS,
    SENT_BYTES_PER_SECOND_MIN,
    SILENCE_SECONDS,
    BatchRouter,
    BatchType,
    pause_after_poll,
)
from etcray.protocol import member as api
from etcray.protocol.tuning import DEFAULT_TUNING
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol import commands
from etcray_storage.protocol.commands import CommandKind, ReadKind
from etcray_storage.protocol.types import NOBODY, Term
from tests.gateway.simulated_cluster import MEMBERS
from tests.gateway.test_proposals import opened

LEADER = MEMBERS[0]


@pytest.mark.parametrize("batch_type", BatchType)
def test_a_call_is_sent_again_only_once_its_member_no_longer_works_on_it(batch_type):
    router = BatchRouter(MEMBERS)
    router.observe_leader(LEADER, LEADER, Term(1))
    router.add(batch_type, b"", 17)
    assert len(router.sends(0.0)) == 1
    for step in range(1, 300):
        now = step * SILENCE_SECONDS / 2
        router.working(now, LEADER, (5, 17))
        router.tick(now)
        assert router.sends(now) == []
        assert not router.should_probe(now)
    now += RESEND_SECONDS
    router.working(now, LEADER, (5,))
    router.working(now, MEMBERS[1], (17,))
    router.tick(now)
    assert len(router.sends(now)) == 1


def polls_during(router, begin, seconds):
    return [now for step in range(int(seconds * 100)) if router.should_probe(now := begin + step / 100)]


def test_a_cluster_that_answers_slowly_is_not_polled_and_a_quick_one_soon_again():
    router = BatchRouter(MEMBERS)
    router.observe_leader(LEADER, LEADER, Term(1))
    now, polls = 0.0, []
    for seconds in [0.6] * 5 + [0.01] * 5 + [0.6]:
        number = router.add(BatchType.PROPOSE, b"")
        router.sends(now)
        polls.append(bool(polls_during(router, now, seconds)))
        now += seconds
        router.measure_round(now, number)
        router.answered(number, LEADER, LEADER, Term(1))
    assert polls == [True, *[False] * 9, True]


@pytest.mark.parametrize("size", [0, 500_000, 2_000_000])
def test_the_polls_for_a_large_batch_begin_after_its_transfer_time(size):
    router = BatchRouter(MEMBERS)
    router.observe_leader(LEADER, LEADER, Term(1))
    router.add(BatchType.PROPOSE, bytes(size))
    router.sends(0.0)
    due = SILENCE_SECONDS + size / SENT_BYTES_PER_SECOND_MIN
    assert polls_during(router, 0.0, 2)[0] == pytest.approx(due, abs=0.04)


@pytest.mark.parametrize("is_elected_again", [False, True])
def test_a_leader_that_has_stepped_down_is_not_sent_the_batch_again_on_the_word_of_others(is_elected_again):
    router = BatchRouter(MEMBERS)
    router.observe_leader(LEADER, LEADER, Term(1))
    router.add(BatchType.PROPOSE, b"")
    (send,) = router.sends(0.0)
    router.refused(0.1, send, NOBODY, Term(1))
    router.observe_leader(MEMBERS[1], LEADER, Term(1))
    assert router.sends(1.0) == []
    successor = LEADER if is_elected_again else MEMBERS[2]
    router.observe_leader(MEMBERS[1], successor, Term(2))
    assert [send.member for send in router.sends(1.0)] == [successor]


def test_only_a_slow_poll_is_followed_by_a_pause_and_that_ends_before_a_resend():
    assert pause_after_poll(0.0) == pause_after_poll(0.05) == 0
    assert 0.3 < pause_after_poll(0.3) <= pause_after_poll(60.0) < RESEND_SECONDS


def test_polls_become_rare_while_there_is_no_leader_and_are_quick_the_next_time():
    router = BatchRouter(MEMBERS)
    for begin in (0.0, 100.0):
        number = router.add(BatchType.PROPOSE, b"")
        polls = polls_during(router, begin, 10)
        assert sum(at < begin + 0.2 for at in polls) == 4
        assert len(polls) < 45
        router.remove(number)


def test_reads_wait_while_the_cluster_works_and_time_out_when_it_stops():
    router = BatchRouter(MEMBERS)
    router.observe_leader(LEADER, LEADER, Term(1))
    reads = Reads(router, linearizable=True)
    reads.submit(0.0, ReadKind.RANGE, b"", "sent")
    reads.advance(0.0)
    (send,) = router.sends(0.0)
    reads.submit(0.0, ReadKind.RANGE, b"", "queued")
    router.working(60.0, LEADER, (api.decode_read_request(send.data).call,))
    assert reads.tick(60.0) == []
    assert {one.ticket for one in reads.tick(60.0 + REQUEST_SECONDS)} == {"sent", "queued"}


def test_reads_of_clients_that_have_left_are_not_sent():
    router = BatchRouter(MEMBERS)
    reads = Reads(router, linearizable=False)
    reads.is_over = lambda ticket: ticket != 7
    for number in range(5_000):
        reads.submit(0.0, ReadKind.RANGE, b"%d" % number, number)
    reads.advance(SILENCE_SECONDS)
    assert [api.decode_read_request(send.data).requests for send in router.sends(1.0)] == [[b"7"]]
    assert reads.pending_count == 1


def test_writes_of_clients_that_have_left_are_not_sent():
    sim = opened()
    sim.proposals.is_over = lambda ticket: ticket != "k7"
    for number in range(5_000):
        sim.put(f"k{number}")
    sim.pass_time(2 * SILENCE_SECONDS)
    sim.run_until_settled(2)
    assert [len(commands.decode_batch(send.data).requests) for send in sim.sends] == [1]
    assert (sim.version_of("k7"), sim.version_of("k8"), sim.proposals.pending_count) == (1, 0, 0)


def test_full_batches_overlap_unless_the_cluster_is_slow():
    sim = opened()
    request = rpc.PutRequest(key=b"k", value=random.Random(1).randbytes(1_000_000)).SerializeToString()
    for number in range(20):
        sim.proposals.submit(sim.now, CommandKind.PUT, request, number)
    sim.advance()
    assert len(sim.sends) == DEFAULT_TUNING.gateway_batches_in_flight
    sim.pass_time(2 * QUICK_ROUND_SECONDS)
    sim.run_until_settled(1 + 2 * len(sim.sends))
    assert len(sim.sends) == DEFAULT_TUNING.gateway_batches_in_flight
    sim.advance()
    assert len(sim.sends) == DEFAULT_TUNING.gateway_batches_in_flight + 1
    sim.run_until_settled(21)


def test_a_budget_goes_by_rank_and_survives_cancellation():
    async def story():
        budget, order = Budget(10), []

        async def use(name, amount, rank):
            async with budget.take(amount, rank):
                order.append((name, budget.taken))
                await asyncio.sleep(0)

        async with budget.take(10):
            wishes = [("huge", 50, 2), ("cancelled", 1, 0), ("a", 6, 1), ("b", 4, 1), ("granted", 1, 0)]
            tasks = {wish[0]: asyncio.create_task(use(*wish)) for wish in wishes}
            await asyncio.sleep(0)
            tasks["cancelled"].cancel()
        tasks["granted"].cancel()  # before it could run
        await asyncio.wait(tasks.values())
        assert [name for name, _ in order] == ["a", "b", "huge"]
        assert [taken <= 10 for _, taken in order] == [True, True, False]
        assert (order[-1], budget.taken) == (("huge", 50), 0)

    asyncio.run(story())
