"""The pool of worker processes: assigns queries, enforces their timeouts, and replaces workers.

Each slot is a thread with one worker. It takes a query from the queue, sends the worker the rows that it
lacks, and waits for the answer. The caller's thread is the watchdog: on a timeout or cancellation it
interrupts the worker, and kills it if necessary. A slot replaces a worker that has ended or grown too large,
without affecting the other slots. Slot N has a worker only while the pool has recently had more than N
queries at once.
"""

from __future__ import annotations

import queue
import signal
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.history.rows import SideTables
from etcray_storage.history.spill import make_spill_directory
from etcray_storage.history.store import Snapshot
from etcray_storage.protocol.limits import (
    HISTORY_QUERIES_WAITING_MAX,
    HISTORY_QUERY_WORKERS,
    HISTORY_RESULT_BYTES_MAX,
    HISTORY_RESULT_ROWS_MAX,
)
from etcray_storage.query.limits import QueryLimits
from etcray_storage.query.messages import (
    BUSY,
    CANCELLED,
    INVALID,
    OUT_OF_MEMORY,
    REFUSED,
    TIMEOUT,
    UNAVAILABLE,
    FrameError,
    Query,
    QueryAnswer,
)
from etcray_storage.query.workers.worker_process import NotBegunError, WorkerProcess

_DEFAULT_LIMITS: Final = QueryLimits()

HISTORY_CANCEL_SECONDS: Final = 1.0
"""The worker of a cancelled query is killed if the query has not ended after this long."""

_RESTART_SECONDS: Final = 1.0
"""The pause between two attempts to start a worker that fails to start."""

IDLE_SECONDS: Final = 60.0
"""A worker ends if the pool has not needed it for this long."""

_START_WAIT_SECONDS: Final = 10.0
"""A query waits this long for the first worker to start, before its timeout begins."""

_POLL_SECONDS: Final = 5.0
"""How often a slot checks that its idle worker is alive."""


class _Job:
    """A queued or running query."""

    def __init__(self, query: Query, snapshot: Snapshot, sides: SideTables) -> None:
        self.query = query
        self.snapshot = snapshot
        self.sides = sides
        self.changed = threading.Condition()
        """Held to read or change the fields below; notified at every change."""
        self.process: WorkerProcess | None = None
        """Set only while the query runs, so a thread that holds `changed` cannot kill another query's
        worker."""
        self.answer: QueryAnswer | None = None
        self.cancelled = False
        self.late = False

    def finish(self, answer: QueryAnswer) -> None:
        with self.changed:
            self.process = None
            self.answer = self.answer or answer
            self.changed.notify_all()

    def failed(self, code: str, message: str) -> QueryAnswer:
        return QueryAnswer(code, message, self.snapshot.position)

    def wait(self, seconds: float) -> None:
        """Wait for the answer, or a cancellation."""
        with self.changed:
            self.changed.wait_for(lambda: self.answer is not None or self.cancelled, seconds)


