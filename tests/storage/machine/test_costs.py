"""A request ten times as large, on a store ten times as large, takes little more than ten times the steps."""

from __future__ import annotations

import random
import sys
from collections.abc import Callable
from typing import Any

import pytest

from etcray_storage.machine import validate
from etcray_storage.mvcc import columns
from etcray_storage.mvcc.memory import change
from etcray_storage.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    LeaseRevokeRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.commands import Batch, CommandKind
from tests.storage.machine.test_txn import ALL, delete, get, nested, put
from tests.storage.machine_driver import SESSION, MachineDriver

pytestmark = pytest.mark.slow

SMALL = 40
GROWTH_MAX = 16
"""For ten times the size: n log n grows 16-fold here, and a square 100-fold."""
LEASE = 7
OLD = 2
"""The revision at which the keys were created. Each has changed since."""


@pytest.fixture(autouse=True)
def short_scans(monkeypatch: pytest.MonkeyPatch) -> None:
    """A scan that the small size does not take to its limit would look like a square."""
    monkeypatch.setattr(change, "SCANNED_CHANGES_MAX", 4)
    monkeypatch.setattr(columns, "REMEMBERED_ROWS_MIN", 4)


def steps_of(call: Callable[[], object]) -> int:
    """The lines of Python that the call executes."""
    steps = 0

    def trace(*_: object) -> Any:
        nonlocal steps
        steps += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(before)
    return steps


def key(number: int) -> bytes:
    return b"k%06d" % number


def grouped(operations: list[RequestOp], width: int = 20) -> TxnRequest:
    while len(operations) > width:
        groups = [operations[at : at + width] for at in range(0, len(operations), width)]
        operations = [nested(TxnRequest(success=group)) for group in groups]
    return TxnRequest(success=operations)


def when(number: int, end: bytes, **condition: Any) -> RequestOp:
    return nested(TxnRequest(compare=[Compare(key=key(number), range_end=end, **condition)]))


OPERATIONS: dict[str, Callable[[int], RequestOp]] = {
    "put": lambda n: put(key(n)),
    "put with a lease": lambda n: put(b"new%d" % n, lease=LEASE),
    "put with the previous pair": lambda n: put(key(n), prev_kv=True),
    "put of the same value": lambda n: put(key(n), b"", ignore_value=True, ignore_lease=True),
    "put or delete": lambda n: nested(
        TxnRequest(success=[put(key(n))], failure=[delete(key(n), key(n + 1))])
    ),
    "put beside a range delete": lambda n: put(key(n)) if n % 2 else delete(key(n), key(n + 1)),
    "delete": lambda n: delete(key(n), prev_kv=True),
    "delete of all the rest": lambda n: delete(key(n), ALL, prev_kv=True),
    "get": lambda n: get(key(n)),
    "get of an old revision": lambda n: get(key(n), revision=OLD),
    "get after a put": lambda n: nested(TxnRequest(success=[put(key(n)), get(key(n), revision=OLD + 1)])),
    "page": lambda n: get(key(n), ALL, limit=2),
    "count": lambda n: get(key(n), ALL, count_only=True),
    "page of an old revision": lambda n: get(key(n), ALL, limit=2, revision=OLD),
    "count of an old revision": lambda n: get(key(n), ALL, count_only=True, revision=OLD),
    "list before the keys existed": lambda n: get(key(n), ALL, revision=OLD - 1),
    "compare of a value": lambda n: when(n, b"", target=Compare.VALUE, value=b"v"),
    "compare of all revisions": lambda n: when(
        n, ALL, target=Compare.MOD, result=Compare.LESS, mod_revision=100 + n
    ),
    "compare of all values": lambda n: when(
        n, ALL, target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"%d" % n
    ),
}


def filled(size: int) -> MachineDriver:
    """No value is cached, and no row is in the tables yet."""
    driver = MachineDriver(cache_bytes=0)
    driver.grant(LEASE)
    for value in (b"old", b"new"):
        driver.txn(grouped([put(key(number), value * 40, lease=LEASE) for number in range(size)]))
    driver.put(b"a")
    return driver


def transaction_steps(operation: Callable[[int], RequestOp], size: int) -> int:
    """Those of the gateway's check, of reading ahead, and of applying."""
    driver, operations = filled(size), [operation(number) for number in range(size)]
    random.Random(size).shuffle(operations)
    request = grouped(operations)
    batch = Batch(SESSION, 1, 0, bytes([CommandKind.TXN]), [request.SerializeToString()])

    def run() -> None:
        validate.check_txn(request, 128)
        driver.machine.uncached(driver.machine.needs(batch))
        driver.txn(request)

    return steps_of(run)


@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=OPERATIONS)
def test_a_transaction(operation: Callable[[int], RequestOp]) -> None:
    small, large = (transaction_steps(operation, size) for size in (SMALL, 10 * SMALL))
    assert large < GROWTH_MAX * small


@pytest.mark.parametrize("then", [get(key(0)), put(key(0), b"", ignore_value=True)], ids=["plain", "general"])
@pytest.mark.parametrize(("result", "lease"), [(Compare.GREATER, deadlines.at(1)), (Compare.LESS, 1)])
def test_the_length_of_a_dictionary_needs_no_look_at_each_key(
    then: RequestOp, result: Any, lease: int
) -> None:
    def steps(size: int) -> int:
        driver = MachineDriver()
        driver.txn(grouped([put(key(number), lease=deadlines.at(2**43 + number)) for number in range(size)]))
        compare = Compare(key=b"k", range_end=ALL, target=Compare.LEASE, result=result, lease=lease)
        return steps_of(lambda: driver.txn(TxnRequest(compare=[compare], success=[then])))

    assert steps(10 * SMALL) < steps(SMALL) + SMALL


@pytest.mark.parametrize(
    "request_",
    [DeleteRangeRequest(key=b"k", range_end=ALL, prev_kv=True), LeaseRevokeRequest(ID=LEASE)],
    ids=["delete", "revoke"],
)
def test_a_request_for_all_keys(request_: Any) -> None:
    def steps(size: int) -> int:
        driver = filled(size)
        return steps_of(lambda: driver.answer(request_))

    assert steps(10 * SMALL) < GROWTH_MAX * steps(SMALL)
