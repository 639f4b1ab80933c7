# etcray: compiled
"""Records the measurements of a running load, with as little work per operation as possible."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from typing import Final

from etcray_bench.load.tally import Tally

SLOT_SECONDS: Final = 0.1
DELIVERY: Final = "delivery"
"""The name under which events are counted."""
SLOW_FAILURE_SECONDS: Final = 1.0
"""A failure after this time counts among the latencies, so that a timeout does not hide a pause. Quicker ones
do not, or refusals would make an overloaded store look fast."""
RECENT_MAX: Final = 100_000
"""Latencies that are kept for the progress line."""


class Recorder:
    """Counts what happens from `since` up to `until`; before that, only failures and progress."""

    def __init__(self, *, is_open: bool, timeout: float = math.inf) -> None:
        self._slow_failure_seconds = min(SLOW_FAILURE_SECONDS, timeout)
        self.is_open = is_open
        self.since = math.inf
        self.until = math.inf
        self.requests = 0
        """Responses within the measured time."""
        self.total = 0
        """Operations done since the load began, whether they are measured or not."""
        self.latencies: dict[str, Tally] = {}
        self.services: dict[str, Tally] = {}
        self.completions: list[int] = []
        self.worst: list[float] = []
        self.failed: list[int] = []
        self.failures: Counter[str] = Counter()
        self.unstarted = 0
        self.offered = 0
        self.sent = 0
        self.answered: dict[str, int] = {}
        self.pending = 0
        self._in_flight = 0
        self.delay_seconds = 0.0
        """The sum of the times by which the generator itself was late."""
        self.recent: list[float] = []
        self.longest_pause = 0.0
        """The longest interval without a completed operation, within the measured time."""
        self.is_pause_cut_short = False
        """Whether that interval lasted until the end of the measured time."""
        self._last = 0.0

    def begin(self, since: float, seconds: float) -> None:
        self.since = self._last = since
        slots = math.ceil(seconds / SLOT_SECONDS) + 1
        self.completions, self.worst, self.failed = [0] * slots, [0.0] * slots, [0] * slots

    def offer(self, intended: float, now: float) -> None:
        """Record an open loop's operation, of which the generator has noticed `now` that it is due."""
        if self.since <= intended < self.until:
            self.offered += 1
            self.delay_seconds += now - intended

    def sending(self, now: float) -> None:
        self._in_flight += 1
        if self.since <= now < self.until:
            self.sent += 1

    def completed(self, name: str, intended: float, sent: float, now: float) -> None:
        """Record a completed operation. In a closed loop, `intended` equals `sent`."""
        latency = now - intended
        self.total += 1
        self._in_flight -= 1
        if len(self.recent) < RECENT_MAX:
            self.recent.append(latency)
        if self.since <= now < self.until:
            self._end_pause(now)
            self.answered[name] = self.answered.get(name, 0) + 1
            slot = self._slot(now)
            self.completions[slot] += 1
            if latency > self.worst[slot]:
                self.worst[slot] = latency
        self._time(name, intended, sent, now)

    def _time(self, name: str, intended: float, sent: float, now: float) -> None:
        """An operation counts however late it ends. One that was sent earlier does not count, because it may
        have waited for the sampling at the start of the measurement."""
        if self.since <= sent and intended < self.until:
            _add(self.latencies, name, now - intended)
            if self.is_open:
                _add(self.services, name, now - sent)

    def _slot(self, now: float) -> int:
        """The last slot also has what happened while the generator was late to end the measurement."""
        return min(int((now - self.since) / SLOT_SECONDS), len(self.completions) - 1)

    def _end_pause(self, now: float) -> None:
        if now - self._last > self.longest_pause:
            self.longest_pause = now - self._last
        self._last = now

    def end(self, until: float) -> None:
        self.until, self.pending = until, self._in_flight
        self.is_pause_cut_short = until - self._last > self.longest_pause
        self._end_pause(until)

    def delivered(self, starts: Sequence[float], now: float) -> None:
        """Record events that one watcher has received. `starts` are the times at which their puts were
        sent."""
        self.total += len(starts)
        worst = 0.0
        for start in starts:
            if start >= self.since:
                latency = now - start
                _add(self.latencies, DELIVERY, latency)
                if latency > worst:
                    worst = latency
        if not self.since <= now < self.until:
            return
        self._end_pause(now)
        slot = self._slot(now)
        self.answered[DELIVERY] = self.answered.get(DELIVERY, 0) + len(starts)
        self.completions[slot] += len(starts)
        self.worst[slot] = max(self.worst[slot], worst)

    def timed(self, name: str, sent: float, now: float) -> None:
        """Record a watched put. The throughput counts its deliveries instead."""
        self._in_flight -= 1
        if self.since <= now < self.until:
            self.answered[name] = self.answered.get(name, 0) + 1
        self._time(name, sent, sent, now)

    def failure(self, name: str, intended: float, sent: float, now: float, error: str) -> None:
        self.failures[error] += 1
        self._in_flight -= 1
        if self.since <= now < self.until:
            self.failed[self._slot(now)] += 1
        if now - sent >= self._slow_failure_seconds:
            self._time(name, intended, sent, now)

    def never_began(self, intended: float) -> None:
        """Record an open loop's operation that was not sent. It has no latency."""
        if self.since <= intended < self.until:
            self.unstarted += 1

    def take_recent(self) -> list[float]:
        recent, self.recent = self.recent, []
        return recent


def _add(tallies: dict[str, Tally], name: str, seconds: float) -> None:
    tally = tallies.get(name)
    if tally is None:
        tally = tallies[name] = Tally()
    tally.add(seconds)
