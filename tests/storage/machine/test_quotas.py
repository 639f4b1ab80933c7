"""Quotas of prefixes: what is refused, what is always done, and that all members count alike."""

from __future__ import annotations

import random

import pytest

from etcray_storage import errors
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.quotas import PrefixUse
from etcray_storage.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    Batch,
    CommandKind,
    PrefixQuotas,
    encode_prefix_quotas,
)
from tests.storage.machine_driver import MachineDriver

pytestmark = pytest.mark.usefixtures("either_path")

LARGE = b"x" * 300


def limit(driver: MachineDriver, **quotas: int) -> None:
    command = PrefixQuotas(tuple((b"/%s/" % name.encode(), size) for name, size in quotas.items()))
    kinds = bytes([CommandKind.PREFIX_QUOTAS])
    (answer,) = driver.apply_batches(Batch(INTERNAL_SESSION, 5, 0, kinds, [encode_prefix_quotas(command)]))
    assert answer.errors == [0]


def measured(machine: StateMachine) -> list[PrefixUse]:
    """By looking at every key."""
    return [
        PrefixUse(prefix, sum(len(one.key_value) for one in machine._store.index.records(prefix, end)), quota)
        for prefix, _, quota in machine.prefix_quotas
        for end in [prefix[:-1] + b"0"]
    ]


@pytest.fixture
def driver() -> MachineDriver:
    """Two thirds are in use already."""
    driver = MachineDriver()
    driver.put(b"/jobs/1", LARGE)
    driver.put(b"/jobs/2", LARGE)
    limit(driver, jobs=900)
    return driver


def test_only_what_makes_the_prefix_too_large_is_refused(driver: MachineDriver) -> None:
    driver.put(b"/jobs/3", b"small")
    assert driver.error(PutRequest(key=b"/jobs/4", value=LARGE)) == errors.NO_SPACE.number
    assert driver.error(PutRequest(key=b"/jobs/4", value=LARGE, prev_kv=True)) == errors.NO_SPACE.number
    driver.put(b"/other/4", LARGE)
    driver.put(b"/jobs/1", b"less")
    driver.put(b"/jobs/4", LARGE)
    assert driver.error(PutRequest(key=b"/jobs/1", value=LARGE)) == errors.NO_SPACE.number
    driver.delete(b"/jobs/2")
    driver.put(b"/jobs/1", LARGE)


def test_a_transaction_counts_by_its_larger_branch(driver: MachineDriver) -> None:
    put = RequestOp(request_put=PutRequest(key=b"/jobs/3", value=LARGE))
    nested = RequestOp(request_txn=TxnRequest(success=[put]))
    read = RequestOp(request_range=RangeRequest(key=b"/jobs/1"))
    for request in (TxnRequest(success=[put]), TxnRequest(failure=[put]), TxnRequest(success=[nested, read])):
        assert driver.error(request) == errors.NO_SPACE.number
    delete = RequestOp(request_delete_range=DeleteRangeRequest(key=b"/jobs/1"))
    driver.txn(TxnRequest(success=[delete, read]))
    driver.txn(TxnRequest(success=[put]))


def test_puts_of_one_batch_count_one_after_the_other(driver: MachineDriver) -> None:
    requests = [PutRequest(key=b"/jobs/%d" % number, value=b"y" * 100) for number in range(3, 9)]
    driver.sequence += 1
    kinds = bytes([CommandKind.PUT]) * len(requests)
    encoded = [request.SerializeToString() for request in requests]
    (answer,) = driver.apply_batches(Batch(77, driver.sequence, driver.sequence - 1, kinds, encoded))
    assert answer.errors == [0, 0, *[errors.NO_SPACE.number] * 4]


def test_quotas_end(driver: MachineDriver) -> None:
    limit(driver)
    driver.put(b"/jobs/3", LARGE * 10)
    assert driver.machine.prefix_quotas == ()


def test_all_members_count_alike() -> None:
    """Whether they have applied everything, or begin with what is stored."""
    generator = random.Random(3)
    driver = MachineDriver()
    limit(driver, jobs=3_000, a=500)
    for _ in range(400):
        key = b"/%s/%d" % (generator.choice([b"jobs", b"a", b"b"]), generator.randrange(20))
        if generator.random() < 0.3:
            driver.delete(key, key + b"5" if generator.random() < 0.3 else b"")
        else:
            driver.answer(PutRequest(key=key, value=b"z" * generator.randrange(400)))
    assert list(driver.machine.prefix_quotas) == measured(driver.machine)
    driver.tables.store(driver.machine.take_flush())
    assert driver.tables.restore().prefix_quotas == driver.machine.prefix_quotas
