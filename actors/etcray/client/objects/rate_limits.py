# etcray: pure
"""The protocol of a rate limiter: one ADMIT command, or a compare-and-swap where the store has none.

The algorithm is in `sliding_window` and `limiter_state` of `etcray_storage.protocol`. This module adds four
rules.

Concurrent calls that do not wait ask for the sum of their costs. If that is refused, those that fit into the
free units ask again, and the others ask alone.

A waiter may go away without notice. So it reserves a turn only if its units would be free again within
`LINE_MS_MAX`. Until then it sleeps and asks again, and the longest waiter of each process renews a claim.

A process remembers the window that has refused it, and refuses further calls by itself until that window has
room. Others can only have filled it further. So a flood of refused calls stays out of the store's log.

A waiting caller starts some time after its turn, because the answer has to travel. So it asks for *slack*,
which keeps its units occupied that much longer, and asks again if it is even later, as after a failover. The
bound then holds for the moments at which `acquire` returns. Callers of one event loop start one after
another, so those that ask together *stagger* their slack. That also spaces the turns of the next period.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, SupportsIndex

from etcray.client.core import calls, expiry
from etcray.client.core.requests import Delete, Put
from etcray.client.core.steps import Context, KnownWindow, Pause, Steps, Waiters, delete_once
from etcray.client.errors import UnavailableError
from etcray.client.objects import extensions, updates
from etcray.client.objects.batches import ALONE, Part
from etcray.client.objects.errors import CodecError, RateLimitedError
from etcray.client.results import KeyValue
from etcray_storage.errors import Code
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.protocol import deadlines, limiter_state, sliding_window
from etcray_storage.protocol.limiter_state import WAITER_MAX
from etcray_storage.protocol.sliding_window import (
    ENTRIES_PER_PERIOD,
    LINE_MS_MAX,
    PERIOD_MS_MAX,
    RATE_MAX,
    SLACK_MS_MAX,
    Decision,
)

PERIOD_MS_MIN: Final = 10
RECHECK_SECONDS: Final = 1.0
"""A process asks the store this often about a key that it refuses, because the key may have been reset."""
KNOWN_WINDOWS_MAX: Final = 10_000
SLACK_PART_OF_PERIOD: Final = 32
SLACK_MS_MIN: Final = 20
DELAY_SECONDS_FIRST: Final = 0.1
"""The delay that a process expects at first, when it has yet to connect."""
DELAY_HALF_LIFE_SECONDS: Final = 2.0
SWAP_PAUSE_SECONDS: Final = 0.02
LATE_TURNS_MAX: Final = 10
SUMS_MAX: Final = 3
"""The most sums that one batch asks for."""
ASK_AGAIN_SECONDS_MAX: Final = 2.0
"""A waiter without a turn sleeps no longer, so that it renews its claim and notices the end of another."""
CLAIM_AFTER_SECONDS: Final = 1.0
STAGGER_MS_MAX: Final = 20
QUICKEST_SECONDS: Final = 5.0
"""For so long an answer tells how the store's clock relates to this one."""


@dataclass(frozen=True, slots=True)
class Admission:
    """The answer of a limiter. It is true if the call is admitted."""

    allowed: bool
    retry_after: float
    """Seconds until the call would be admitted, unless others come first; 0 if it is admitted."""
    remaining: int
    """The units that are still free."""

    def __bool__(self) -> bool:
        return self.allowed


class Limit:
    """The checked arguments of a limiter."""

    def __init__(self, prefix: bytes, rate: SupportsIndex, per: float) -> None:
        self.prefix = prefix
        if not hasattr(rate, "__index__") or not 1 <= operator.index(rate) <= RATE_MAX:
            advice = "for less than one call a second, give a longer period, as in rate=1, per=10"
            raise ValueError(f"rate must be an integer from 1 to {RATE_MAX:.0e}, not {rate!r}; {advice}")
        self.rate, self.period_ms = operator.index(rate), expiry.ttl_ms(per, "per")
        if not PERIOD_MS_MIN <= self.period_ms <= PERIOD_MS_MAX:
            raise ValueError(f"per must be from {PERIOD_MS_MIN / 1000} to 1e8 seconds, not {per!r}")

    def key_of(self, key: str) -> bytes:
        if not isinstance(key, str):
            raise TypeError(f"a key of a limiter is a str, not {type(key).__name__}; give a cost as cost=")
        return self.prefix + b"keys/" + key.encode()

    def units_of(self, cost: SupportsIndex) -> int:
        if not hasattr(cost, "__index__") or operator.index(cost) < 1:
            raise ValueError(f"cost must be an integer of at least 1, not {cost!r}")
        units = operator.index(cost)
        if units > self.rate:
            raise ValueError(f"a cost of {units} can never be admitted at a rate of {self.rate}")
        return units

    def request(self, key: str, cost: SupportsIndex) -> AdmitRequest:
        units = self.units_of(cost)
        return AdmitRequest(key=self.key_of(key), rate=self.rate, period_ms=self.period_ms, cost=units)


