# etcray: pure, compiled
"""The command ADMIT: one decision of a rate limiter (`protocol.sliding_window`), by the replicated clock.

An admission becomes a put of the window, with the deadline at which all its units are free. A refusal changes
nothing, unless the clock has gone back. There is no receipt:
a request that is applied twice uses units twice, and admits one call.
"""

from __future__ import annotations

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.plain import PUT, PlainOperation, PlainTxn
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.protocol import deadlines, sliding_window


def check(request: AdmitRequest) -> None:
    """Raises EMPTY_KEY, MALFORMED_REQUEST."""
    if not request.key:
        raise error_by_number(errors.EMPTY_KEY.number)
    if not sliding_window.is_valid(request):
        raise error_by_number(errors.MALFORMED_REQUEST.number)


def plan(store: Store, request: AdmitRequest, now_ms: int) -> tuple[bytes, PlainTxn | None]:
    """The window for the response, and the transaction to run first, if any. Another value stays as it is."""
    pair = store.index.pair(request.key)
    if pair and pairs.value_size(pair) > sliding_window.WINDOW_BYTES_MAX:
        return b"...", None
    before = store.value(pair) if pair else b""
    if not sliding_window.is_window(before):
        return before, None
    decision = sliding_window.decide(before, request, now_ms)
    after = decision.window
    if not after and sliding_window.admitted_at_ms(before) > now_ms:
        after = sliding_window.moved_to(before, now_ms)  # or it would refuse until the clock has caught up
    if not after:
        return before, None
    txn = PlainTxn()
    deadline = deadlines.at(decision.idle_at_ms)
    txn.success.append(PlainOperation(PUT, request.key, after, deadline, False))
    return before, txn
