# etcray: pure, compiled
"""The command ADMIT: one decision of a rate limiter (`protocol.limiter_state`), by the replicated clock.

An admission becomes a put of the key's state, with the deadline at which all its units are free. A refusal
changes nothing, unless it makes a claim or the clock has gone back. There is no receipt: a request that is
applied twice uses units twice, and admits one call.
"""

from __future__ import annotations

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.plain import PUT, PlainOperation, PlainTxn
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.protocol import deadlines, limiter_state, sliding_window


def check(request: AdmitRequest) -> None:
    """Raises EMPTY_KEY, MALFORMED_REQUEST."""
    if not request.key:
        raise error_by_number(errors.EMPTY_KEY.number)
    if not sliding_window.is_valid(request):
        raise error_by_number(errors.MALFORMED_REQUEST.number)


def plan(store: Store, request: AdmitRequest, now_ms: int) -> tuple[bytes, PlainTxn | None]:
    """The window for the response, and the transaction to run first, if any. Another value stays as it is."""
    if not limiter_state.is_valid(request):
        raise error_by_number(errors.MALFORMED_REQUEST.number)
    pair = store.index.pair(request.key)
    if pair and pairs.value_size(pair) > limiter_state.STATE_BYTES_MAX:
        return b"...", None
    before = store.value(pair) if pair else b""
    if not limiter_state.is_state(before):
        return before[: sliding_window.WINDOW_BYTES_MAX], None
    outcome = limiter_state.admit(before, request, now_ms)
    return outcome.shown, _put(request.key, outcome.state, outcome.idle_at_ms)


def plan_with_one_window(store: Store, request: AdmitRequest, now_ms: int) -> tuple[bytes, PlainTxn | None]:
    """As `plan`, by the rules below cluster version 13."""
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
    return before, _put(request.key, after, decision.idle_at_ms)


def _put(key: bytes, value: bytes, idle_at_ms: int) -> PlainTxn | None:
    if not value:
        return None
    txn = PlainTxn()
    txn.success.append(PlainOperation(PUT, key, value, deadlines.at(idle_at_ms), False))
    return txn
