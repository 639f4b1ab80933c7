"""The value cache changes how much memory a state machine takes, and nothing else."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcray_storage import errors
from etcray_storage.errors import StorageCorruptError, error_by_number
from etcray_storage.mvcc.memory import references
from etcray_storage.mvcc.memory.cache import ENTRY_BYTES
from etcray_storage.proto.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from etcray_storage.protocol import versions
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
from tests.storage.machine.test_machine_property import everything, ranges, writes
from tests.storage.machine_driver import MachineDriver, with_rows

ALL = {"key": b"\0", "range_end": b"\0"}


def by_leader(driver: MachineDriver, kind: CommandKind, request: bytes) -> None:
    (answer,) = driver.apply_batches(Batch(INTERNAL_SESSION, 1, 0, bytes([kind]), [request]))
    assert answer.errors == [0]


class KeepingReferences(MachineDriver):
    def as_sent(self, answer):
        return answer


def driver_with(cache_bytes: int, version: int = versions.NEWEST) -> MachineDriver:
    return KeepingReferences(cache_bytes, version)


def completed(driver: MachineDriver, body: bytes) -> bytes:
    if not references.is_marked(body):
        return body
    parts = references.split(body)
    whole = references.join(parts.texts, driver.machine._store.whole(parts.pairs))
    assert len(whole) == parts.size
    return whole


def uncached(version: int = versions.NEWEST) -> MachineDriver:
    """Keys a and b, whose values are in the tables only."""
    driver = driver_with(0, version)
    driver.put(b"a", b"1" * 200)
    driver.put(b"b", b"2" * 200)
    driver.restart()
    assert (driver.machine.cached_bytes, driver.machine.uncached_values) == (0, 2)
    return driver


@pytest.mark.slow
@settings(max_examples=120, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(
    st.lists(writes | ranges | st.sampled_from(["flush", "restart"]), max_size=25),
    st.sampled_from([0, ENTRY_BYTES + 1]),
    st.sampled_from([versions.FIRST, versions.NEWEST]),
)
def test_answers_hashes_and_rows_do_not_depend_on_the_cache(script, cache_bytes, version):
    small, large = driver_with(cache_bytes, version), driver_with(1 << 20, version)
    plain = driver_with(1 << 20, versions.FIRST)
    for driver in (small, large, plain):
        by_leader(driver, CommandKind.PREFIX_QUOTAS, encode_prefix_quotas(PrefixQuotas(((b"a", 24),))))
        for key in (b"a", b"b", b"c"):
            driver.put(key, b"1")
    for step in script:
        if isinstance(step, str):
            assert with_rows(small.flush()) == with_rows(large.flush())
            if step == "restart":
                small.restart()
        elif isinstance(step, RangeRequest):
            answer = small.machine.read(ReadKind.RANGE, step.SerializeToString(), inline_bytes=1)
            expected = plain.machine.read(ReadKind.RANGE, step.SerializeToString())
            assert (answer.error, completed(small, answer.body)) == (expected.error, expected.body)
        else:
            error, body = small.answer(step)
            assert (error, body) == large.answer(step)
            assert (error, completed(small, body)) == plain.answer(step)
        assert small.machine.state_hash == large.machine.state_hash
        assert small.machine.prefix_quotas == plain.machine.prefix_quotas
        assert small.machine.cached_bytes <= cache_bytes
    assert everything(small.machine) == everything(plain.machine)


def test_the_oldest_values_leave_first_and_deleted_ones_at_once():
    driver = driver_with(3 * (100 + ENTRY_BYTES) + 50)
    for key in (b"a", b"b", b"c", b"d"):
        driver.put(key, key * 100)
    driver.flush()
    assert driver.read(RangeRequest(key=b"b", range_end=b"\0")).count == 3
    assert driver.tables.calls == []
    assert driver.read(RangeRequest(key=b"a")).kvs[0].value == b"a" * 100
    assert driver.tables.calls == [[(b"a", 2)]]
    driver.delete(b"\0", b"\0")
    assert (driver.machine.cached_bytes, driver.machine.uncached_values) == (0, 0)


def test_what_only_a_response_needs_is_neither_read_nor_remembered():
    driver = uncached()
    put = RequestOp(request_put=PutRequest(key=b"a", value=b"new", prev_kv=True))
    _, body = driver.answer(TxnRequest(success=[RequestOp(request_range=RangeRequest(**ALL)), put]))
    driver.read(RangeRequest(**ALL, keys_only=True))
    driver.read(RangeRequest(**ALL, count_only=True))
    assert driver.tables.calls == []
    assert len(body) < 100
    assert completed(driver, body).count(b"1" * 200) == 2


@pytest.mark.parametrize(
    ("version", "wanted"), [(versions.FIRST, [b"a", b"b", b"c", b"d"]), (versions.NEWEST, [b"a", b"c"])]
)
def test_a_batch_says_which_values_it_needs(version, wanted):
    compare = TxnRequest(compare=[Compare(key=b"a", target=Compare.VALUE, value=b"")])
    compare.failure.add().request_range.key = b"b"
    nested = TxnRequest(success=[RequestOp(request_txn=TxnRequest())])
    nested.success[0].request_txn.failure.add(request_put=PutRequest(key=b"c", ignore_value=True))
    by_user = ByUser("user", 0, 0, 0, CommandKind.TXN, nested.SerializeToString())
    commands = [
        (CommandKind.TXN, compare.SerializeToString()),
        (CommandKind.AS_USER, encode_auth(by_user)),
        (CommandKind.PUT, PutRequest(key=b"d", prev_kv=True).SerializeToString()),
        (CommandKind.PUT, PutRequest(key=b"e", value=b"1").SerializeToString()),
        (CommandKind.TXN, b"\xff"),
    ]
    batch = Batch(1, 1, 0, bytes(kind for kind, _ in commands), [request for _, request in commands])
    assert [key for key, _ in driver_with(0, version).machine.needs(batch)] == wanted


@pytest.mark.parametrize("damage", ["missing", "other value"])
def test_a_failed_read_in_apply_is_no_answer(damage, monkeypatch):
    driver = uncached()
    row = driver.tables.by_point[b"a", 2]

    def rows(_points):
        if damage == "missing":
            raise error_by_number(errors.COMPACTED.number)
        return [row._replace(value=b"short")]

    monkeypatch.setattr(driver.tables, "rows", rows)
    with pytest.raises(StorageCorruptError, match="rebuild this member"):
        driver.answer(TxnRequest(compare=[Compare(key=b"a", target=Compare.VALUE, value=b"")]))
