# etcray: pure
"""The protocol of a counter: one ADD command, or a compare-and-swap where the store cannot add."""

from __future__ import annotations

import operator
from functools import partial
from typing import Final, SupportsIndex

from etcray.client.compare import Value
from etcray.client.core import calls, steps
from etcray.client.core.requests import Put, Range
from etcray.client.core.steps import Context, Receipt, Steps, as_range, when
from etcray.client.errors import EtcrayError, NotAnsweredError
from etcray.client.objects import extensions, updates
from etcray.client.objects.errors import CodecError
from etcray.client.results import KeyValue
from etcray_storage.errors import Code
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.protocol import deadlines

AMOUNT_MAX: Final = 2**63 - 1
"""The largest amount that fits an ADD."""


def count_in(pair: KeyValue | None) -> int:
    if pair is None:
        return 0
    try:
        return int(pair.value)
    except ValueError:
        message = f"{pair.key_text} holds {pair.value[:40]!r}, which is not an integer"
        raise CodecError(Code.INVALID_ARGUMENT, message) from None


def add(context: Context, prefix: bytes, amount: SupportsIndex, ttl_ms: int = 0) -> Steps[int]:
    """A counter that has no deadline gets one by `ttl_ms`, unless that is 0."""
    if not hasattr(amount, "__index__"):
        raise TypeError(f"a counter adds integers, not {type(amount).__name__}")
    key, number = prefix + b"value", operator.index(amount)
    method = calls.ADD_WITH_TTL_METHOD if ttl_ms else calls.ADD_METHOD
    if abs(number) <= AMOUNT_MAX and not context.lacks(method):
        request = AddRequest(key=key, amount=number, ttl_ms=ttl_ms)
        total = yield from steps.with_receipt(context, prefix, partial(_add, context, method, request))
        if total is not None:
            return total

    def change(pair: KeyValue | None) -> Put:
        lease = deadlines.of_ttl(ttl_ms) if ttl_ms else 0
        if pair is not None and deadlines.is_deadline(pair.lease):
            lease = pair.lease
        return Put(key, b"%d" % (count_in(pair) + number), lease=lease)

    return count_in((yield from updates.update(context, prefix, key, change))) + number


def _add(context: Context, method: str, request: AddRequest, receipt: Receipt) -> Steps[int | None]:
    """Returns the sum; or None if the store has not added, and no late copy of the request can."""
    request.receipt_key, request.sequence, request.lease = receipt
    outcome, is_resent = yield from extensions.attempt(context, calls.add(method, request))
    if is_resent and not outcome:
        outcome = yield from _cancel(context, receipt)
    total = (outcome or b"").partition(b"=")[2]
    return int(total) if total else None


def _cancel(context: Context, receipt: Receipt) -> Steps[bytes]:
    """Keep an unanswered ADD from being applied later. Returns its receipt if it has been applied already."""
    refusal = Put(receipt.key, receipt.sequence + b"-", lease=receipt.lease)
    parts = when(Value(receipt.key) > receipt.sequence).then(Range(receipt.key)).otherwise(refusal)
    try:
        answer, _ = yield from steps.commit(context, parts)
    except EtcrayError as error:
        raise NotAnsweredError(error.code, error.message) from error
    return as_range(answer.responses[0]).kvs[0].value if answer.succeeded else b""
