# etcray: pure
"""When a cluster compacts by itself, and up to which revision: etcd's auto-compaction.

By time: what is older than the span is compacted, every hour, or once a span if that is shorter. The revision
of a moment is known from samples, which every member takes, so that a new leader goes on where the old one
stopped. A member that starts has none, and waits for a whole span. By revisions: all but the newest are
compacted, every five minutes.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from etcray.protocol.spec import Upkeep

REVISIONS_INTERVAL_SECONDS: Final = 300.0
TIME_INTERVAL_SECONDS_MAX: Final = 3600.0
"""Between two compactions."""

SAMPLES_PER_INTERVAL: Final = 10
SAMPLES_MAX: Final = 1_000
"""Of a long span: one is compacted a thousandth too late."""


class Compactor:
    def __init__(self, upkeep: Upkeep, now: float) -> None:
        self._keep_seconds = upkeep.keep_seconds
        self._keep_revisions = upkeep.keep_revisions
        self._interval = REVISIONS_INTERVAL_SECONDS
        if self._keep_seconds:
            self._interval = min(float(self._keep_seconds), TIME_INTERVAL_SECONDS_MAX)
        self._sample_interval = max(self._interval / SAMPLES_PER_INTERVAL, self._keep_seconds / SAMPLES_MAX)
        self._samples: deque[tuple[float, int]] = deque()
        """A time, and the revision at it. The first is the newest that is old enough, if there is one."""
        self._next_at = now + self._interval
        self._target = 0
        """The last one; asked for until it is reached."""

    def due(self, now: float, revision: int, compact_revision: int) -> int | None:
        """The revision at which to compact now. To be asked often: the next call sees what came of it."""
        if self._keep_seconds:
            self._sample(now, revision)
        elif not self._keep_revisions:
            return None
        done = max(compact_revision, 0)
        if self._target > done:
            return self._target
        if now < self._next_at:
            return None
        self._next_at = now + self._interval
        if self._keep_seconds:
            at, sampled = self._samples[0]
            self._target = sampled if at <= now - self._keep_seconds else 0
        else:
            self._target = revision - self._keep_revisions
        return self._target if self._target > done else None

    def _sample(self, now: float, revision: int) -> None:
        samples = self._samples
        if not samples or now >= samples[-1][0] + self._sample_interval:
            samples.append((now, revision))
        while len(samples) > 1 and samples[1][0] <= now - self._keep_seconds:
            samples.popleft()
