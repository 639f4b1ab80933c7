"""A member's two background threads.

Neither is on the path of a request. The log holds every applied entry, so the tables may lag, and a crash
only costs applying those entries again. They lag on purpose: one large flush costs less than many small ones
(`FLUSH_ROWS`).

The flusher runs short jobs ten times a second: log maintenance, checks of free space and alarms, and a flush
when one is due. An idle member runs them once a second. The maintainer runs jobs that can take seconds: table
rewrites after a compaction, checkpoints and snapshots. When idle, it scrubs stored data, to find damage
before the data is needed.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from typing import Final

from etcray.member.work import Activity, Work
from etcray.support import timers
from etcray_storage.protocol.limits import FLUSH_INTERVAL_SECONDS

LOG_MAINTAIN_SECONDS: Final = 0.1
"""How often `Log.maintain` should be called: the high-water mark lags by at most this long."""

IDLE_AFTER_SECONDS: Final = 5.0
IDLE_PAUSE_SECONDS: Final = 1.0
"""The flusher's pause once `wake` has not been called for IDLE_AFTER_SECONDS."""
IDLE_CALLS_PER_SECOND: Final = 20
"""A leader with at most this many reads is still idle. The history reads every few seconds."""

MAINTENANCE_JOBS_MAX: Final = 16
"""The most jobs that may be queued for the maintainer."""


MAINTENANCE_INTERVAL_SECONDS: Final = 2.0


class Flusher:
    """Calls `poll` in each round, and `flush` periodically, when `is_due` says so, and on `close`."""

    def __init__(
        self,
        flush: Callable[[], None],
        is_due: Callable[[], bool],
        poll: Callable[[], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._flush = flush
        self._is_due = is_due
        self._poll = poll
        self._on_failure = on_failure
        self.work = Work(Activity.FLUSH)
        self._closed = timers.Event()
        self._woken = timers.Event()
        self._thread = threading.Thread(target=self._run, name="flusher", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def wake(self) -> None:
        """End the idle time. Any thread may call this often; it does not block."""
        if not self._woken.is_set():
            self._woken.set()

    def close(self) -> None:
        self._closed.set()
        self._woken.set()
        if self._thread.is_alive():
            self._thread.join()
            self._flush()

    def _run(self) -> None:
        try:
            woken_at = flushed_at = time.monotonic()
            while not self._closed.wait(LOG_MAINTAIN_SECONDS):
                if time.monotonic() >= woken_at + IDLE_AFTER_SECONDS:
                    self._woken.wait(IDLE_PAUSE_SECONDS - LOG_MAINTAIN_SECONDS)
                if self._woken.is_set():
                    self._woken.clear()
                    woken_at = time.monotonic()
                self.work.begin()
                self._poll()
                if time.monotonic() >= flushed_at + FLUSH_INTERVAL_SECONDS or self._is_due():
                    self._flush()
                    flushed_at = time.monotonic()
                self.work.end(IDLE_PAUSE_SECONDS)
        except BaseException as e:
            self._on_failure(e)
            raise


class Maintainer:
    """Runs long jobs one at a time, and `routine` when it has been idle for a while."""

    def __init__(self, routine: Callable[[], None], on_failure: Callable[[BaseException], None]) -> None:
        self.work = Work(Activity.MAINTENANCE)
        self._routine = routine
        self._on_failure = on_failure
        self._jobs: queue.Queue[Callable[[], None] | None] = queue.Queue(MAINTENANCE_JOBS_MAX)
        self._thread = threading.Thread(target=self._run, name="maintainer", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def submit(self, job: Callable[[], None]) -> bool:
        """False if the queue is full. Raft asks again for a snapshot that it still needs."""
        try:
            self._jobs.put_nowait(job)
        except queue.Full:
            return False
        return True

    def close(self) -> None:
        if self._thread.is_alive():
            self._jobs.put(None)
            self._thread.join()

    def _run(self) -> None:
        try:
            while True:
                self.work = Work(Activity.MAINTENANCE)
                self.work.end(MAINTENANCE_INTERVAL_SECONDS)
                try:
                    job = self._jobs.get(timeout=MAINTENANCE_INTERVAL_SECONDS)
                    self.work = Work(Activity.LONG_JOB)
                except queue.Empty:
                    job = self._routine
                if job is None:
                    return
                self.work.begin()
                job()
        except BaseException as e:
            self._on_failure(e)
            raise
