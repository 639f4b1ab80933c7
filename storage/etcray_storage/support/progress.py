"""Progress reports of a long job, such as a start on large tables or on a busy machine.

A job has named steps, some of them counted. DuckDB reports nothing while it opens a file, so the CPU time of
the job's thread is reported too: it grows for a slow job, but not for a stuck one.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from threading import get_ident
from typing import NamedTuple

import msgspec


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """A job's progress at one moment."""

    doing: str
    """Human-readable, as in "reads its tables, 40 %"."""
    step: int
    """The number of steps begun."""
    done: int
    """The progress within the current step, in any unit; 0 if it is not counted."""
    worked_seconds: int
    """The job's CPU time so far."""


class _Step(NamedTuple):
    number: int
    read_done: Callable[[], int]
    """This returns how much of the step is done."""
    describe: Callable[[int], str]


class Job:
    """Created and updated by the thread that does the job; any thread may read it."""

    def __init__(self) -> None:
        self._thread_clock = time.pthread_getcpuclockid(get_ident())
        self._step = _Step(0, lambda: 0, lambda done: "")
        self._reached = 0

    def begin(self, doing: str) -> None:
        """Begin a step without a count."""
        self._begin(lambda: 0, lambda done: doing)

    def begin_share(self, doing: str, total: int) -> None:
        """Begin a step whose progress is set by `reach`, and shown in percent."""
        self._reached = 0
        self._begin(lambda: self._reached, lambda done: f"{doing}, {100 * done // max(total, 1)} %")

    def reach(self, done: int) -> None:
        self._reached = max(self._reached, done)

    def begin_counted(self, doing: str, total: int, unit: str, count: Callable[[], int]) -> None:
        """Begin a step that other threads perform; `count` returns their progress."""
        self._begin(count, lambda done: f"{doing}, {done:,} of {total:,} {unit}")

    def _begin(self, count: Callable[[], int], describe: Callable[[int], str]) -> None:
        self._step = _Step(self._step.number + 1, count, describe)

    @property
    def progress(self) -> Progress:
        step = self._step
        done = step.read_done()
        worked = 0.0
        with suppress(OSError):  # the thread has ended
            worked = time.clock_gettime(self._thread_clock)
        return Progress(doing=step.describe(done), step=step.number, done=done, worked_seconds=int(worked))
