"""Plain transactions and ranges: whatever is read without protobuf comes to the same as with it.

A field that no request has, in front of all others, means nothing to protobuf and is not plain. So one
machine gets requests as they are, and a second one the same ones with that field.
"""

from __future__ import annotations

import random

import pytest

from etcray.protocol.spec import TXN_OPS_MAX
from etcray_storage.commands import Batch, CommandKind, ReadKind
from etcray_storage.machine import plain, validate
from etcray_storage.mvcc.memory.key_index import AHEAD
from etcray_storage.proto.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from tests.gateway.watch.truth import fields
from tests.storage.machine_driver import SESSION, MachineDriver, with_rows

UNKNOWN_FIELD = b"\x78\x01"
KEYS = [b"a", b"b", b"c" * 130, b"\xff"]
NUMBERS = [0, 1, 2, 3, 5, 130, 1 << 40, (1 << 63) - 1, -1, -(1 << 63)]
TARGETS = {"version": 0, "create_revision": 1, "mod_revision": 2, "value": 3, "lease": 4}
LEASE = 7
TELLING_BYTES = [0, 1, 2, 8, 10, 16, 18, 24, 56, 127, 128, 255]


def a_compare(draw: random.Random) -> Compare:
    union, target = draw.choice(list(TARGETS.items()))
    compare = Compare(key=draw.choice(KEYS), target=target, result=draw.randrange(3))  # type: ignore[arg-type]
    if draw.random() < 0.03:
        union = "lease"
    setattr(compare, union, draw.choice([b"", b"1", b"2"]) if union == "value" else draw.choice(NUMBERS))
    return compare


def an_operation(draw: random.Random) -> RequestOp:
    key = draw.choice(KEYS)
    match draw.randrange(4):
        case 0:
            return RequestOp(request_range=RangeRequest(key=key, serializable=draw.random() < 0.5))
        case 1:
            return RequestOp(request_delete_range=DeleteRangeRequest(key=key))
    lease = draw.choice([0, 0, 0, 0, LEASE, LEASE, LEASE + 1])
    return RequestOp(request_put=PutRequest(key=key, value=draw.choice([b"", b"1", b"2"]), lease=lease))


def a_txn(draw: random.Random) -> TxnRequest:
    return TxnRequest(
        compare=[a_compare(draw) for _ in range(draw.choice([0, 1, 1, 2]))],
        success=[an_operation(draw) for _ in range(draw.choice([0, 1, 1, 2, 3]))],
        failure=[an_operation(draw) for _ in range(draw.choice([0, 1, 1, 2]))],
    )


def damaged(draw: random.Random, data: bytes) -> bytes:
    """With some bytes changed, missing or repeated: often still a message, seldom the same."""
    changed = bytearray(data)
    for _ in range(draw.choice([1, 1, 2])):
        place = draw.randrange(len(changed) + 1)
        match draw.randrange(4):
            case 0:
                changed[place:place] = changed[draw.randrange(len(changed) + 1) :]
            case 1:
                del changed[place : place + draw.choice([1, 2, 100])]
            case _:
                changed[place : place + 1] = bytes(
                    (draw.choice([0, 1, 2, 8, 10, 16, 18, 24, 56, 127, 128, 255]),)
                )
    return bytes(changed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_plain_requests_come_to_what_protobuf_makes_of_them(seed: int) -> None:
    draw = random.Random(seed)
    one, other = MachineDriver(), MachineDriver()
    for driver in (one, other):
        driver.grant(LEASE)
    plain_ones = 0
    for _ in range(1_000):
        data = a_txn(draw).SerializeToString()
        if draw.random() < 0.5:
            data = damaged(draw, data)
        plain_ones += plain.read_txn(data) is not None
        assert plain.read_txn(UNKNOWN_FIELD + data) is None
        answer = one.apply_command(CommandKind.TXN, data)
        assert answer == other.apply_command(CommandKind.TXN, UNKNOWN_FIELD + data), data
        assert one.machine.state_hash == other.machine.state_hash, data
        for kind in (ReadKind.TXN, ReadKind.RANGE):
            assert one.machine.read(kind, data) == other.machine.read(kind, UNKNOWN_FIELD + data), data
    assert with_rows(one.flush()) == with_rows(other.flush())
    assert plain_ones > 300


@pytest.mark.parametrize("seed", range(3))
def test_a_gateway_learns_the_same_of_a_plain_request(seed: int) -> None:
    """Whether it is valid, only reads, and may be answered by any member."""
    draw = random.Random(seed)
    for _ in range(1_000):
        data = a_txn(draw).SerializeToString()
        if draw.random() < 0.5:
            data = damaged(draw, data)
        if (txn := plain.read_txn(data)) is not None:
            message = TxnRequest.FromString(data)
            validate.check_txn(message, txn.width())
            assert txn.has_put() == validate.has_put(message)
            assert txn.is_read_only() == validate.is_read_only_txn(message)
            assert not txn.is_read_only() or txn.is_serializable() == validate.is_serializable_txn(message)
        if (operation := plain.read_range(data)) is not None:
            request = RangeRequest.FromString(data)
            assert request == RangeRequest(key=operation.key, serializable=operation.is_serializable)


def guarded(change: RequestOp) -> TxnRequest:
    """As Kubernetes writes everything."""
    compare = Compare(key=b"k", target=Compare.MOD, result=Compare.EQUAL, mod_revision=1 << 30)
    return TxnRequest(
        compare=[compare], success=[change], failure=[RequestOp(request_range=RangeRequest(key=b"k"))]
    )


@pytest.mark.parametrize(
    "request_",
    [
        guarded(RequestOp(request_put=PutRequest(key=b"k", value=b"v" * 5_000, lease=1 << 60))),
        guarded(RequestOp(request_delete_range=DeleteRangeRequest(key=b"k"))),
        TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"%d" % n)) for n in range(TXN_OPS_MAX)]),
    ],
)
def test_what_is_sent_most_is_plain(request_: TxnRequest) -> None:
    assert plain.read_txn(request_.SerializeToString()) is not None


