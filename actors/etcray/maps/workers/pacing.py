# etcray: pure
"""The rule behind `rate`: in any T seconds, at most `rate * (T + LATE_SECONDS) + 1` calls of a job start.

One `Schedule` gives out turns that are `1 / rate` apart. A call starts between its turn and LATE_SECONDS
after it, or else asks for another turn. Only durations pass between processes, so their clocks may differ.

A schedule gives no turn more than LEASE_SECONDS after it last saw that the job belongs to its run. So the
schedule of the next run, whose first turn comes that much later, continues the same spacing.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

LATE_SECONDS: Final = 0.1
LEASE_SECONDS: Final = 1.0
CONFIRM_SECONDS: Final = LEASE_SECONDS / 4
ASK_SECONDS_MAX: Final = 5.0
"""The longest pause between requests for a turn. A request also shows whether the run has ended."""


class Answer(NamedTuple):
    is_granted: bool
    seconds: float
    """The time until the turn, or until the worker should ask again."""

    def window(self, asked_at: float, answered_at: float) -> tuple[float, float]:
        """The earliest and the latest start of the call, by the worker's clock."""
        return answered_at + self.seconds, asked_at + self.seconds + LATE_SECONDS


class Schedule:
    def __init__(self, rate: float, now: float) -> None:
        """The run must have taken the job over before `now`."""
        self._interval = 1 / rate
        self._next = now + LEASE_SECONDS + self._interval
        self._confirmed_at = -math.inf

    def needs_confirmation(self, now: float) -> bool:
        return now - self._confirmed_at >= CONFIRM_SECONDS

    def confirm(self, asked_at: float) -> None:
        """A read that began at `asked_at` has shown that the job belongs to this run."""
        self._confirmed_at = asked_at

    def reserve(self, now: float) -> Answer:
        turn = max(self._next, now)
        if turn > self._confirmed_at + LEASE_SECONDS:
            return Answer(False, min(max(turn - now - LEASE_SECONDS / 2, CONFIRM_SECONDS), ASK_SECONDS_MAX))
        self._next = turn + self._interval
        return Answer(True, turn - now)
