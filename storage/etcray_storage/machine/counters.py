# etcray: pure, compiled
"""The command ADD: adds to a key that holds a decimal integer, exactly once.

It becomes a transaction of two puts, as a client's compare-and-swap does: the sum, and a receipt with the
value `SEQUENCE=SUM`. A copy of the request that finds this receipt, or a later one, changes nothing. So the
client may resend it through another gateway, which `sessions` would not recognise.

The sum keeps the key's deadline, and begins again at 0 once that has passed.
"""

from __future__ import annotations

import re
from typing import Final

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.plain import PUT, PlainOperation, PlainTxn
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.protocol import deadlines

SEQUENCE_BYTES_MAX: Final = 32
PAIR_EXTRA_BYTES_MAX: Final = 256
"""A pair that exceeds its key by more is neither a count nor a receipt, and its value is not read."""

_COUNT: Final = re.compile(rb"-?[0-9]{1,40}")
"""Stricter than `int`, whose limits depend on the process. Clients handle all other values themselves."""


def check(request: AddRequest) -> None:
    """Raises EMPTY_KEY, DUPLICATE_KEY, MALFORMED_REQUEST."""
    if not request.key or not request.receipt_key:
        raise error_by_number(errors.EMPTY_KEY.number)
    if request.key == request.receipt_key:
        raise error_by_number(errors.DUPLICATE_KEY.number)
    if not 0 < len(request.sequence) <= SEQUENCE_BYTES_MAX:
        raise error_by_number(errors.MALFORMED_REQUEST.number)


def plan(store: Store, request: AddRequest, ttl_ms: int, now_ms: int | None) -> tuple[bytes, PlainTxn | None]:
    """The receipt for the response, and the transaction to run first, if any. `now_ms` is None at a cluster
    version without deadlines."""
    receipt = _small_value(store, request.receipt_key, b"")
    if receipt > request.sequence:
        return receipt, None
    count, pair = _small_value(store, request.key, b"0"), store.index.pair(request.key)
    deadline = deadlines.of_ttl(ttl_ms) if ttl_ms > 0 else 0
    if pair and now_ms is not None and deadlines.is_deadline(pairs.lease(pair)):
        if deadlines.has_passed(pairs.lease(pair), now_ms):
            count = b"0"
        else:
            deadline = pairs.lease(pair)
    if _COUNT.fullmatch(count) is None:
        return b"", None
    total = str(int(count) + request.amount).encode()
    receipt = request.sequence + b"=" + total
    txn = PlainTxn()
    txn.success.append(PlainOperation(PUT, request.key, total, deadline, False))
    txn.success.append(PlainOperation(PUT, request.receipt_key, receipt, request.lease, False))
    return receipt, txn


def _small_value(store: Store, key: bytes, if_missing: bytes) -> bytes:
    """The key's value, or nothing if that is large."""
    pair = store.index.pair(key)
    if not pair:
        return if_missing
    return store.value(pair) if pairs.size(pair) <= len(key) + PAIR_EXTRA_BYTES_MAX else b""
