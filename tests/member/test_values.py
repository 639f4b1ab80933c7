"""Members whose values are on disk only."""

from __future__ import annotations

import json
import threading

import pytest

from etcray.member import opened as opened_module
from etcray.member import storage
from etcray.member.snapshots import sender
from etcray.member.storage import MemberStorage
from etcray.protocol.member import WatchPoll, encode
from etcray.protocol.spec import Upkeep
from etcray_storage.errors import (
    COMPACTED,
    EtcdError,
    StorageCorruptError,
    StorageFatalError,
    error_by_number,
)
from etcray_storage.mvcc.tables.snapshots.snapshot_stream import PartKind, parts_of
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.proto.kv_pb2 import KeyValue
from etcray_storage.proto.rpc_pb2 import (
    CompactionRequest,
    Compare,
    PutRequest,
    PutResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import Batch, CommandKind
from tests.member.local_cluster import STEADY, LocalCluster, put_batch
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

SESSION = 7
OLD = b"old" * 100


def all_opened(cluster):
    return [member._require_open() for member in cluster.board.members.values()]


def started(directory, nodes, cache_bytes=0):
    """With the keys a and b, whose values are in the tables only."""
    upkeep = Upkeep(cluster_version=versions.NEWEST)
    cluster = LocalCluster(directory, nodes, timing=STEADY, upkeep=upkeep, cache_bytes=cache_bytes)
    wait_for(lambda: cluster.leader().status().cluster_version == versions.NEWEST or None, "the version")
    cluster.open_session(SESSION)
    cluster.propose(put_batch(SESSION, 1, {b"a": OLD, b"b": OLD, b"filler": bytes(cache_bytes)}))
    revision = cluster.leader().status().revision
    for opened in all_opened(cluster):
        wait_for(lambda opened=opened: opened.applier.machine.revision == revision or None, "the puts")
        opened.storage.flush()
    return cluster


def command(sequence, kind, request):
    return Batch(SESSION, sequence, 0, bytes([kind]), [request.SerializeToString()])


def test_only_the_member_that_responds_reads_a_previous_value(tmp_path):
    with started(tmp_path, 3) as cluster:
        batch = command(2, CommandKind.PUT, PutRequest(key=b"a", value=b"new", prev_kv=True))
        first = cluster.propose(batch).answer
        assert PutResponse.FromString(first.bodies[0]).prev_kv.value == OLD
        for opened in all_opened(cluster):
            wait_for(lambda opened=opened: opened.applier.machine.revision == 5 or None, "the put")
        assert sorted(member.status().counts.cache_misses for member in cluster.board.members.values()) == [
            0,
            0,
            1,
        ]
        cluster.change_leader()
        assert cluster.propose(batch).answer == first
        events = cluster.leader().watch(encode(WatchPoll(4, True, 1 << 20, 0)))
        assert [KeyValue.FromString(pair).value for pair in events.previous] == [OLD]


def test_a_compare_that_waits_for_the_disk_holds_up_no_other_request(tmp_path, monkeypatch):
    with started(tmp_path, 1, cache_bytes=1_000) as cluster:
        is_reading, may_go_on = threading.Event(), threading.Event()
        rows = Tables.rows

        def slowly(tables, points):
            is_reading.set()
            assert may_go_on.wait(60)
            return rows(tables, points)

        monkeypatch.setattr(Tables, "rows", slowly)
        txn = TxnRequest(
            compare=[Compare(key=b"a", target=Compare.VALUE, value=OLD)],
            success=[RequestOp(request_put=PutRequest(key=b"b", ignore_value=True))],
        )
        replies = []
        batch = command(2, CommandKind.TXN, txn)
        thread = threading.Thread(target=lambda: replies.append(cluster.propose(batch)))
        thread.start()
        assert is_reading.wait(60)
        cluster.put(SESSION, 3, b"c", b"passes")
        assert cluster.get(b"c") == b"passes"
        may_go_on.set()
        thread.join()
        assert TxnResponse.FromString(replies[0].answer.bodies[0]).succeeded
        assert cluster.get(b"b") == OLD
        assert all_opened(cluster)[0].applier.values.misses == 2


@pytest.mark.parametrize(
    ("error", "stops_with"),
    [
        (error_by_number(COMPACTED.number), StorageCorruptError),
        (StorageFatalError("I/O error"), StorageFatalError),
    ],
    ids=["missing row", "I/O error"],
)
def test_a_failed_read_stops_the_member(tmp_path, monkeypatch, error, stops_with):
    failures = []
    monkeypatch.setattr(opened_module.OpenMember, "fail", lambda _, failure: failures.append(failure))

    def fail(*_):
        raise error

    with started(tmp_path, 1) as cluster:
        monkeypatch.setattr(Tables, "rows", fail)
        with pytest.raises(stops_with):
            cluster.get(b"a")
    assert {type(failure) for failure in failures} == {stops_with}


def test_a_pin_keeps_compacted_rows_until_it_is_released(tmp_path):
    with started(tmp_path, 1) as cluster:
        (opened,) = all_opened(cluster)
        values, reference = opened.applier.values, opened.applier.machine._store.index.pair(b"a")
        with values.pin(4):
            cluster.put(SESSION, 2, b"a", b"new")
            cluster.propose(command(3, CommandKind.COMPACT, CompactionRequest(revision=5)))
            cluster.leader().defragment(b"")
            assert KeyValue.FromString(values.fill([reference])[0]).value == OLD
        cluster.leader().defragment(b"")
        with pytest.raises(EtcdError, match="compacted"):
            values.fill([reference])


def test_apply_waits_for_the_tables_instead_of_filling_the_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(storage, "UNFLUSHED_BYTES_MAX", 2_000_000)
    monkeypatch.setattr(MemberStorage, "is_flush_due", lambda _: False)
    with started(tmp_path, 1) as cluster:
        (opened,) = all_opened(cluster)
        for sequence in range(2, 8):
            cluster.put(SESSION, sequence, b"key", bytes(1_100_000))
            assert opened.applier.machine.unflushed_bytes < 3_000_000


def test_writes_during_a_snapshot_do_not_make_another_one_necessary(tmp_path, monkeypatch):
    monkeypatch.setattr(storage, "LOG_CATCH_UP_ENTRIES", 2)
    exported, may_send = [], threading.Event()

    def late_parts(tables, quota_bytes):
        for part in parts_of(tables, quota_bytes):
            if part.kind == PartKind.END:
                exported.append(json.loads(bytes(part.data))["index"])
                assert may_send.wait(60)
            yield part

    monkeypatch.setattr(sender, "parts_of", late_parts)
    with started(tmp_path, 1) as cluster:
        (leader,) = all_opened(cluster)
        cluster.add("m2")
        wait_for(lambda: exported or None, "an export")
        for sequence in range(2, 12):
            cluster.put(SESSION, sequence, b"key%d" % sequence, b"value")
        leader.storage.flush()
        held_at = leader.storage.log.base_index
        may_send.set()
        assert held_at <= exported[0]
        assert cluster.wait_until_equal()[b"a"] == OLD
        assert len(exported) == 1
        wait_for(
            lambda: leader.storage.flush() or leader.storage.log.base_index > exported[0] or None,
            "a shorter log",
        )
