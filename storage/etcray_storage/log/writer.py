"""Group commit for the log: writes records one at a time, in order of submission.

Records are queued first. A submitting thread that would only wait for them writes them itself (`write`),
which saves two thread wake-ups. Otherwise the writer's own thread does (`wake`). Either way, records
accumulate during a sync, and the next write makes them durable together. So the cost of a record falls as the
load rises.
"""

from __future__ import annotations

import queue
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple, final

from etcray_storage.errors import StorageFullError
from etcray_storage.log.log import Log
from etcray_storage.log.record import LogRecord, merge
from etcray_storage.protocol import limits
from etcray_storage.protocol.types import HardState, Index, Term
from etcray_storage.support.histogram import disk_histogram

LOG_QUEUE_RECORDS_MAX: Final = 65_536
"""The most records that may wait for the writer. The byte limit on proposals applies long before this."""


RECENT_WRITES: Final = 15

SLOW_WRITE_SECONDS: Final = 0.02
"""A write that takes longer is reported to `on_slow`."""


@final
class _Reset:
    __slots__ = ("hard_state", "index", "term")

    def __init__(self, index: Index, term: Term, hard_state: HardState) -> None:
        self.index = index
        self.term = term
        self.hard_state = hard_state


class _Job(NamedTuple):
    work: LogRecord | _Reset
    on_durable: Callable[[], None]
    bytes: int


class LogWriter:
    """Makes records durable in the order in which they are submitted, and says so in that order.

    `on_durable` and `on_failure` run on the thread that wrote and must not block it. `on_failure` is called
    at most once (StorageFullError, StorageFatalError, or what a callback raised); nothing is called after it,
    and whatever is submitted later is dropped: the records that follow a lost one must not be stored."""

    def __init__(
        self,
        log: Log,
        on_failure: Callable[[Exception], None],
        check_owned: Callable[[], None] = lambda: None,
        free_space: Callable[[], bool] = lambda: False,
        on_slow: Callable[[float], None] = lambda seconds: None,
    ) -> None:
        self._log: Final = log
        self._on_failure: Final = on_failure
        self._check_owned: Final = check_owned
        """Called after each sync, before the callbacks. Raises if the data directory was moved or
        replaced."""
        self._free_space: Final = free_space
        """Called on a full disk. If it returns True, it has freed space and the record is tried once more."""
        self._on_slow: Final = on_slow
        """Called after a write that took longer than SLOW_WRITE_SECONDS, with how long."""
        self._jobs: Final[deque[_Job]] = deque()
        self._write_lock = threading.Lock()
        """The one thread that takes jobs and writes holds this lock."""
        self._recent_seconds = deque([0.0] * RECENT_WRITES, maxlen=RECENT_WRITES)
        """The durations of the last writes, oldest first."""
        self.writes: Final = disk_histogram()
        """The durations of the writes, including their syncs."""
        self.written_bytes = 0
        """The total size of the written entries."""
        self._has_failed = False
        self._wakeups: Final[queue.SimpleQueue[bool]] = queue.SimpleQueue()
        """False asks the thread to end. A SimpleQueue wakes its reader without a lock of Python's own."""
        self._closing = False
        self._runner = threading.Thread(target=self._run, name="log-writer", daemon=True)
        self._runner.start()

    @property
    def write_seconds(self) -> float:
        """The median duration of the last writes. Any thread may ask."""
        return sorted(self._recent_seconds)[RECENT_WRITES // 2]

    def submit(self, record: LogRecord, on_durable: Callable[[], None]) -> None:
        """Queue a record. It waits for the next `write` or `wake`."""
        self._put(_Job(record, on_durable, sum(len(entry.data) for entry in record.entries)))

    def submit_reset(
        self, index: Index, term: Term, hard_state: HardState, on_durable: Callable[[], None]
    ) -> None:
        """Queue a reset after an installed snapshot, in order with the records around it."""
        self._put(_Job(_Reset(index, term, hard_state), on_durable, 0))

    def wake(self) -> None:
        """Have the writer's thread write what is queued."""
        if self._jobs:
            self._wakeups.put(True)

    def write(self, seconds_max: float) -> None:
        """Write the queue on this thread, unless another thread is writing, or the last write took more than
        `seconds_max`; then it is left to that thread or the writer's own. No record is left behind:

        1. A takes the turn, and the record r1.
        2. B submits r2, finds the turn taken, and returns.
        3. A releases the turn, checks the queue, finds r2, and wakes the writer's thread.

        If B submits after A's check, the turn is free when B tries to take it.
        """
        if self._recent_seconds[-1] <= seconds_max and self._jobs:
            if not self._write_lock.acquire(blocking=False):
                return
            self._write_next()
        self.wake()

    def close(self) -> None:
        """Make durable what was submitted, then end the thread. Idempotent."""
        assert threading.current_thread() is not self._runner, "a callback cannot wait for its own thread"
        if not self._closing:
            self._closing = True
            self._wakeups.put(True)
            self._wakeups.put(False)
        self._runner.join()
        with self._write_lock:
            pass  # the last record may be with another thread

    def _put(self, job: _Job) -> None:
        assert not self._closing, "submitted to a closed writer"
        waiting = len(self._jobs)
        assert waiting < LOG_QUEUE_RECORDS_MAX or self._has_failed, f"{waiting} records wait"
        self._jobs.append(job)

    def _run(self) -> None:
        while self._wakeups.get() and not self._has_failed:
            while self._jobs and not self._has_failed:
                self._write_lock.acquire()
                self._write_next()

    def _write_next(self) -> None:
        """Write the next group of jobs, and release the turn."""
        try:
            jobs = [] if self._has_failed else self._gather()
            if jobs:
                begun = time.monotonic()
                self._store(jobs)
                seconds = time.monotonic() - begun
                self._recent_seconds.append(seconds)
                self.writes.note(seconds)
                self.written_bytes += sum([each.bytes for each in jobs])
                if seconds > SLOW_WRITE_SECONDS:
                    self._on_slow(seconds)
                self._check_owned()
                for each in jobs:
                    each.on_durable()
        except Exception as e:
            self._has_failed = True
            self._wakeups.put(False)
            self._on_failure(e)
        finally:
            self._write_lock.release()

    def _store(self, jobs: list[_Job]) -> None:
        try:
            self._store_once(jobs)
        except StorageFullError:
            if not self._free_space():
                raise
            self._store_once(jobs)

    def _store_once(self, jobs: list[_Job]) -> None:
        work = jobs[0].work
        if isinstance(work, _Reset):
            self._log.reset(work.index, work.term, work.hard_state)
        else:
            self._log.append(merge([each.work for each in jobs if isinstance(each.work, LogRecord)]))

    def _gather(self) -> list[_Job]:
        """The next jobs that can be written together. A reset goes alone."""
        waiting = self._jobs
        jobs: list[_Job] = []
        size = 0
        while waiting:
            job = waiting[0]
            size += job.bytes
            is_alone = isinstance(job.work, _Reset) or (jobs and isinstance(jobs[0].work, _Reset))
            if jobs and (is_alone or size > limits.LOG_RECORD_BYTES_MAX):
                break
            jobs.append(waiting.popleft())
        return jobs