def test_a_plain_range_is_one_key_without_options() -> None:
    assert plain.read_range(RangeRequest(key=b"k", serializable=True).SerializeToString()) is not None
    for request in (RangeRequest(), RangeRequest(key=b"k", limit=1), RangeRequest(key=b"k", range_end=b"l")):
        assert plain.read_range(request.SerializeToString()) is None


def test_reads_of_keys_have_the_same_answers_together() -> None:
    driver = MachineDriver()
    driver.put(b"a", b"1")
    driver.put(b"b", b"2" * 300)
    driver.put(b"a", b"3")
    requests = [
        RangeRequest(key=key, serializable=serializable).SerializeToString()
        for key in (b"a", b"b", b"gone", b"a")
        for serializable in (False, True)
    ]
    machine = driver.machine
    assert machine.read_keys(requests) == [machine.read(ReadKind.KEY, data).body for data in requests]
    assert machine.ranges == 2 * len(requests)
    assert machine.read_keys([*requests, UNKNOWN_FIELD + requests[0]]) is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_runs_of_plain_puts_come_to_what_protobuf_makes_of_them(seed: int) -> None:
    """Keys repeat within a run, and some are new, deleted, compacted or attached to a lease."""
    draw = random.Random(seed)
    one, other = MachineDriver(), MachineDriver()
    for driver in (one, other):
        driver.grant(LEASE)

    def a_command(others: float) -> tuple[CommandKind, bytes]:
        key = b"k%d" % draw.randrange(40)
        if draw.random() >= others:
            value = b"v" * draw.choice([1, 127, 128, 2_000])
            return CommandKind.PUT, PutRequest(key=key, value=value).SerializeToString()
        kind, request = draw.choice(
            [
                (CommandKind.PUT, PutRequest(key=key, lease=LEASE)),
                (CommandKind.DELETE_RANGE, DeleteRangeRequest(key=key, range_end=key + b"9")),
                (CommandKind.COMPACT, CompactionRequest(revision=one.revision)),
            ]
        )
        return kind, request.SerializeToString()

    for sequence in range(2, 30):
        count, others = draw.choice([1, AHEAD - 1, AHEAD, AHEAD + 1, 3 * AHEAD]), draw.choice([0, 0.2])
        kinds, requests = zip(*(a_command(others) for _ in range(count)), strict=True)
        answers = [
            driver.apply_batches(Batch(SESSION, sequence, 0, bytes(kinds), [front + r for r in requests]))
            for driver, front in ((one, b""), (other, UNKNOWN_FIELD))
        ]
        assert answers[0] == answers[1]
        assert fields(one.machine.changes) == fields(other.machine.changes)
        assert one.machine._store.index.attached(LEASE) == other.machine._store.index.attached(LEASE)
    assert one.revision > 1_000
    assert with_rows(one.flush()) == with_rows(other.flush())
