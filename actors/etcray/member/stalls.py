# etcray: pure
"""Decides from regular samples of a member's work whether the member has stalled.

It has if some work has been due for an election timeout without a step, and no thread was busy with a long
step meanwhile. The second condition tells a large request, and everything that waits for its locks, from a
thread that waits for a hung disk or has stopped. A thread in an endless loop therefore counts as busy.

A wait that has ended by itself shows that the disk can be that slow. For a while the member then allows twice
that time, within the bounds of the election timeout's backoff. So disks that are slow on all members do not
pass the leadership around.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final

from etcray.member.work import Activity, Work
from etcray.raft.config import BACKOFF_ELECTION_TIMEOUTS, BACKOFF_FACTOR

STALL_SECONDS_MIN: Final = 0.5
"""The lowest timeout for a stall. A short election timeout does not mean that the disk is fast."""
SAMPLES_PER_TIMEOUT: Final = 4

BACKGROUND_TIMEOUTS: Final = {
    Activity.RELAY: 25.0,
    Activity.FLUSH: 50.0,
    Activity.MAINTENANCE: 100.0,
    Activity.LONG_JOB: inf,
}
"""These activities sync large files or wait for the leader, so they get more election timeouts. No request
waits for them: gateways avoid a slow relay by themselves."""

BUSY_CPU_SHARE: Final = 0.01
BUSY_BYTES: Final = 32 * 1024
"""A thread is busy if it uses this share of a core, or reads and writes this much, between two samples."""


class _Wait:
    """How long one `Work` has gone without a step."""

    __slots__ = ("seconds", "steps", "used")

    def __init__(self, work: Work) -> None:
        self.steps = work.steps
        self.seconds = -work.rest_seconds
        self.used: tuple[float, int] | None = None


class StallDetector:
    def __init__(self, election_seconds: float) -> None:
        self._timeout = max(election_seconds, STALL_SECONDS_MIN)
        self.interval_seconds: Final = self._timeout / SAMPLES_PER_TIMEOUT
        self._waits: dict[Work, _Wait] = {}
        self._allowed_seconds = self._timeout
        self._backoff_seconds = 0.0
        """How much longer `_allowed_seconds` stays raised."""

    def sample(self, works: Iterable[Work], late_seconds: float = 0.0) -> Activity | None:
        """Return the cause of a stall, or None. Call it every `interval_seconds`. A late sample counts
        for less time, because the other threads were probably short of CPU too, or the process was paused."""
        passed = max(self.interval_seconds - late_seconds, self.interval_seconds / SAMPLES_PER_TIMEOUT)
        before, self._waits, is_busy = self._waits, {}, False
        for work in works:
            if work.thread is None and work.is_due is not None and not work.is_due():
                continue
            if work in before and before[work].steps == work.steps:
                wait = self._waits[work] = before.pop(work)
                wait.seconds += passed
                is_busy |= self._is_busy(work, wait)
            else:
                self._waits[work] = _Wait(work)
        ended = before | self._waits if is_busy else before
        self._back_off(ended)
        for wait in ended.values():
            wait.seconds = min(wait.seconds, 0.0)
        return self._cause()

    def _is_busy(self, work: Work, wait: _Wait) -> bool:
        thread, before = work.thread, wait.used
        if thread is None:
            return False
        wait.used = cpu_seconds, io_bytes = thread.used()
        return before is not None and (
            cpu_seconds - before[0] >= BUSY_CPU_SHARE * self.interval_seconds
            or io_bytes - before[1] >= BUSY_BYTES
        )

    def _back_off(self, ended: dict[Work, _Wait]) -> None:
        self._backoff_seconds -= self.interval_seconds
        if self._backoff_seconds <= 0:
            self._allowed_seconds = self._timeout
        waits = (wait.seconds for work, wait in ended.items() if work.activity is not Activity.LONG_JOB)
        longest, most = max(waits, default=0.0), BACKOFF_FACTOR * self._timeout
        if self._allowed_seconds / 3 < longest <= most:
            self._allowed_seconds = min(max(self._allowed_seconds, 2 * longest), most)
            self._backoff_seconds = BACKOFF_ELECTION_TIMEOUTS * self._timeout

    def _cause(self) -> Activity | None:
        # Half an interval is subtracted because every sample is a little late.
        waiting = self._waiting_for(1 - 0.5 / SAMPLES_PER_TIMEOUT) and self._waiting_for(0.4)
        return next(activity for activity in Activity if activity in waiting) if waiting else None

    def _waiting_for(self, share: float) -> set[Activity]:
        """The activities that have used this share of their time."""
        return {
            work.activity
            for work, wait in self._waits.items()
            if wait.seconds >= share * self._allowed_seconds
            and wait.seconds >= share * BACKGROUND_TIMEOUTS.get(work.activity, 0.0) * self._timeout
        }
