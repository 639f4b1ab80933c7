# etcray: pure
"""The protocol of a counter: one ADD command, or a compare-and-swap where the store cannot add."""

from __future__ import annotations

import operator
from functools import partial
from typing import Final, SupportsIndex

from etcray.client.compare import Value
from etcray.client.core import calls, http2, steps
from etcray.client.core.requests import Put, Range
from etcray.client.core.steps import Context, Receipt, Steps, as_range, when
from etcray.client.errors import EtcrayError, NotAnsweredError
from etcray.client.objects import updates
from etcray.client.objects.errors import CodecError
from etcray.client.results import KeyValue
from etcray_storage import errors as store
from etcray_storage.errors import Code

AMOUNT_MAX: Final = 2**63 - 1
"""The largest amount that fits an ADD."""
WITHOUT_ADD_SECONDS: Final = 60.0
"""A store that lacks ADD is asked again after this long, because it may have been upgraded."""

_BELOW_ITS_VERSION: Final = (store.NOT_CAPABLE.message, store.MALFORMED_REQUEST.message)
"""The second is the answer if the cluster version rises while the gateway resends a refused command."""


def count_in(pair: KeyValue | None) -> int:
    if pair is None:
        return 0
    try:
        return int(pair.value)
    except ValueError:
        message = f"{pair.key_text} holds {pair.value[:40]!r}, which is not an integer"
        raise CodecError(Code.INVALID_ARGUMENT, message) from None


def add(context: Context, prefix: bytes, amount: SupportsIndex) -> Steps[int]:
    if not hasattr(amount, "__index__"):
        raise TypeError(f"a counter adds integers, not {type(amount).__name__}")
    key, number = prefix + b"value", operator.index(amount)
    if abs(number) <= AMOUNT_MAX and context.clock() >= context.receipts.lacks_add_until:
        total = yield from steps.with_receipt(context, prefix, partial(_add, context, key, number))
        if total is not None:
            return total
    before = yield from updates.update(
        context, prefix, key, lambda pair: Put(key, b"%d" % (count_in(pair) + number))
    )
    return count_in(before) + number


def _add(context: Context, key: bytes, amount: int, receipt: Receipt) -> Steps[int | None]:
    """Returns the sum; or None if the store has not added, and no late copy of the request can."""
    call = calls.add(key, amount, receipt.key, receipt.sequence, receipt.lease)
    try:
        outcome, is_resent = yield from steps.attempts(context, lambda _: call, is_final=_lacks_add)
    except EtcrayError as error:
        if not _lacks_add(error):
            raise
        if error.code is not Code.UNAVAILABLE or error.message in _BELOW_ITS_VERSION:  # else it may be brief
            context.receipts.lacks_add_until = context.clock() + WITHOUT_ADD_SECONDS
        outcome, is_resent = b"", isinstance(error, NotAnsweredError)
    if is_resent and not outcome:
        outcome = yield from _cancel(context, receipt)
    total = outcome.partition(b"=")[2]
    return int(total) if total else None


def _lacks_add(error: EtcrayError) -> bool:
    """A proxy that routes only etcd's services may answer with any HTTP error."""
    is_of_proxy = error.message.startswith(http2.HTTP_STATUS)
    return is_of_proxy or error.code is Code.UNIMPLEMENTED or error.message in _BELOW_ITS_VERSION


def _cancel(context: Context, receipt: Receipt) -> Steps[bytes]:
    """Keep an unanswered ADD from being applied later. Returns its receipt if it has been applied already."""
    refusal = Put(receipt.key, receipt.sequence + b"-", lease=receipt.lease)
    parts = when(Value(receipt.key) > receipt.sequence).then(Range(receipt.key)).otherwise(refusal)
    try:
        answer, _ = yield from steps.commit(context, parts)
    except EtcrayError as error:
        raise NotAnsweredError(error.code, error.message) from error
    return as_range(answer.responses[0]).kvs[0].value if answer.succeeded else b""
