"""Plain transactions and ranges: whatever is read without protobuf comes to the same as with it.

A field that no request has, in front of all others, means nothing to protobuf and is not plain. So one
machine gets requests as they are, and a second one the same ones with that field.
"""

from __future__ import annotations

import random

import pytest

from etcray.protocol.spec import TXN_OPS_MAX
from etcray_storage import errors
from etcray_storage.machine import plain, validate
from etcray_storage.machine.needs import needed_ranges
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
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    Batch,
    ByUser,
    CommandKind,
    PrefixQuotas,
    ReadKind,
    encode_auth,
    encode_prefix_quotas,
)
from tests.gateway.watch.truth import fields
from tests.storage.auth_driver import READ, WRITE, AuthDriver
from tests.storage.machine_driver import SESSION, MachineDriver, with_rows

UNKNOWN_FIELD = b"\x78\x01"
KEYS = [b"a", b"b", b"c" * 130, b"\xff"]
NUMBERS = [0, 1, 2, 3, 5, 130, 1 << 40, (1 << 63) - 1, -1, -(1 << 63)]
TARGETS = {"version": 0, "create_revision": 1, "mod_revision": 2, "value": 3, "lease": 4}
ENDS = [b"\0", b"a", b"b\0", b"d"]
RANGE_OPTIONS = {
    "limit": [-1, 1, 2],
    "revision": [-2, 1 << 40],
    "sort_order": [1, 2, 3],
    "sort_target": [1, 2, 3, 4, 5],
    "keys_only": [True],
    "count_only": [True],
    "min_mod_revision": NUMBERS,
    "max_create_revision": NUMBERS,
}
LEASE = 7
TELLING_BYTES = [0, 1, 2, 8, 10, 16, 18, 24, 56, 127, 128, 255]


def a_compare(draw: random.Random) -> Compare:
    union, target = draw.choice(list(TARGETS.items()))
    compare = Compare(key=draw.choice(KEYS), target=target, result=draw.randrange(4))  # type: ignore[arg-type]
    if draw.random() < 0.3:
        compare.range_end = draw.choice(ENDS)
    if draw.random() < 0.03:
        union = "lease"
    setattr(compare, union, draw.choice([b"", b"1", b"2"]) if union == "value" else draw.choice(NUMBERS))
    return compare


def a_range(draw: random.Random, key: bytes) -> RangeRequest:
    request = RangeRequest(key=key, serializable=draw.random() < 0.5)
    if draw.random() < 0.5:
        request.range_end = draw.choice(ENDS)
    for name in draw.sample(list(RANGE_OPTIONS), draw.choice([0, 0, 1, 2])):
        setattr(request, name, draw.choice(RANGE_OPTIONS[name]))
    return request


def an_operation(draw: random.Random, depth: int) -> RequestOp:
    key = draw.choice(KEYS)
    match draw.randrange(6):
        case 0 | 1:
            return RequestOp(request_range=a_range(draw, key))
        case 2:
            return RequestOp(request_delete_range=DeleteRangeRequest(key=key))
        case 3 if depth:
            return RequestOp(request_txn=a_txn(draw, depth - 1))
    lease, value = (
        draw.choice([0, 0, 0, 0, LEASE, LEASE, LEASE + 1]),
        draw.choice([b"", b"1", b"2", b"3" * 99]),
    )
    return RequestOp(request_put=PutRequest(key=key, value=value, lease=lease, prev_kv=draw.random() < 0.3))


def a_txn(draw: random.Random, depth: int = 3) -> TxnRequest:
    return TxnRequest(
        compare=[a_compare(draw) for _ in range(draw.choice([0, 1, 1, 2]))],
        success=[an_operation(draw, depth) for _ in range(draw.choice([0, 1, 1, 2, 3]))],
        failure=[an_operation(draw, depth) for _ in range(draw.choice([0, 1, 1, 2]))],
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


def restricted() -> AuthDriver:
    """It caches no value, `a` has a quota, and ann may neither read `b` nor write the last key."""
    driver = AuthDriver(cache_bytes=0)
    driver.grant(LEASE)
    quotas = encode_prefix_quotas(PrefixQuotas(((b"a", 60),)))
    driver.apply_batches(Batch(INTERNAL_SESSION, 5, 0, bytes([CommandKind.PREFIX_QUOTAS]), [quotas]))
    driver.add_role("most", (READ, b"a", b"b"), (READ, b"c", b"\0"), (WRITE, b"a", b"d"))
    driver.add_user("ann", "most")
    assert driver.enable() == 0
    return driver


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_plain_requests_meet_the_same_permissions_and_quotas(seed: int) -> None:
    draw, one, other, numbers = random.Random(seed), restricted(), restricted(), set()
    for step in range(1_000):
        data, user = a_txn(draw).SerializeToString(), draw.choice(["ann", "ann", "root"])
        outcomes = []
        for driver, request in ((one, data), (other, UNKNOWN_FIELD + data)):
            command = encode_auth(ByUser(user, 0, 0, 0, CommandKind.TXN, request))
            batch = Batch(SESSION, 1, 0, bytes([CommandKind.AS_USER]), [command])
            answer = driver.apply_command(CommandKind.AS_USER, command)
            needs = needed_ranges(batch, False), needed_ranges(batch, True)
            outcomes.append((answer, needs, driver.machine.state_hash))
            numbers.update(answer.errors)
            if step % 10 == 0:
                driver.flush()
        assert outcomes[0] == outcomes[1], data
    assert numbers >= {0, errors.PERMISSION_DENIED.number, errors.NO_SPACE.number}


def padded(number: int, body: bytes, size: int) -> bytes:
    """A field whose length takes `size` bytes."""
    length = [len(body)] if size == 1 else [len(body) | 128, *[128] * (size - 2), 0]
    return bytes([number << 3 | 2, *length]) + body


@pytest.mark.parametrize("size", range(1, 12))
def test_padded_lengths_have_the_answers_of_earlier_releases(size: int) -> None:
    key = padded(1, b"a", size)
    put = padded(2, padded(2, key, 1), 1)
    assert (MachineDriver().apply_command(CommandKind.TXN, put).errors == [0]) == (size < 10)
    for data in (
        padded(2, padded(1, key + b"\x18\x01", 1), 1),  # a limit
        padded(2, padded(2, key + b"\x20\x00", 1), 1),  # prev_kv is false
        put + padded(1, b"\x1a\x01a\x20\x00\x82\x04\x00", 1),  # a compare with an empty end
        put + padded(3, padded(4, b"", 1), 1),
        padded(2, padded(4, put, 1), 1),
    ):
        one, other = (
            MachineDriver().apply_command(CommandKind.TXN, front + data) for front in (b"", UNKNOWN_FIELD)
        )
        assert one == other, data


def test_protobuf_accepts_the_deepest_plain_transaction() -> None:
    request = guarded(RequestOp(request_put=PutRequest(key=b"k")))
    for _ in range(plain.DEPTH_MAX):
        request = guarded(RequestOp(request_txn=request))
    assert plain.read_txn(request.SerializeToString()) is not None
    assert TxnRequest.FromString(request.SerializeToString()) == request
    assert plain.read_txn(guarded(RequestOp(request_txn=request)).SerializeToString()) is None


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
            with pytest.raises(errors.EtcdError, match="too many operations"):
                validate.check_txn(message, txn.width() - 1)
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
