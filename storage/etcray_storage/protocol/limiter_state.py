# etcray: pure, compiled
"""What one key of a rate limiter holds: a window (`sliding_window`) for each period, each with at most one
claim. The state machine runs these rules from cluster version 13 on, and the client where there is no ADMIT.

A *claim* keeps units free for the caller that has waited longest without a reserved turn, so that small calls
cannot starve a large one. It uses no units, and it ends unless its waiter renews it.

A caller is *shown* one window, on which `sliding_window.decide` gives the store's decision. If a claim is why
it is refused, that window has the claim as an entry. So callers need to know neither periods nor claims.

The period and the claim are stored as *notes*: leading entries that are free at 0, which `decide` ignores.
A key with one period is thus a window of format 1 too, and clients of 0.3 can share it on etcd. Format 2:

    [1, time, turn, 0, period, optionally: 0, waiter, 0, since, 0, until, 0, units, then the entries]
    [2, such a window, such a window, ...]

A window without notes has an unknown period. The first caller whose period could have written it takes it.
A change of these rules needs a new cluster version.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.protocol import sliding_window
from etcray_storage.protocol.sliding_window import ENTRIES_MAX, LINE_MS_MAX, RATE_MAX, SLACK_MS_MAX

CLAIM_MS: Final = 6_000
PERIODS_MAX: Final = 16
"""A further period is refused until one of these is idle."""
STATE_BYTES_MAX: Final = PERIODS_MAX * sliding_window.WINDOW_BYTES_MAX
WAITER_MAX: Final = 10**15
UNKNOWN_PERIOD: Final = 0


class Claim(NamedTuple):
    waiter: int
    since_ms: int
    until_ms: int
    units: int


class Period(NamedTuple):
    window: bytes
    """Without notes."""
    claim: Claim | None
    idle_at_ms: int


class AdmitResult(NamedTuple):
    shown: bytes
    state: bytes
    """The key's new value; empty if it stays as it is."""
    idle_at_ms: int


def is_valid(request: AdmitRequest) -> bool:
    """For the fields that `sliding_window` does not know."""
    return bool(0 <= request.waiter <= WAITER_MAX and request.waited_ms >= 0)


def is_state(value: bytes) -> bool:
    if len(value) > STATE_BYTES_MAX:
        return False
    if not has_several_periods(value):
        return sliding_window.is_window(value)
    return all(window and sliding_window.is_window(window) for window in _windows(value))


def has_several_periods(value: bytes) -> bool:
    return value.startswith(b"[2,[") and value.endswith(b"]]")


def admitted_at_ms(state: bytes) -> int:
    return max([sliding_window.admitted_at_ms(window) for window in _windows(state)], default=0)


def idle_at_ms(state: bytes) -> int:
    """When the last unit is free, and the last claim has ended."""
    ends = [0]
    for window in _windows(state):
        at_ms, _, entries = _parts(window)
        notes = [number for free_in, number in entries if free_in == 0]
        ends += [at_ms + entries[-1][0], notes[3] if len(notes) == 5 else 0]
    return max(ends)


def moved_by(state: bytes, ms: int) -> bytes:
    """The state as if its admissions had been made that much later."""
    return _joined(
        [sliding_window.moved_to(one, sliding_window.admitted_at_ms(one) + ms) for one in _windows(state)]
    )


def admit(state: bytes, request: AdmitRequest, now_ms: int) -> AdmitResult:
    period_ms: int = request.period_ms
    periods = _read(state, period_ms, now_ms)
    own = periods.get(period_ms)
    if own is None and len(periods) >= PERIODS_MAX:
        free_in = min([one.idle_at_ms for one in periods.values()]) - now_ms
        return AdmitResult(
            _window(now_ms, LINE_MS_MAX + 1, [(max(free_in, LINE_MS_MAX + 2), RATE_MAX)]), b"", 0
        )
    before, claim = (own.window, own.claim) if own else (b"", None)

    window = before
    if sliding_window.admitted_at_ms(window) > now_ms:
        window = sliding_window.moved_to(window, now_ms)  # or it would refuse until the clock has caught up
    shown = window
    if claim is not None and _goes_first(claim, request, now_ms):
        shown = _with_claim(window, claim, now_ms)
    decision = sliding_window.decide(shown, request, now_ms)
    if decision.window and shown != window:
        shown, decision = window, sliding_window.decide(window, request, now_ms)

    if decision.window:
        window = decision.window
        claim = None if claim is None or claim.waiter == request.waiter else claim
    elif window and request.waiter and (claim is None or not _goes_first(claim, request, now_ms)):
        claim = Claim(request.waiter, max(0, now_ms - request.waited_ms), now_ms + CLAIM_MS, request.cost)
    elif window == before:
        return AdmitResult(shown, b"", 0)
    periods[period_ms] = _period(window, claim)
    return AdmitResult(shown, _written(periods), max([one.idle_at_ms for one in periods.values()]))