def try_acquire(context: Context, limit: Limit, key: str, cost: SupportsIndex) -> Steps[Admission]:
    decision, _, _ = yield from _decide(context, limit, limit.request(key, cost))
    return Admission(bool(decision.window), decision.wait_ms / 1000, decision.remaining)


def admit_parts(
    context: Context, limit: Limit, key: str, parts: Sequence[Part[int]]
) -> Steps[list[Admission]]:
    """Each admitted call learns what it would have if they had asked in order."""
    outcomes, free = [ALONE] * len(parts), limit.rate
    for _ in range(SUMS_MAX):
        chosen, total = [], 0
        for number, part in enumerate(parts):
            if total + part.work <= free and not part.has_left:
                chosen.append(number)
                total += part.work
        if not chosen:
            break
        decision, _, _ = yield from _decide(context, limit, limit.request(key, total))
        if decision.window:
            for number in chosen:
                total -= parts[number].work
                outcomes[number] = Admission(True, 0.0, decision.remaining + total)
            break
        free = decision.remaining
    return outcomes


def acquire(
    context: Context, limit: Limit, key: str, cost: SupportsIndex, timeout: float | None
) -> Steps[None]:
    request, deadline, shared = limit.request(key, cost), context.deadline(timeout), context.receipts
    if len(shared.waiters) >= KNOWN_WINDOWS_MAX:
        shared.waiters.clear()
    waiters = shared.waiters.setdefault((request.key, limit.period_ms), Waiters())
    own = context.clock(), context.random.randint(1, WAITER_MAX)
    try:
        for late_turns in range(LATE_TURNS_MAX):
            turn_at, stagger_ms = yield from _turn(
                context, limit, request, deadline, waiters, own, late_turns
            )
            delay = context.clock() - turn_at
            is_in_time = delay * 1000 + 1 <= request.slack_ms  # the store's clock has whole milliseconds
            delay -= stagger_ms / 1000
            # One late turn may be a failover. Only a second tells that the way is slow.
            noted = delay if is_in_time or late_turns else min(delay, DELAY_SECONDS_FIRST)
            shared.turn_delay = max(noted, _recent_delay(context)), context.clock()
            if is_in_time:
                return
    finally:
        _leave(waiters, own)
    message = f"{request.key.decode()}: this process learned of its turn too late, {LATE_TURNS_MAX} times"
    raise UnavailableError(Code.UNAVAILABLE, message)


def _turn(
    context: Context,
    limit: Limit,
    request: AdmitRequest,
    deadline: float,
    waiters: Waiters,
    own: tuple[float, int],
    late_turns: int,
) -> Steps[tuple[float, int]]:
    """Wait for one turn. Returns a moment that was not after it, and the stagger in the request's slack."""
    since, number = own
    while True:
        now = context.clock()
        stagger_ms = _stagger_ms(request, len(waiters.asking), late_turns > 0, now < waiters.spaced_until)
        request.slack_ms = min(_slack_ms(context, limit) + stagger_ms, SLACK_MS_MAX)
        cell_ms = limit.period_ms // ENTRIES_PER_PERIOD + 1
        reach_ms = max(0, LINE_MS_MAX - limit.period_ms - cell_ms - request.slack_ms)
        request.patience_ms = int(min(max(0.0, deadline - now) * 1000, reach_ms))
        if now - since >= CLAIM_AFTER_SECONDS:
            request.waiter, request.waited_ms = number, int((now - since) * 1000)
            waiters.longest = min(waiters.longest or own, own)
        waiters.asking.add(number)
        try:
            decision, asked_at, time_ms = yield from _decide(context, limit, request, waiters.longest == own)
        finally:
            waiters.asking.discard(number)
        wait = decision.wait_ms / 1000
        if decision.window:
            _leave(waiters, own)
            decided_by = _decided_by(waiters, asked_at, time_ms, context.clock())
            if wait:
                waiters.spaced_until = asked_at + wait + limit.period_ms / 1000
                yield Pause(max(0.0, decided_by + wait - context.clock()))
            return asked_at + wait, stagger_ms
        if wait > deadline - now:
            message = f"{request.key.decode()} has no turn within the timeout: retry after {wait:.3f} s"
            raise RateLimitedError(Code.RESOURCE_EXHAUSTED, message, wait)
        spread = context.random.uniform(0, min(ASK_AGAIN_SECONDS_MAX, reach_ms / 1000))
        yield Pause(min(wait - reach_ms / 1000 + spread, ASK_AGAIN_SECONDS_MAX))


def _decided_by(waiters: Waiters, asked_at: float, time_ms: int, now: float) -> float:
    """A moment that was not before the decision. An answer lies unread while other callers of the event loop
    work, so a recent one that was read at once may tell better."""
    earlier_ms, read_at = waiters.quickest
    inferred = read_at + (time_ms - earlier_ms + 1) / 1000
    if now - read_at < QUICKEST_SECONDS and earlier_ms <= time_ms and asked_at <= inferred < now:
        return inferred
    waiters.quickest = time_ms, now
    return now


def _leave(waiters: Waiters, own: tuple[float, int]) -> None:
    if waiters.longest == own:
        waiters.longest = None


