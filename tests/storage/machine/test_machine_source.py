"""The command that writes a source's changes, and its stored form in cluster version 6."""

from __future__ import annotations

import msgspec
import pytest

from etcray_storage import errors
from etcray_storage.lineage import IMPORT_MARKER
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.proto.rpc_pb2 import RangeRequest, RequestOp, TxnRequest
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    OWN,
    Batch,
    CommandKind,
    ReadKind,
    SourceChange,
    SourceChanges,
    SourceState,
    decode_source_changes,
    read_by,
)
from etcray_storage.protocol.limits import LEASE_TTL_SECONDS_MAX
from tests.storage.machine_driver import MachineDriver

PUT = SourceChange(900, b"k", b"v", 20, 7, 5)
FIRST = SourceChanges(1, 42, [PUT], True, 900)


def send(driver, command):
    kinds, request = bytes([CommandKind.SOURCE_CHANGES]), msgspec.msgpack.encode(command)
    (answer,) = driver.apply_batches(Batch(INTERNAL_SESSION, 1, 0, kinds, [request]))
    return answer.errors[0] or msgspec.msgpack.decode(answer.bodies[0], type=SourceState)


def test_the_format_of_version_6():
    logged = b"\x96\x01\x2a\x91\x96\xcd\x03\x84\xc4\x01k\xc4\x01v\x14\x07\x05\xc3\xcd\x03\x84\xa0"
    assert decode_source_changes(logged) == FIRST
    driver = MachineDriver()
    send(driver, FIRST)
    assert StateItem("source", b"", b"\x92\x2a\xa0") in driver.flush().items


def test_changes_keep_their_numbers_and_apply_once_from_one_source():
    driver = MachineDriver()
    assert send(driver, FIRST) == SourceState(True, 900, 42, "")
    driver.flush()
    driver.restart()
    (pair,) = driver.read(RangeRequest(key=b"k")).kvs
    assert (pair.create_revision, pair.mod_revision, pair.version, pair.lease) == (20, 900, 7, 5)
    assert driver.time_to_live(5).grantedTTL == LEASE_TTL_SECONDS_MAX
    deletion = [SourceChange(901, b"k", b"", 0, 0, 0), SourceChange(902, b"absent", b"", 0, 0, 0)]
    for refused in (FIRST, SourceChanges(900, 43, deletion)):
        assert send(driver, refused) == SourceState(False, 900, 42, "")
    assert send(driver, SourceChanges(900, 42, deletion)).revision == 901
    assert driver.lease_ids() == []


def test_a_copy_leaves_an_overdue_key_to_its_source():
    driver, overdue = MachineDriver(), deadlines.at(1)
    send(driver, SourceChanges(1, 42, [SourceChange(2, b"k", b"v", 2, 1, overdue)]))
    assert driver.machine.leases.overdue_keys(deadlines.TIME_MS_MAX, 1) == []
    assert [pair.lease for pair in driver.read(RangeRequest(key=b"k")).kvs] == [overdue]
    send(driver, SourceChanges(2, 42, [SourceChange(3, b"k", b"", 0, 0, 0)]))
    assert (driver.revision, driver.lease_ids()) == (3, [])


def test_only_the_clusters_own_parts_read_a_copy_that_is_catching_up():
    driver, one, many = MachineDriver(), RangeRequest(key=b"k"), RangeRequest(key=b"a", range_end=b"z")
    txn = TxnRequest(success=[RequestOp(request_range=one)])
    key, whole = one.SerializeToString(), many.SerializeToString()
    reads = (ReadKind.KEY, key), (ReadKind.RANGE, whole), (ReadKind.TXN, txn.SerializeToString())
    for after, changes, error in (
        (1, [SourceChange(2, IMPORT_MARKER, b"901", 2, 1, 0), PUT], errors.CATCHING_UP.number),
        (900, [SourceChange(901, IMPORT_MARKER, b"", 0, 0, 0)], 0),
    ):
        send(driver, SourceChanges(after, 42, changes))
        machine = driver.machine
        for kind, request in reads:
            assert machine.read(kind, request).error == error
            assert machine.read(*read_by((OWN, 0, 0, 0), kind, request)).error == 0
        assert (machine.select(ReadKind.RANGE, whole, machine.tables, True) is None) == bool(error)
        assert (machine.read_keys([key]) is None) == bool(error)


@pytest.mark.parametrize(
    "changes",
    [[PUT, PUT], [PUT, SourceChange(3, b"a", b"", 3, 1, 0)], [SourceChange(3, b"a", b"", 4, 1, 0)]],
    ids=["twice", "out of order", "created later"],
)
def test_impossible_changes_are_refused_whole(changes):
    driver = MachineDriver()
    assert send(driver, SourceChanges(1, 42, changes)) == errors.MALFORMED_REQUEST.number
    assert driver.revision == 1
