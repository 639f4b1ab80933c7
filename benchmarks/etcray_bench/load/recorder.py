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
RECENT_MAX: Final = 100_000
"""Latencies that are kept for the progress line."""


class Recorder:
    """Counts what happens from `since` up to `until`; before that, only failures and progress."""

    def __init__(self, *, is_open: bool) -> None:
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
        self.recent: list[float] = []
        self.longest_pause = 0.0
        """The longest interval without a completed operation, within the measured time."""
        self._last = 0.0

    def begin(self, since: float, seconds: float) -> None:
        self.since = self._last = since
        slots = math.ceil(seconds / SLOT_SECONDS) + 1
        self.completions, self.worst, self.failed = [0] * slots, [0.0] * slots, [0] * slots

    def completed(self, name: str, intended: float, sent: float, now: float) -> None:
        """Record a completed operation. In a closed loop, `intended` equals `sent`."""
        latency = now - intended
        self.total += 1
        if len(self.recent) < RECENT_MAX:
            self.recent.append(latency)
        since = self.since
        if now < since:
            return
        if now < self.until:
            self._end_pause(now)
            slot = int((now - since) / SLOT_SECONDS)
            if slot < len(self.completions):
                self.completions[slot] += 1
                if latency > self.worst[slot]:
                    self.worst[slot] = latency
        elif not self.is_open:
            return
        # Latencies count by scheduled start. Earlier operations may have waited for the sampling at the start
        # of the measurement, and an open loop's slowest ones finish after its end.
        if since <= intended < self.until:
            _add(self.latencies, name, latency)
            if self.is_open:
                _add(self.services, name, now - sent)

    def _end_pause(self, now: float) -> None:
        if now - self._last > self.longest_pause:
            self.longest_pause = now - self._last
        self._last = now

    def end(self, until: float) -> None:
        self.until = until
        self._end_pause(until)

    def delivered(self, starts: Sequence[float], now: float) -> None:
        """Record events that one watcher has received. `starts` are the times at which their puts were
        sent."""
        self.total += len(starts)
        if not self.since <= now < self.until:
            return
        self._end_pause(now)
        slot, worst = int((now - self.since) / SLOT_SECONDS), 0.0
        for start in starts:
            if start >= self.since:
                latency = now - start
                _add(self.latencies, DELIVERY, latency)
                if latency > worst:
                    worst = latency
        if slot < len(self.completions):
            self.completions[slot] += len(starts)
            self.worst[slot] = max(self.worst[slot], worst)

    def timed(self, name: str, sent: float, now: float) -> None:
        """Record a request's latency, without counting it as a completed operation."""
        if self.since <= sent and now < self.until:
            _add(self.latencies, name, now - sent)

    def failure(self, error: str, now: float) -> None:
        self.failures[error] += 1
        if self.since <= now < self.until:
            slot = int((now - self.since) / SLOT_SECONDS)
            if slot < len(self.failed):
                self.failed[slot] += 1

    def never_began(self, intended: float, now: float) -> None:
        """Record an open loop's operation that never got a client. Its waiting time is a lower bound of its
        latency, and counts as that."""
        if self.since <= intended < self.until:
            self.unstarted += 1
            _add(self.latencies, "never begun", now - intended)

    def take_recent(self) -> list[float]:
        recent, self.recent = self.recent, []
        return recent


def _add(tallies: dict[str, Tally], name: str, seconds: float) -> None:
    tally = tallies.get(name)
    if tally is None:
        tally = tallies[name] = Tally()
    tally.add(seconds)
