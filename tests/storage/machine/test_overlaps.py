"""Ranges that share one pass over their keys give the results that they give one by one."""

from __future__ import annotations

import random

import pytest

from etcray_storage import errors
from etcray_storage.machine import plain, txn
from etcray_storage.machine.budget import KEY_BYTES, Budget
from etcray_storage.mvcc.memory import old_ranges
from etcray_storage.proto.rpc_pb2 import Compare, RequestOp, TxnRequest
from tests.storage.machine.test_txn import ALL, delete, get, nested, put
from tests.storage.machine_driver import MachineDriver

KEYS = [b"\0", b"a", b"a\0", b"ab", b"b", b"c", b"d", b"e", b"f", b"g", b"\xff"]
VALUES = [b"", b"v", b"v\0", b"w" * 100]
FIELDS = ["version", "create_revision", "mod_revision", "value", "lease"]
COMPACTED = 8


def drawn_range(draw: random.Random) -> tuple[bytes, bytes]:
    return draw.choice(KEYS), draw.choice([b"", ALL, *KEYS])


def drawn_store(seed: int) -> MachineDriver:
    draw = random.Random(seed)
    driver = MachineDriver(draw.choice([0, 1 << 20]))
    driver.grant(1)
    while driver.revision < 40:
        if draw.random() < 0.25:
            driver.delete(*(drawn_range(draw) if draw.random() < 0.2 else (draw.choice(KEYS),)))
        else:
            driver.put(draw.choice(KEYS), draw.choice(VALUES), lease=draw.randrange(2))
        if draw.random() < 0.1:
            driver.tables.store(driver.machine.take_flush())
    driver.compact(COMPACTED)
    return driver


def drawn_compare(draw: random.Random, is_plain: bool) -> RequestOp:
    """Unless it is plain, the target and the result may be unknown, and the expected value may not fit."""
    key, range_end = drawn_range(draw)
    target, result = draw.randrange(5 if is_plain else 7), draw.randrange(4 if is_plain else 5)
    field = FIELDS[target] if is_plain or (target < 5 and draw.random() < 0.9) else draw.choice(FIELDS)
    expected = draw.choice(VALUES) if field == "value" else draw.randrange(-1, draw.choice([3, 42]))
    compare = Compare(key=key, range_end=range_end, target=target, result=result, **{field: expected})
    return nested(TxnRequest(compare=[compare]))


def drawn_read(draw: random.Random) -> RequestOp:
    return get(
        *drawn_range(draw),
        revision=draw.choice([0, COMPACTED, 20, 40, draw.randint(COMPACTED, 40)]),
        limit=draw.randrange(4),
        count_only=draw.random() < 0.3,
        sort_order=draw.choice([0, 0, 2]),
    )


@pytest.mark.parametrize("seed", range(30))
def test_compares_and_old_ranges(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    draw = random.Random(seed)
    monkeypatch.setattr(old_ranges, "LISTED_KEYS_MAX", draw.choice([20, 1_000]))
    together, one_by_one = drawn_store(seed), drawn_store(seed)
    for is_plain in (True, False, False):
        operations = [drawn_compare(draw, is_plain) for _ in range(80)] + [put(draw.choice(KEYS))]
        operations += [] if is_plain else [drawn_read(draw) for _ in range(60)]
        draw.shuffle(operations)
        request = TxnRequest(success=operations)
        assert plain.read_txn(request.SerializeToString()) is None
        answer = together.answer(request)
        with monkeypatch.context() as patch:
            patch.setattr(txn, "overlap_much", lambda _: False)
            assert answer == one_by_one.answer(request)
        assert answer[0] == 0
        assert not together.machine._store.index.surveyed


@pytest.mark.parametrize("seed", range(30))
def test_a_deleted_key_counts_for_each_range_that_holds_it(seed: int) -> None:
    draw, driver = random.Random(seed), drawn_store(seed)
    store, ranges = driver.machine._store, [drawn_range(draw) for _ in range(draw.randint(1, 9))]
    size = sum(len(one) + KEY_BYTES for key, end in ranges if end for one in store.index.keys(key, end))
    request = TxnRequest(success=[delete(*one) for one in ranges])
    for limit, error in ((size - 1, errors.TOO_MUCH_DELETED.number), (size, 0)):
        driver.machine._handlers.budget = Budget(store, deleted_bytes_max=limit)
        assert driver.answer(request)[0] == error