def _stagger_ms(request: AdmitRequest, callers_ahead: int, was_late: bool, is_spaced: bool) -> int:
    """The time for the work of the callers that may get their turns at the same moment. It is at most what
    the rate gives them, so it adds less than a period."""
    if not was_late and (is_spaced or callers_ahead * request.cost >= request.rate):
        return 0
    each_ms = min(STAGGER_MS_MAX, request.period_ms * request.cost / request.rate)
    return int(min(callers_ahead * each_ms, request.period_ms))


def _recent_delay(context: Context) -> float:
    if (noted := context.receipts.turn_delay) is None:
        return DELAY_SECONDS_FIRST
    return float(noted[0] * 0.5 ** ((context.clock() - noted[1]) / DELAY_HALF_LIFE_SECONDS))


def _slack_ms(context: Context, limit: Limit) -> int:
    wanted = max(limit.period_ms / SLACK_PART_OF_PERIOD, 2_000 * _recent_delay(context), SLACK_MS_MIN)
    return math.ceil(wanted)


def reset(context: Context, limit: Limit, key: str | None) -> Steps[None]:
    """Forget the calls of one key, or of all."""
    delete = Delete(limit.key_of(""), prefix=True) if key is None else Delete(limit.key_of(key))
    yield from delete_once(context, limit.prefix, [delete])
    context.receipts.known_windows.clear()


def _decide(
    context: Context, limit: Limit, request: AdmitRequest, must_ask: bool = False
) -> Steps[tuple[Decision, float, int]]:
    """Also returns a moment that was not after the decision, and its time by the store's clock."""
    windows, asked_at = context.receipts.known_windows, context.clock()
    name = request.key, limit.period_ms
    known = windows.get(name)
    is_recheck = known is not None and (must_ask or asked_at >= known.recheck_at)
    if known is not None and is_recheck:
        known.recheck_at = asked_at + RECHECK_SECONDS  # concurrent callers do not ask too
    elif known is not None:
        time_ms = int(asked_at * 1000 + known.offset_ms) + 1
        decision = sliding_window.decide(known.window, request, time_ms)
        if not decision.window:
            yield Pause(0.0)  # a task that polls must not block its event loop
            return decision, asked_at, time_ms
        known.window = decision.window  # concurrent callers do not ask for the same units
    window, time_ms, asked_at = yield from _ask(context, limit, request)
    decision = sliding_window.decide(_checked(request.key, window), request, time_ms)
    if not decision.window:
        if len(windows) >= KNOWN_WINDOWS_MAX:
            windows.clear()
        windows[name] = KnownWindow(window, time_ms - asked_at * 1000, context.clock() + RECHECK_SECONDS)
    elif is_recheck and decision.remaining > request.rate // 2:
        windows.pop(name, None)
    elif is_recheck and known is not None:
        known.window, known.offset_ms = decision.window, time_ms - asked_at * 1000
    return decision, asked_at, time_ms


def _ask(context: Context, limit: Limit, request: AdmitRequest) -> Steps[tuple[bytes, int, float]]:
    """Let the store decide. Returns the window before the decision, its time, and when it was asked for."""
    if not context.lacks(calls.ADMIT_METHOD):
        asked_at = context.clock()
        answer, _ = yield from extensions.attempt(context, calls.admit(request))
        # Below cluster version 13, the command leaves a key with several periods as it is.
        if answer is not None and not limiter_state.has_several_periods(answer[0]):
            return *answer, asked_at
    # The callers of one process take turns, because their swaps would only defeat each other.
    swapping, own, give_up_at = context.receipts.swapping, object(), context.clock() + context.retry_seconds
    try:
        while swapping.setdefault(request.key, own) is not own and context.clock() < give_up_at:
            yield Pause(context.random.uniform(0, SWAP_PAUSE_SECONDS))
        return (yield from _swap(context, limit, request))
    finally:
        if swapping.get(request.key) is own:
            del swapping[request.key]


def _swap(context: Context, limit: Limit, request: AdmitRequest) -> Steps[tuple[bytes, int, float]]:
    window, time_ms, asked_at = b"", 0, 0.0

    def change(pair: KeyValue | None) -> Put | None:
        nonlocal window, time_ms, asked_at
        state, asked_at = _checked(request.key, pair.value if pair else b""), context.clock()
        # For a caller whose clock is behind, no time passes. It must not turn back the time of the others.
        time_ms = max(expiry.now_ms(context), limiter_state.admitted_at_ms(state))
        window, state, idle_at_ms = limiter_state.admit(state, request, time_ms)
        ttl_ms = 2 * (idle_at_ms - expiry.now_ms(context))  # a shared lease may end a little early
        return Put(request.key, state, lease=deadlines.of_ttl(ttl_ms)) if state else None

    yield from updates.update(context, limit.prefix, request.key, change)
    return window, time_ms, asked_at


def _checked(key: bytes, window: bytes) -> bytes:
    if not limiter_state.is_state(window):
        message = f"{key.decode()} holds {window[:40]!r}, which no limiter has written: call reset()"
        raise CodecError(Code.INVALID_ARGUMENT, message)
    return window
