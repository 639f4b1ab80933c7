# etcray: pure, compiled
"""The algorithm of a rate limiter: a sliding window log. The state machine and the client both run it.

An admitted call occupies `cost` of `rate` units, until one period after its turn. A call's turn is the first
moment at which enough units are free, and not before the turn of an earlier call. So no period has turns for
more than `rate` units. A caller that is willing to wait reserves its turn with the same decision.

To keep the log short, calls whose units become free at nearly the same time share an entry, with the later
time. That errs only towards refusing.

A window is stored as a JSON list of integers, format 1:

    [1, time of the last admission, its turn, then for each entry: when it becomes free, its units]

The first time is in milliseconds since 1970, and the others count from it. `limiter_state` keeps a key's
windows. A change of these rules needs a new cluster version.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from etcray_storage.proto.limiter_pb2 import AdmitRequest

RATE_MAX: Final = 10**15
PERIOD_MS_MAX: Final = 10**11
"""About three years."""
SLACK_MS_MAX: Final = 60_000
ENTRIES_PER_PERIOD: Final = 32
ENTRIES_MAX: Final = 64
LINE_MS_MAX: Final = 10_000
"""Nobody reserves a turn while the last one is further ahead."""
WINDOW_BYTES_MAX: Final = 4_096

_WINDOW: Final = re.compile(rb"\[1(,[0-9]{1,16},[0-9]{1,16}){2,%d}\]" % (ENTRIES_MAX + 1))


class Decision(NamedTuple):
    window: bytes
    """The window with the call; empty if the call is refused."""
    wait_ms: int
    """Until the call's turn, also if it is refused."""
    line_ms: int
    """Until the turn of the last call before this one."""
    remaining: int
    """The units that can be had without waiting, after this decision."""
    idle_at_ms: int
    """When all units are free, so that the window can be forgotten."""


def is_valid(request: AdmitRequest) -> bool:
    return (
        0 < request.cost <= request.rate <= RATE_MAX
        and 0 < request.period_ms <= PERIOD_MS_MAX
        and 0 <= request.slack_ms <= SLACK_MS_MAX
        and request.patience_ms >= 0
    )


def is_window(value: bytes) -> bool:
    """An empty value is the window of a missing key."""
    return not value or _WINDOW.fullmatch(value) is not None


def admitted_at_ms(window: bytes) -> int:
    return int(window.split(b",", 2)[1]) if window else 0


def moved_to(window: bytes, now_ms: int) -> bytes:
    """The window as if its last admission had been made at this time."""
    return b"[1,%d,%b" % (now_ms, window.split(b",", 2)[2])


def decide(window: bytes, request: AdmitRequest, now_ms: int) -> Decision:
    """If the clock went back, no time counts as passed since the last admission."""
    rate: int = request.rate
    cost: int = request.cost
    period_ms: int = request.period_ms
    numbers = [int(number) for number in window[3:-1].split(b",")] if window else [now_ms, 0]
    passed = max(0, now_ms - numbers[0])
    line = max(0, numbers[1] - passed)
    entries = sorted([(numbers[at] - passed, numbers[at + 1]) for at in range(2, len(numbers), 2)])
    entries = [entry for entry in entries if entry[0] > line]
    used = sum([units for _, units in entries])

    turn, left = line, used
    for free_in, units in entries:
        if left + cost <= rate and free_in > turn:
            break
        turn, left = free_in, left - units
    if turn > request.patience_ms or line > LINE_MS_MAX:
        return Decision(
            b"",
            turn,
            line,
            0 if line else max(0, rate - used),
            now_ms + max(numbers[2::2], default=0) - passed,
        )

    entries = [entry for entry in entries if entry[0] > turn]
    entries.append((turn + request.slack_ms + period_ms, cost))
    entries = _merged(sorted(entries), now_ms, period_ms)
    listed = b"".join([b",%d,%d" % entry for entry in entries])
    remaining = 0 if turn else rate - left - cost
    return Decision(b"[1,%d,%d%b]" % (now_ms, turn, listed), turn, line, remaining, now_ms + entries[-1][0])


def _merged(entries: list[tuple[int, int]], now_ms: int, period_ms: int) -> list[tuple[int, int]]:
    """The cells are fixed in time, so that repeated merges move no unit by more than one cell."""
    merged: list[tuple[int, int]] = []
    last_cell = -1
    for free_in, units in entries:
        cell = (now_ms + free_in) * ENTRIES_PER_PERIOD // period_ms
        if cell == last_cell or len(merged) == ENTRIES_MAX:
            units += merged.pop()[1]
        merged.append((free_in, units))
        last_cell = cell
    return merged
