"""A small request cannot make the state machine use much memory: it is refused, and changes nothing."""

from __future__ import annotations

import pytest

from etcray_storage import errors
from etcray_storage.machine import sessions
from etcray_storage.machine.budget import DELETED_BYTES_MAX, KEY_BYTES, READ_BYTES_MAX, Budget
from etcray_storage.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import Batch, CommandKind, ReadKind
from etcray_storage.protocol.limits import MIB
from tests.storage.machine_driver import SESSION, MachineDriver

pytestmark = pytest.mark.usefixtures("either_path")

KEY_LENGTH = 1_000 - KEY_BYTES
KEYS = 100
ALL = {"key": b"k", "range_end": b"l"}
"""100,000 bytes, as they are counted."""
WRITE = RequestOp(request_put=PutRequest(key=b"written"))


def filled(version=versions.COMMAND_BUDGET, read_max=200_000, deleted_max=100_000):
    driver = MachineDriver(version=version)
    for number in range(KEYS):
        driver.put((b"k%03d" % number).ljust(KEY_LENGTH), bytes(2_000))
    driver.machine._handlers.budget = Budget(driver.machine._store, read_max, deleted_max)
    return driver


def listing(**options):
    return RequestOp(request_range=RangeRequest(**ALL, **options))


def copy(number):
    return RequestOp(request_put=PutRequest(key=(b"k%03d" % number).ljust(KEY_LENGTH), ignore_value=True))


def nested(*operations):
    return RequestOp(request_txn=TxnRequest(success=operations))


ACCEPTED = {
    "at the limit": [listing()] * 2,
    "counts": [listing(count_only=True)] * 100,
    "limits": [listing(limit=1)] * 100,
    "copies": [copy(number) for number in range(60)],
}
REFUSED = {
    "one key more": [
        listing(),
        listing(),
        RequestOp(request_range=RangeRequest(key=b"k099", range_end=b"l")),
    ],
    "nested": [listing(), nested(listing(), nested(listing()))],
    "keys only": [listing(keys_only=True)] * 3,
    "old revision": [listing(revision=KEYS)] * 3,
    "sorted with a limit": [listing(limit=1, sort_order=RangeRequest.DESCEND)] * 3,
    "sorted by value": [listing(sort_target=RangeRequest.VALUE)],
    "copies": [copy(number) for number in range(80)],
    "its own key": [RequestOp(request_put=PutRequest(key=b"k".ljust(150_000))), listing()],
}


@pytest.mark.parametrize("operations", ACCEPTED.values(), ids=ACCEPTED)
def test_a_transaction_within_the_budget_is_applied_each_time(operations):
    driver = filled()
    for _ in range(3):
        assert driver.answer(TxnRequest(success=[WRITE, *operations]))[0] == 0


@pytest.mark.parametrize("operations", REFUSED.values(), ids=REFUSED)
def test_a_transaction_beyond_it_is_refused_from_its_cluster_version_on(operations):
    request = TxnRequest(success=[WRITE, *operations])
    assert filled().error(request) == errors.TOO_MUCH_READ.number
    assert filled(versions.COMMAND_BUDGET - 1).answer(request)[0] == 0


def test_only_the_branch_that_runs_counts():
    assert filled().answer(TxnRequest(success=[WRITE], failure=[listing()] * 3))[0] == 0


@pytest.mark.parametrize("version", [versions.FIRST, versions.NEWEST])
def test_a_read_only_transaction_has_the_same_budget_at_any_version(version):
    machine = filled(version).machine
    found = [
        machine.read(ReadKind.TXN, TxnRequest(success=[listing()] * count).SerializeToString()).error
        for count in (2, 3, 2)
    ]
    assert found == [0, errors.TOO_MUCH_READ.number, 0]


def test_the_commands_of_an_entry_share_the_budget_and_small_ones_always_pass():
    driver = filled()
    large, small = (
        TxnRequest(success=[WRITE, one]).SerializeToString() for one in (listing(), listing(limit=5))
    )
    (answer,) = driver.apply_batches(
        Batch(SESSION, 999, 0, bytes([CommandKind.TXN]) * 4, [*[large] * 3, small])
    )
    assert answer.errors == [0, 0, errors.REQUEST_TOO_MANY_REQUESTS.number, 0]
    assert driver.revision == 1 + KEYS + 3


def test_a_deletion_is_refused_above_its_limit():
    driver = filled()
    driver.put(b"k")
    everything = DeleteRangeRequest(**ALL)
    assert driver.error(everything) == errors.TOO_MUCH_DELETED.number
    assert (
        driver.error(TxnRequest(success=[RequestOp(request_delete_range=everything)]))
        == errors.TOO_MUCH_DELETED.number
    )
    assert driver.delete(b"k0", b"l").deleted == KEYS


def test_the_errors_name_the_limits():
    assert f"{READ_BYTES_MAX // MIB} MiB" in errors.TOO_MUCH_READ.message
    assert f"{DELETED_BYTES_MAX // MIB // 1024} GiB" in errors.TOO_MUCH_DELETED.message


def test_a_session_forgets_only_the_largest_responses_and_applies_nothing_twice(monkeypatch):
    monkeypatch.setattr(sessions, "REMEMBERED_BYTES_MAX", 50_000)
    driver = filled()
    requests = [TxnRequest(success=[WRITE, one]).SerializeToString() for one in (listing(), listing(limit=5))]
    batch = Batch(SESSION, 999, 0, bytes([CommandKind.TXN]) * 2, requests)
    (first,), (again,) = driver.apply_batches(batch), driver.apply_batches(batch)
    assert first.errors == [0, 0]
    assert again.errors == [errors.TIMEOUT_DUE_TO_CONNECTION_LOST.number, 0]
    assert again.bodies == [b"", first.bodies[1]]
    assert driver.revision == 1 + KEYS + 2
    items = [item for item in driver.machine.take_flush().items if item.part == sessions.PART]
    assert sum(len(item.value) for item in items) < 50_000