class QueryPool:
    """The workers. All methods may be called from any thread."""

    def __init__(
        self,
        directory: Path,
        workers: int = HISTORY_QUERY_WORKERS,
        limits: QueryLimits = _DEFAULT_LIMITS,
    ) -> None:
        """Workers start on demand, because each takes 0.1 GB. Queries wait until a worker is ready."""
        self._directory = directory
        self._limits = limits
        self._workers = workers
        self._spill = [""] * workers
        if limits.spill_bytes:
            with suppress(OSError):  # on a full disk; a query that runs out of memory says that it had none
                self._spill = [str(make_spill_directory(directory, slot)) for slot in range(workers)]
        self._mutex = threading.Condition()
        """Guards `_jobs`, `_processes`, `_ready` and `_closed`. Slots without a worker wait on it."""
        self._needed_at = [0.0] * workers
        """For each slot, this is when a query last ended while the load was high enough to need that slot."""
        self._jobs: dict[str, _Job] = {}
        """The waiting and running queries, by ID."""
        self._processes: dict[int, WorkerProcess] = {}
        """The processes by slot. A slot without a process is about to start one."""
        self._ready: set[int] = set()
        """Slots whose worker has started and takes queries, or runs one."""
        self._closed = False
        self._start_problem = ""
        """Why the last worker did not start; empty if it did."""
        self._stopped = threading.Event()
        self._queue: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        """`run` limits the length of this queue."""
        self._jobs_max = workers + HISTORY_QUERIES_WAITING_MAX
        self._slots = [
            threading.Thread(target=self._serve, args=(slot,), name=f"query-slot-{slot}", daemon=True)
            for slot in range(workers)
        ]
        for thread in self._slots:
            thread.start()

    def run(
        self, query: Query, snapshot: Snapshot, sides: SideTables, cancelled: threading.Event | None = None
    ) -> QueryAnswer:
        """Run a query and wait for its answer, for at most twice its timeout once a worker runs. The caller
        releases the snapshot.

        A query that no worker takes within its timeout is answered `busy`, or `unavailable` if no worker has
        started. The caller sets `cancelled` before it calls `cancel`, because `cancel` may come too early to
        find the query."""
        job = _Job(query, snapshot, sides)
        problem = self._admit(job)
        if problem is not None:
            return problem
        try:
            if cancelled is not None and cancelled.is_set():
                return job.failed(CANCELLED, "the query was cancelled")
            self._queue.put(job)
            self._await_first_worker(job)
            return self._watch(job)
        finally:
            with self._mutex:
                needed = min(len(self._jobs), self._workers)
                self._needed_at[:needed] = [time.monotonic()] * needed
                self._jobs.pop(query.query_id, None)

    def cancel(self, query_id: str) -> bool:
        """Stop a query; its `run` returns soon. False if there is none of this id."""
        with self._mutex:
            job = self._jobs.get(query_id)
        if job is None:
            return False
        with job.changed:
            job.cancelled = True
            job.changed.notify_all()
        return True

    def process_ids(self) -> list[int]:
        with self._mutex:
            return [process.process_id for process in self._processes.values()]

    def worker_of(self, query_id: str) -> int | None:
        """The process that this query was given to; None while it waits, and when it has ended."""
        with self._mutex:
            job = self._jobs.get(query_id)
        process = job.process if job is not None else None
        return process.process_id if process is not None else None

    def close(self) -> None:
        """Kill all workers; queries that run end with `unavailable`."""
        with self._mutex:
            self._closed = True
            self._stopped.set()
            self._mutex.notify_all()
            processes = list(self._processes.values())
        for _ in self._slots:
            self._queue.put(None)
        for process in processes:
            process.kill()
        for thread in self._slots:
            thread.join()
        self._drain()  # not earlier: it would take the None that a slot still waits for

    def _admit(self, job: _Job) -> QueryAnswer | None:
        query = job.query
        limits = (
            ("timeout_ms", query.timeout_ms, self._limits.seconds * 1000),
            ("rows_max", query.rows_max, HISTORY_RESULT_ROWS_MAX),
            ("bytes_max", query.bytes_max, HISTORY_RESULT_BYTES_MAX),
        )
        for name, value, most in limits:
            if not 1 <= value <= most:
                return job.failed(INVALID, f"{name} is {value}: it must be from 1 to {most}")
        with self._mutex:
            if self._closed:
                return job.failed(UNAVAILABLE, "the history is shutting down: retry in a moment")
            if query.query_id in self._jobs:
                return job.failed(
                    INVALID, f"a query with the id {query.query_id} is already running: choose another id"
                )
            if len(self._jobs) >= self._jobs_max:
                return job.failed(
                    BUSY, f"{len(self._jobs)} queries are already running or queued: retry in a moment"
                )
            self._jobs[query.query_id] = job
            self._mutex.notify_all()
        return None

    def _await_first_worker(self, job: _Job) -> None:
        deadline = time.monotonic() + _START_WAIT_SECONDS
        while not (self._ready or self._start_problem or job.answer or job.cancelled or self._closed):
            if time.monotonic() > deadline:
                return
            job.wait(0.02)

    def _is_needed(self, slot: int) -> bool:
        return slot < len(self._jobs)

    def _await_need(self, slot: int) -> bool:
        """The result is False once the pool is closed."""
        with self._mutex:
            self._mutex.wait_for(lambda: self._closed or self._is_needed(slot))
            return not self._closed

    def _retires(self, slot: int) -> bool:
        """Whether the slot's worker has been idle for too long. If so, it no longer counts as ready."""
        with self._mutex:
            if self._is_needed(slot) or time.monotonic() < self._needed_at[slot] + IDLE_SECONDS:
                return False
            self._ready.discard(slot)
            return True

    def _watch(self, job: _Job) -> QueryAnswer:
        """Wait for the answer. Interrupt the query at its timeout, and kill the worker if it does not stop.

        The worker enforces the timeout itself, from when it takes the query. So a running query gets twice
        the timeout here, and one that is still queued is refused after one timeout.
        """
        seconds = job.query.timeout_ms / 1000
        for _ in range(2):
            job.wait(seconds)
            if job.answer is None:
                self._send_away(job)
        if job.answer is None:
            self._stop(job, HISTORY_CANCEL_SECONDS if job.cancelled else 0)
        assert job.answer is not None, f"query {job.query.query_id} has no answer"
        return job.answer

    def _send_away(self, job: _Job) -> None:
        """Refuse the query if no worker has taken it."""
        with self._mutex:
            ready = len(self._ready)
        with job.changed:
            if job.process is not None or job.answer is not None:
                return
            if job.cancelled:
                job.answer = job.failed(CANCELLED, "the query was cancelled")
            elif ready:
                text = f"all query workers ({ready}) are busy: retry in a moment"
                job.answer = job.failed(BUSY, text)
            else:
                text = f"no query worker has started yet: {self._start_problem or 'retry in a moment'}"
                job.answer = job.failed(UNAVAILABLE, text)

    def _stop(self, job: _Job, seconds: float) -> None:
        """Interrupt the worker, kill it after `seconds`, and wait for the slot's answer."""
        with job.changed:
            job.late = not job.cancelled
            if job.process is not None:
                job.process.interrupt(job.query.query_id)
            job.changed.wait_for(lambda: job.answer is not None, seconds)
            if job.process is not None:
                job.process.kill()
            job.changed.wait_for(lambda: job.answer is not None)

    def _serve(self, slot: int) -> None:
        """The thread of one slot: runs a worker, and replaces it when it ends."""
        while self._await_need(slot):
            try:
                problem = self._run_worker(
                    slot, WorkerProcess(self._directory, self._limits, slot, self._workers, self._spill[slot])
                )
            except OSError as error:
                problem = str(error)
            if problem and not self._stopped.is_set():
                last_line = problem.rpartition("\n")[2]
                if last_line != self._start_problem:
                    sys.stderr.write(f"a SQL worker failed to start: {problem}\n")
                self._start_problem = last_line
                self._stopped.wait(_RESTART_SECONDS)

    def _run_worker(self, slot: int, process: WorkerProcess) -> str:
        """Serve queries until the worker ends. Returns why it failed to start, or an empty string."""
        has_started = False
        with self._mutex:
            self._processes[slot] = process
            closed = self._closed
        try:
            with suppress(EOFError, FrameError, OSError):
                if not closed:
                    process.await_ready()
                    has_started, self._start_problem = True, ""
                    with self._mutex:
                        self._ready.add(slot)
                    self._feed(slot, process)
        finally:
            status = process.end()
            with self._mutex:
                self._processes.pop(slot, None)
                self._ready.discard(slot)
        if has_started and process.errors:
            sys.stderr.write(f"a SQL worker ended with status {status}: {process.errors}\n")
        return "" if has_started else process.errors or f"its process ended with status {status}"

    def _drain(self) -> None:
        """Fail the queued queries at shutdown."""
        with suppress(queue.Empty):
            while True:
                job = self._queue.get_nowait()
                if job is not None:
                    job.finish(job.failed(UNAVAILABLE, "the history is shutting down: retry in a moment"))

    def _feed(self, slot: int, process: WorkerProcess) -> None:
        """Pass queries to a ready worker until it ends, grows too large or is idle, or the pool closes."""
        while not process.has_ended() and not process.is_worn() and not self._retires(slot):
            try:
                job = self._queue.get(timeout=_POLL_SECONDS)
            except queue.Empty:
                continue
            if job is None:
                return
            with job.changed:
                if job.answer is None and (job.late or job.cancelled):
                    job.finish(self._ended(job, 0))
                if job.answer is not None:
                    continue
                job.process = process
            try:
                answer = process.ask(job.query, job.snapshot, job.sides)
            except NotBegunError:
                with job.changed:
                    job.process = None
                    stopped = job.late or job.cancelled or self._stopped.is_set()
                if stopped:
                    job.finish(self._ended(job, process.end()))
                else:
                    self._queue.put(job)
                return
            except (EOFError, FrameError, OSError, msgspec.DecodeError):
                with job.changed:
                    job.process = None
                job.finish(self._ended(job, process.end()))
                return
            if job.cancelled and answer.error_code == TIMEOUT:
                answer = job.failed(CANCELLED, "the query was cancelled")
            job.finish(answer)

    def _ended(self, job: _Job, status: int) -> QueryAnswer:
        """The answer of a query whose worker is gone."""
        if job.cancelled:
            return job.failed(CANCELLED, "the query was cancelled")
        if job.late:
            return job.failed(
                TIMEOUT,
                f"the query was killed after twice its timeout of {job.query.timeout_ms} ms: simplify it",
            )
        if self._stopped.is_set():
            return job.failed(UNAVAILABLE, "the history is shutting down: retry in a moment")
        if status == -signal.SIGABRT:  # how C++ ends when memory is refused to it and nothing catches that
            return job.failed(OUT_OF_MEMORY, "the query worker ran out of memory: simplify the query")
        if status == -signal.SIGKILL:
            return job.failed(
                UNAVAILABLE,
                "the query worker was killed, manually or by the out-of-memory killer: retry",
            )
        return job.failed(
            REFUSED, f"the query crashed its worker (status {status}) and was not retried: rewrite the query"
        )