def _goes_first(claim: Claim, request: AdmitRequest, now_ms: int) -> bool:
    if not request.waiter:
        return True
    return bool(claim.waiter != request.waiter and claim.since_ms <= now_ms - request.waited_ms)


def _with_claim(window: bytes, claim: Claim, now_ms: int) -> bytes:
    """The claim's units are free only after the furthest turn that a waiter may reserve."""
    at_ms, turn, entries = _parts(window)
    return _window(at_ms, turn, sorted([*entries, (now_ms - at_ms + LINE_MS_MAX, claim.units)]))


def _read(state: bytes, period_ms: int, now_ms: int) -> dict[int, Period]:
    """The periods that are not idle."""
    periods: dict[int, Period] = {}
    for stored in _windows(state):
        at_ms, turn, entries = _parts(stored)
        notes = [number for free_in, number in entries if free_in == 0]
        entries = [entry for entry in entries if entry[0]]
        if not entries:
            continue
        claim = Claim(notes[1], notes[2], notes[3], notes[4]) if len(notes) == 5 else None
        if claim is not None and not now_ms < claim.until_ms <= now_ms + LINE_MS_MAX:
            claim = None
        its_ms = notes[0] if notes else UNKNOWN_PERIOD
        if its_ms == UNKNOWN_PERIOD and entries[-1][0] - turn <= period_ms + SLACK_MS_MAX:
            its_ms = period_ms
        period = _period(_window(at_ms, turn, entries), claim)
        if period.idle_at_ms > now_ms:
            periods[its_ms] = period
    return periods


def _period(window: bytes, claim: Claim | None) -> Period:
    free_at_ms = sliding_window.admitted_at_ms(window) + int(window.rsplit(b",", 2)[1])
    return Period(window, claim, max(free_at_ms, claim.until_ms if claim else 0))


def _written(periods: dict[int, Period]) -> bytes:
    windows = []
    for period_ms in sorted(periods):
        window, claim, _ = periods[period_ms]
        notes = [period_ms]
        if claim is not None:
            notes += [claim.waiter, claim.since_ms, claim.until_ms, claim.units]
        at_ms, turn, entries = _parts(window)
        entries = _folded(entries, ENTRIES_MAX - len(notes))
        windows.append(_window(at_ms, turn, [(0, note) for note in notes] + entries))
    return _joined(windows)


def _joined(windows: list[bytes]) -> bytes:
    return windows[0] if len(windows) == 1 else b"[2,%b]" % b",".join(windows)


def _windows(state: bytes) -> list[bytes]:
    if has_several_periods(state):
        return [b"[%b]" % inner for inner in state[4:-2].split(b"],[")]
    return [state] if state else []


def _parts(window: bytes) -> tuple[int, int, list[tuple[int, int]]]:
    numbers = [int(number) for number in window[3:-1].split(b",")]
    return numbers[0], numbers[1], [(numbers[at], numbers[at + 1]) for at in range(2, len(numbers), 2)]


def _window(at_ms: int, turn: int, entries: list[tuple[int, int]]) -> bytes:
    listed = b"".join([b",%d,%d" % entry for entry in _folded(entries, ENTRIES_MAX)])
    return b"[1,%d,%d%b]" % (at_ms, turn, listed)


def _folded(entries: list[tuple[int, int]], count_max: int) -> list[tuple[int, int]]:
    """The last entries become one, with the latest time."""
    if len(entries) <= count_max:
        return entries
    return [
        *entries[: count_max - 1],
        (entries[-1][0], sum([units for _, units in entries[count_max - 1 :]])),
    ]
