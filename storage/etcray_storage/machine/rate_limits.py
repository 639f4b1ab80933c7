# etcray: pure, compiled
"""The command ADMIT: one decision of a rate limiter (`protocol.limiter_state`), by the replicated clock.

An admission becomes a put of the key's state, with the deadline at which all its units are free. A refusal
changes nothing, unless it makes a claim or the clock has gone back. There is no receipt: a request that is
applied twice uses units twice, and admits one call.

A state that was written under a CLOCK_LEAD has a stand-in (`leases`), whose ID shows that lead. If the clock
then jumps by it, the state moves along, since no time has passed.
"""

from __future__ import annotations

from typing import Final

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.clock import Clock
from etcray_storage.machine.leases import Leases
from etcray_storage.machine.plain import PUT, PlainOperation, PlainTxn
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.protocol import deadlines, limiter_state, sliding_window

LEAD_ERROR_MS: Final = 400
"""More than the rounding of a stand-in's ID. A change needs a new cluster version."""


def check(request: AdmitRequest) -> None:
    """Raises EMPTY_KEY, MALFORMED_REQUEST."""
    if not request.key:
        raise error_by_number(errors.EMPTY_KEY.number)
    if not sliding_window.is_valid(request):
        raise error_by_number(errors.MALFORMED_REQUEST.number)


def plan(store: Store, leases: Leases, request: AdmitRequest, clock: Clock) -> tuple[bytes, PlainTxn | None]:
    """The window for the response, and the transaction to run first, if any. Another value stays as it is."""
    if not limiter_state.is_valid(request):
        raise error_by_number(errors.MALFORMED_REQUEST.number)
    pair = store.index.pair(request.key)
    if pair and pairs.value_size(pair) > limiter_state.STATE_BYTES_MAX:
        return b"...", None
    before = store.value(pair) if pair else b""
    if not limiter_state.is_state(before):
        return before[: sliding_window.WINDOW_BYTES_MAX], None
    if pair and before and pairs.lease(pair) in leases and deadlines.is_deadline(pairs.lease(pair)):
        before = _after_jump(before, deadlines.time_ms_of(pairs.lease(pair)), clock)
    outcome = limiter_state.admit(before, request, clock.time_ms)
    ttl = deadlines.of_ttl(outcome.idle_at_ms - clock.time_ms)
    return outcome.shown, _put(request.key, outcome.state, ttl)


def _after_jump(state: bytes, stand_in_ms: int, clock: Clock) -> bytes:
    """A small lead that was taken back looks like a jump, which errs towards refusing."""
    jump_ms = stand_in_ms - limiter_state.idle_at_ms(state) - max(clock.lead_ms, 0)
    passed_ms = clock.time_ms - limiter_state.admitted_at_ms(state)
    if LEAD_ERROR_MS < jump_ms <= passed_ms + LEAD_ERROR_MS:
        return limiter_state.moved_by(state, min(jump_ms, passed_ms))
    return state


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
    return before, _put(request.key, after, deadlines.at(decision.idle_at_ms))


def _put(key: bytes, value: bytes, lease: int) -> PlainTxn | None:
    if not value:
        return None
    txn = PlainTxn()
    txn.success.append(PlainOperation(PUT, key, value, lease, False))
    return txn
