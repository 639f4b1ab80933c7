"""Three real members: replication, failover, recovery, snapshots, without Ray."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcray.protocol.member import Outcome, ProposeReply, ReadReply, ReadRequest, decode_read_reply, encode
from etcray.protocol.methods import Kind
from etcray.protocol.spec import Timing, Upkeep
from etcray.support.waiters import run
from etcray.transport.link import MemberUnreachableError
from etcray_storage.proto.rpc_pb2 import RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse
from etcray_storage.protocol import limits, versions
from etcray_storage.protocol.commands import Batch, ReadKind, encode_batch
from etcray_storage.protocol.types import MemberId
from tests.member.local_cluster import STEADY, LocalCluster, put_batch, range_request
from tests.waiting import WAIT_SECONDS, wait_for

SESSION = 77


@pytest.mark.slow
def test_a_put_is_answered_and_read_back_on_every_member(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)
        reply = cluster.put(SESSION, 1, b"key", b"value")
        assert reply.answer is not None
        assert (reply.answer.revisions, reply.answer.errors) == ([2], [0])
        assert cluster.get(b"key") == b"value"
        assert cluster.wait_until_equal() == {b"key": b"value"}


def test_a_single_member_serves_alone(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        cluster.open_session(SESSION)
        cluster.put(SESSION, 1, b"key", b"value")
        assert cluster.get(b"key") == b"value"


def test_a_member_that_is_not_open_has_nothing_to_say_to_its_peers(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        member = cluster.leader()
        cluster.stop(member.spec.id)
        with pytest.raises(MemberUnreachableError, match="is closed"):
            member.answer(Kind.MESSAGES, b"whatever")


@pytest.mark.slow
def test_a_batch_that_arrives_twice_is_applied_once(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        cluster.open_session(SESSION)
        batch = put_batch(SESSION, 1, {b"a": b"1", b"b": b"2"})
        first, second = cluster.propose(batch), cluster.propose(batch)
        assert first.answer == second.answer
        assert first.answer is not None
        assert first.answer.revisions == [2, 3]
        assert cluster.leader().status().revision == 3


@pytest.mark.slow
def test_followers_refuse_proposals_and_name_the_leader(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)

        def ask_followers() -> tuple[MemberId, list[ProposeReply | ReadReply]] | None:
            leader = cluster.leader()
            term = leader.status().term
            cluster.wait_until_equal()  # so every follower has heard the leader
            replies: list[ProposeReply | ReadReply] = []
            for member in cluster.board.members.values():
                if member is not leader:
                    replies.append(member.propose(encode_batch(put_batch(SESSION, 1, {b"k": b"v"}))))
                    replies.append(member.read(range_request(b"k", linearizable=True)))
            is_same = cluster.leader() is leader and leader.status().term == term
            return (leader.spec.id, replies) if is_same else None

        leader_id, replies = wait_for(ask_followers, "a leader that stays while the followers are asked")
        assert [(reply.outcome, reply.leader) for reply in replies] == [(Outcome.NOT_LEADER, leader_id)] * 4


@pytest.mark.slow
def test_everything_is_there_after_all_members_were_stopped(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)
        expected = {}
        for sequence in range(1, 51):
            key, value = b"key%d" % (sequence % 10), b"value%d" % sequence
            cluster.put(SESSION, sequence, key, value)
            expected[key] = value
        revision = cluster.leader().status().revision
        cluster.stop_all()
        for spec in cluster.spec.members:
            cluster.start(spec.id)
        cluster.leader()
        assert cluster.wait_until_equal() == expected
        assert cluster.leader().status().revision == revision
        # The remembered answers survive as well: a retry over the restart changes nothing.
        cluster.put(SESSION, 50, b"key0", b"value50")
        assert cluster.leader().status().revision == revision


@pytest.mark.slow
def test_writers_over_leader_changes_lose_nothing_and_apply_nothing_twice(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)
        done = threading.Event()
        answered: list[int] = []

        def write() -> None:
            sequence = 0
            while not done.is_set():
                sequence += 1
                batch = put_batch(SESSION, sequence, {b"n": b"%d" % sequence}, acknowledged=sequence - 1)
                reply = cluster.propose(batch)
                assert reply.answer is not None
                answered.extend(reply.answer.revisions)

        writer = threading.Thread(target=write)
        writer.start()
        try:
            for _ in range(4):
                leader = cluster.leader().spec.id
                cluster.isolate(leader)
                enough = len(answered) + 20
                wait_for(
                    lambda enough=enough: len(answered) >= enough or not writer.is_alive(), "20 more writes"
                )
                assert len(answered) >= enough
                cluster.heal()
        finally:
            done.set()
            writer.join()
        # One put each, in order: a write that was applied twice would leave a hole.
        assert answered == list(range(2, 2 + len(answered)))
        assert cluster.wait_until_equal() == {b"n": b"%d" % len(answered)}


@pytest.mark.slow
def test_a_deposed_leader_answers_no_linearizable_read(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)
        cluster.put(SESSION, 1, b"key", b"old")
        deposed = cluster.leader()
        cluster.isolate(deposed.spec.id)
        cluster.put(SESSION, 2, b"key", b"new")
        reply = deposed.read(range_request(b"key", linearizable=True))
        assert reply.outcome is Outcome.NOT_LEADER
        cluster.heal()
        assert cluster.get(b"key") == b"new"


@pytest.mark.slow
def test_a_lost_reply_is_made_up_for(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)
        leader = cluster.leader().spec.id
        others = [spec.id for spec in cluster.spec.members if spec.id != leader]
        cluster.isolate(others[0])
        cluster.board.deaf = {(leader, others[1])}
        threading.Timer(0.3, cluster.heal).start()
        cluster.put(SESSION, 1, b"key", b"value")
        assert cluster.wait_until_equal() == {b"key": b"value"}


@pytest.mark.parametrize("stop_first", [False, True], ids=["cut off", "stopped"])
@pytest.mark.parametrize(
    "version", [versions.FIRST, versions.NEWEST], ids=["first version", "newest version"]
)
@pytest.mark.slow
def test_a_member_that_lags_behind_the_log_is_brought_back_by_a_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stop_first: bool, version: int
) -> None:
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_ENTRIES", 5)
    monkeypatch.setattr("etcray.member.snapshots.sender.STREAM_CHUNK_BYTES", 1000)
    with LocalCluster(tmp_path, upkeep=Upkeep(cluster_version=version)) as cluster:
        cluster.open_session(SESSION)
        leader = cluster.leader()
        lagging = next(spec.id for spec in cluster.spec.members if spec.id != leader.spec.id)
        if stop_first:
            cluster.stop(lagging)
        else:
            cluster.isolate(lagging)
        expected = {}
        for sequence in range(1, 101):
            key, value = b"key%d" % sequence, b"value%d" % sequence
            cluster.put(SESSION, sequence, key, value)
            expected[key] = value

        cluster.trim_logs()
        if stop_first:
            cluster.start(lagging)
        else:
            cluster.heal()
        cluster.put(SESSION, 101, b"last", b"one")
        expected[b"last"] = b"one"
        assert cluster.wait_until_equal() == expected
        cluster.stop(lagging)
        cluster.start(lagging)
        assert cluster.wait_until_equal() == expected


@pytest.mark.slow
def test_a_request_of_the_largest_size_is_replicated(tmp_path: Path) -> None:
    with LocalCluster(tmp_path) as cluster:
        cluster.open_session(SESSION)
        value = bytes(range(256)) * (limits.REQUEST_BYTES_MAX // 256)
        cluster.put(SESSION, 1, b"large", value)
        assert cluster.wait_until_equal() == {b"large": value}


def test_a_transaction_reads_several_old_revisions_at_once(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, nodes=1) as cluster:
        cluster.open_session(SESSION)
        for sequence in range(1, 6):
            cluster.put(SESSION, sequence, b"a", b"a%d" % sequence)
        opened = cluster.leader()._opened
        assert opened is not None
        opened.storage.flush()
        ranges = [
            RequestOp(request_range=RangeRequest(key=b"a", revision=revision)) for revision in (2, 3, 4, 5)
        ]
        txn = TxnRequest(success=ranges).SerializeToString()
        one = RangeRequest(key=b"a", revision=3).SerializeToString()
        kinds = bytes([ReadKind.RANGE, ReadKind.TXN, ReadKind.RANGE])
        reply = decode_read_reply(
            encode(cluster.leader().read(encode(ReadRequest(True, kinds, [one, txn, one]))))
        )
        assert reply.errors == [0, 0, 0]
        assert RangeResponse.FromString(reply.bodies[0]).kvs[0].value == b"a2"
        values = [
            response.response_range.kvs[0].value
            for response in TxnResponse.FromString(reply.bodies[1]).responses
        ]
        assert values == [b"a1", b"a2", b"a3", b"a4"]
        assert reply.bodies[2] == reply.bodies[0]


@pytest.mark.slow
def test_members_that_are_told_of_the_leaders_death_do_not_wait_for_the_timeout(tmp_path: Path) -> None:
    patient = Timing(heartbeat_ms=50, election_ms=300_000)
    with LocalCluster(tmp_path, timing=patient) as cluster:
        cluster.open_session(SESSION)
        died = cluster.leader().spec.id
        cluster.isolate(died)
        for member in cluster.board.members.values():
            member.member_died(died)
        assert cluster.put(SESSION, 1, b"key", b"value").member != died


@pytest.mark.slow
def test_a_leader_that_stops_hands_over_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcray.member.consensus.calls.TRANSFER_BEFORE_STOP_SECONDS", WAIT_SECONDS)
    patient = Timing(heartbeat_ms=50, election_ms=300_000)
    with LocalCluster(tmp_path, timing=patient) as cluster:
        cluster.open_session(SESSION)
        first = cluster.leader().spec.id
        cluster.stop(first)
        assert cluster.put(SESSION, 1, b"key", b"value").member != first


@pytest.mark.slow
def test_a_trickle_of_writes_leaves_a_bounded_number_of_log_files(tmp_path, monkeypatch):
    monkeypatch.setattr("etcray.member.storage.LOG_CATCH_UP_FILES", 4)
    with LocalCluster(tmp_path, 1) as cluster:
        cluster.open_session(SESSION)
        storage = cluster.leader()._require_open().storage
        log = storage.log
        log.journal_seconds = 0
        for sequence in range(1, 9):
            cluster.put(SESSION, sequence, b"key", b"value")
            wait_for(lambda: log.first_in_newest(1) > log.last_index or None, "a new journal")
            storage.flush()
            assert len({path.stem for path in log.directory.glob("log-*")}) <= 4
        assert log.first_index < log.last_index


def test_a_batch_that_is_resent_on_its_way_enters_the_log_once(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        cluster.open_session(SESSION)
        opened, batch = cluster.leader()._require_open(), put_batch(SESSION, 1, {b"resent": b""})
        calls = [opened.calls.propose(encode_batch(batch)) for _ in range(3)]
        with opened.applier._apply_lock:
            waits = [next(call) for call in calls]
        assert all(wait.waiter.wait(30) for wait in waits)
        assert [run(call).answer.revisions for call in calls] == [[2]] * 3
        log = opened.storage.log
        assert sum(b"resent" in entry.data for entry in log.entries(1, log.last_index, 10**6)) == 1


def test_large_batches_wait_their_turn_and_small_ones_pass(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        cluster.open_session(SESSION)
        opened = cluster.leader()._require_open()
        batches = [
            Batch(SESSION, sequence, 0, one.kinds, one.requests)
            for sequence, size in [(1, 10**6), (2, 10**6), (2, 10**6), (3, 1)]
            for one in [put_batch(SESSION, sequence, {b"turn": bytes(size)})]
        ]
        calls = [opened.calls.propose(encode_batch(batch)) for batch in batches]
        waits = [next(call) for call in calls]
        assert all(waits[place].waiter.wait(30) for place in (0, 3))
        assert [run(call).answer.revisions for call in calls] == [[2], [4], [4], [3]]
        log = opened.storage.log
        assert sum(b"turn" in entry.data for entry in log.entries(1, log.last_index, 10**7)) == 3


@pytest.mark.slow
def test_a_leader_whose_log_hangs_gives_way_reports_it_and_catches_up(tmp_path, monkeypatch):
    with LocalCluster(tmp_path, timing=STEADY) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.expect_elections()
        cluster.open_session(SESSION)
        sick, recovered = cluster.leader(), threading.Event()
        log = sick._require_open().storage.log
        append = log.append
        monkeypatch.setattr(log, "append", lambda record: recovered.wait() and append(record))
        try:
            pool.submit(cluster.put, SESSION, 1, b"first", b"1")
            wait_for(lambda: sick.status().stall == "a write to its log" or None, "the report")
            wait_for(lambda: sick.status().leader not in (0, sick.spec.id) or None, "another leader")
            cluster.put(SESSION, 2, b"second", b"2")
        finally:
            recovered.set()
        assert cluster.wait_until_equal() == {b"first": b"1", b"second": b"2"}
        wait_for(lambda: not sick.status().stall or None, "the end of the report")
