# etcray: pure
"""Schedules etcd's auto-compaction.

In periodic mode, revisions older than the retention are compacted every hour, or once per retention period if
that is shorter. Every member samples the revision over time, so a new leader continues the schedule. A
restarted member has no samples, and waits for a whole period. In revision mode, all but the newest revisions
are compacted every five minutes.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from etcray.protocol.spec import Upkeep

REVISIONS_INTERVAL_SECONDS: Final = 300.0
TIME_INTERVAL_SECONDS_MAX: Final = 3600.0
"""The longest interval between two periodic compactions."""

SAMPLES_PER_INTERVAL: Final = 10
SAMPLES_MAX: Final = 1_000
"""Bounds the samples of a long retention, which is then exceeded by up to a thousandth."""


class Compactor:
    def __init__(self, upkeep: Upkeep, now: float) -> None:
        self._keep_seconds = upkeep.keep_seconds
        self._keep_revisions = upkeep.keep_revisions
        self._interval = REVISIONS_INTERVAL_SECONDS
        if self._keep_seconds:
            self._interval = min(float(self._keep_seconds), TIME_INTERVAL_SECONDS_MAX)
        self._sample_interval = max(self._interval / SAMPLES_PER_INTERVAL, self._keep_seconds / SAMPLES_MAX)
        self._samples: deque[tuple[float, int]] = deque()
        """(time, revision) pairs. The first is the newest one that is older than the retention, if any is."""
        self._next_at = now + self._interval
        self.target = 0
        """The last revision that was due; returned until the compaction has reached it."""

    def due(self, now: float, revision: int, compact_revision: int) -> int | None:
        """The revision to compact to now, or None. Call often: a target is repeated until it is reached."""
        if self._keep_seconds:
            self._sample(now, revision)
        elif not self._keep_revisions:
            return None
        done = max(compact_revision, 0)
        if self.target > done:
            return self.target
        if now < self._next_at:
            return None
        self._next_at = now + self._interval
        if self._keep_seconds:
            at, sampled = self._samples[0]
            self.target = sampled if at <= now - self._keep_seconds else 0
        else:
            self.target = revision - self._keep_revisions
        return self.target if self.target > done else None

    def _sample(self, now: float, revision: int) -> None:
        samples = self._samples
        if not samples or now >= samples[-1][0] + self._sample_interval:
            samples.append((now, revision))
        while len(samples) > 1 and samples[1][0] <= now - self._keep_seconds:
            samples.popleft()
