"""An unexpected error in a call fails that call, is logged, and stops nothing."""

from __future__ import annotations

import threading

import pytest

from etcray.member import opened as opened_module
from etcray.protocol.member import (
    PIECE_BYTES,
    BackupRequest,
    HashKVRequest,
    PieceRequest,
    ReadRequest,
    encode,
)
from etcray.protocol.methods import Kind
from etcray.transport.link import MemberUnreachableError
from etcray_bench.failures import expect
from etcray_storage import errors
from etcray_storage.errors import StorageMemoryError
from etcray_storage.machine.handlers import Handlers
from etcray_storage.mvcc.rows import Point
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.proto.rpc_pb2 import PutRequest, RangeRequest, RangeResponse
from etcray_storage.protocol.commands import CommandKind, ReadKind, encode_batch
from tests.member.test_values import OLD, SESSION, all_opened, command, started
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    failures = []
    monkeypatch.setattr(opened_module.OpenMember, "fail", lambda _, failure: failures.append(failure))
    with started(tmp_path, 1) as cluster:
        yield cluster
    assert failures == []


def logged(cluster):
    path = cluster.directory / "m1" / "events.log"
    return wait_for(lambda: [x for x in path.read_text().splitlines() if "request_failed" in x] or None, "it")


def reads(*requests):
    kinds = bytes([ReadKind.RANGE]) * len(requests)
    return encode(ReadRequest(True, kinds, [one.SerializeToString() for one in requests], 0, True))


def break_rows_of(monkeypatch, key, error):
    expect("request_failed", matching=type(error).__name__)
    rows = Tables.rows

    def broken(tables, points):
        if any(point.key == key for point in points):
            raise error
        return rows(tables, points)

    monkeypatch.setattr(Tables, "rows", broken)


@pytest.mark.parametrize("error", [ZeroDivisionError("planted"), StorageMemoryError("planted")], ids=repr)
def test_only_the_read_that_meets_an_error_fails(cluster, monkeypatch, error):
    break_rows_of(monkeypatch, b"a", error)
    reply = cluster.leader().read(
        reads(RangeRequest(key=b"b"), RangeRequest(key=b"a"), RangeRequest(key=b"b"))
    )
    assert reply.errors == [0, errors.INTERNAL.number, 0]
    assert RangeResponse.FromString(reply.bodies[2]).kvs[0].value == OLD
    assert f"{type(error).__name__}: planted" in logged(cluster)[0]
    assert "in broken" in logged(cluster)[0]


def test_an_error_in_a_piece_fails_that_response(cluster, monkeypatch):
    cluster.put(SESSION, 2, b"c", bytes(PIECE_BYTES + 1))
    all_opened(cluster)[0].storage.flush()
    number = cluster.leader().read(reads(RangeRequest(key=b"a", range_end=b"z"))).held[0]
    break_rows_of(monkeypatch, b"a", ZeroDivisionError())
    assert cluster.leader().piece(encode(PieceRequest(number, 0))).error == errors.INTERNAL.number
    assert logged(cluster)


def test_a_write_whose_response_cannot_be_read_has_happened_and_times_out(cluster, monkeypatch):
    break_rows_of(monkeypatch, b"a", ZeroDivisionError())
    reply = cluster.propose(command(2, CommandKind.PUT, PutRequest(key=b"a", value=b"", prev_kv=True)))
    assert reply.answer.errors == [errors.TIMEOUT.number]
    assert cluster.get(b"a") == b""
    assert logged(cluster)


def test_an_error_in_another_call_is_logged(cluster, monkeypatch):
    expect("request_failed", matching="ZeroDivisionError")
    monkeypatch.setattr(Tables, "hash_kv", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        cluster.leader().hash_kv(encode(HashKVRequest(0)))
    assert logged(cluster)


@pytest.mark.parametrize("kind", [Kind.PROPOSE, Kind.PROPOSE_MERGED])
def test_an_error_in_a_write_before_it_is_proposed_is_logged(cluster, monkeypatch, kind):
    expect("request_failed", matching="ZeroDivisionError")
    (opened,) = all_opened(cluster)
    monkeypatch.setattr(opened.calls._time, "lead_ms", lambda: 1 / 0)
    batch = encode_batch(command(2, CommandKind.PUT, PutRequest(key=b"a")))
    with pytest.raises(MemberUnreachableError, match="ZeroDivisionError"):
        cluster.leader().answer(kind, batch if kind is Kind.PROPOSE else encode([batch]))
    assert logged(cluster)


def test_a_snapshot_without_a_place_for_its_file_says_so(cluster):
    (cluster.directory / "m1" / "backups").write_text("somebody's file")
    assert (
        "temporary file cannot be written" in cluster.leader().backup(encode(BackupRequest(0, 0, 1))).problem
    )


def test_values_are_read_while_another_read_holds_the_state(cluster, monkeypatch):
    """The second read must use the tables, not the rows that were loaded for the first."""
    (opened,) = all_opened(cluster)
    point = opened.applier.machine._store.index.mains_at(b"a", b"", 4)[0]
    is_inside, may_go_on = threading.Event(), threading.Event()
    select = Handlers.select

    def slowly(*arguments):
        is_inside.set()
        assert may_go_on.wait(60)
        return select(*arguments)

    monkeypatch.setattr(Handlers, "select", slowly)
    thread = threading.Thread(
        target=cluster.leader().read, args=(reads(RangeRequest(key=b"a", range_end=b"z")),)
    )
    thread.start()
    try:
        assert is_inside.wait(60)
        assert [row.value for row in opened.applier.values.rows([Point(b"a", point[1])])] == [OLD]
    finally:
        may_go_on.set()
        thread.join()
