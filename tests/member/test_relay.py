"""A relay's queue, and the answers that a relay must not pass on as they are."""

from __future__ import annotations

import resource
from functools import partial

import pytest

from etcray.member.consensus import merging
from etcray.member.consensus.merging import GatewayCall, MergeQueue
from etcray.protocol import member as api
from etcray.protocol.methods import Kind
from etcray.support.waiters import Waiter, run
from etcray.transport.link import MemberUnreachableError
from etcray_storage.errors import NOT_CAPABLE, SESSION_EXPIRED
from etcray_storage.protocol.commands import Batch, CommandKind, encode_batch
from etcray_storage.protocol.limits import GATEWAYS_MAX
from tests.member.local_cluster import STEADY, LocalCluster, put_batch
from tests.transport.stream_cluster import StreamCluster, calls_of
from tests.waiting import wait_for


def add(queue, now, count, size=1):
    return [queue.add(now, GatewayCall(None, size, Waiter(), now + 2)) for _ in range(count)]


def test_a_single_gateway_never_waits_and_many_are_held_until_all_are_back():
    queue = MergeQueue()
    for now in (1.0, 1.001):
        add(queue, now, 1)
        assert queue.answered(now, queue.take(now))
    add(queue, 2.0, 3)
    merged = queue.take(2.0)
    add(queue, 2.0, 2)
    assert queue.take(2.0) is None
    queue.answered(2.0, merged)
    add(queue, 2.0, 2)
    assert queue.take(2.0) is None
    assert 2.0 < queue.due_at() <= 2.0 + merging.HOLD_SECONDS_MAX
    add(queue, 2.0, 1)
    assert len(queue.take(2.0)) == 5


def test_a_leader_change_resends_at_once_and_the_former_answer_is_ignored():
    queue = MergeQueue()
    add(queue, 1.0, 2)
    first = queue.take(1.0)
    queue.leader_changed()
    second = queue.take(1.0)
    assert second == first
    assert not queue.answered(1.0, first)
    queue.failed(1.0, second)
    assert queue.take(1.0) is None
    assert [call.attempts for call in queue.take(1.0 + merging.RETRY_SECONDS)] == [3, 3]


def test_the_queue_and_each_merged_call_are_bounded():
    queue = MergeQueue()
    assert add(queue, 1.0, merging.WAITING_CALLS_MAX + 1)[-2:] == [True, False]
    assert add(queue, 3.0, 3, merging.MERGED_BYTES_MAX // 2) == [True] * 3
    assert len(queue.take(3.0)) == 2


def relay_of(cluster):
    follower = next(one for one in cluster.board.members.values() if one is not cluster.leader())
    wait_for(lambda: follower.status().leader or None, "word of the leader")
    return follower


def relayed(batch):
    return api.encode(api.RelayRequest(Kind.PROPOSE, 1, encode_batch(batch)))


@pytest.mark.slow
def test_a_gateway_is_not_told_of_an_expired_session_after_an_attempt_that_it_does_not_know_of(tmp_path):
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        relay, request = relay_of(cluster), relayed(put_batch(7, 1, {b"k": b"v"}))
        assert relay.relay(request).answer.errors == [SESSION_EXPIRED.number]
        before = cluster.leader().status().applied_index
        cluster.board.deaf.add((relay.spec.id, cluster.leader().spec.id))
        steps = relay.waiting_calls[Kind.RELAY](request)
        wait = next(steps)
        wait_for(lambda: cluster.leader().status().applied_index > before + 1 or None, "a second attempt")
        cluster.heal()
        assert wait.waiter.wait(30)
        assert run(steps).outcome is api.Outcome.BUSY


def test_a_merged_call_refuses_only_the_commands_that_are_too_new(tmp_path):
    with LocalCluster(tmp_path, nodes=1) as cluster:
        for session in (1, 2):
            cluster.open_session(session)
        batches = [Batch(1, 1, 0, bytes([max(CommandKind) + 1]), [b""]), put_batch(2, 1, {b"k": b"v"})]
        request = api.encode([encode_batch(batch) for batch in (*batches, batches[1])])
        replies = api.decode_merged_replies(cluster.leader().answer(Kind.PROPOSE_MERGED, request))
        told = [(reply.answer.errors, reply.answer.revisions) for reply in replies]
        assert told == [([NOT_CAPABLE.number], [1]), ([0], [2]), ([0], [2])]


def poll_once(calls):
    """None if the dial fails, as it does when this process pauses for half a second. Gateways dial again."""
    try:
        return api.decode_watch_events(
            calls.call(Kind.WATCH, api.encode(api.WatchPoll(1, False, 1, 0.0)), 30)
        )
    except MemberUnreachableError:
        return None


@pytest.mark.slow
def test_a_member_on_direct_keeps_a_connection_for_each_gateway(tmp_path):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 4 * GATEWAYS_MAX), limits[1]))
    with StreamCluster(tmp_path, nodes=1) as cluster:
        gateways = [calls_of(cluster.spec, cluster.leader().spec.id, "gateway") for _ in range(GATEWAYS_MAX)]
        try:
            replies = [wait_for(partial(poll_once, one), "a connection") for one in gateways]
            assert {reply.revision for reply in replies} == {1}
        finally:
            for one in gateways:
                one.close()
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
