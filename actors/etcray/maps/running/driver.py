"""The driver of a job: reads items ahead, keeps Ray's workers busy, and yields the committed results."""

from __future__ import annotations

import heapq
import math
import random
import time
from collections import deque
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from typing import Any, Final

import msgspec
from rich import progress as bars
from rich.console import Console
from rich.text import Text

from etcray.client import Client, EtcrayError, ExhaustedError, Put
from etcray.client.core import steps
from etcray.client.core.requests import Operation
from etcray.client.generated.object_base import run
from etcray.maps import records
from etcray.maps.errors import MapError
from etcray.maps.notes import tell
from etcray.maps.opening import gathering, jobs
from etcray.maps.opening.admitting import ItemAdmission
from etcray.maps.opening.inputs import Entry, Inputs, Piece
from etcray.maps.opening.only_driver import as_only_driver
from etcray.maps.opening.opened import OpenJob
from etcray.maps.options import Options
from etcray.maps.records import Failure, RunStats
from etcray.maps.running.outputs import FileOutput, Finished, StoreOutput
from etcray.maps.workers import causes, task, trial
from etcray.maps.workers.arguments import Packer
from etcray.maps.workers.pacer import Pacer
from etcray.maps.workers.pool import WAIT_SECONDS, Pool, RayAccess, shared_actor
from etcray.maps.workers.task import Failed, Outcome
from etcray.maps.workers.traces import Lost

BATCH_SECONDS: Final = 0.5
BATCH_ITEMS_MAX: Final = 1_000
BATCH_GROWTH_MAX: Final = 4
SUBMIT_SECONDS: Final = 0.05
"""The time budget for pickling a batch. This keeps batches of large items small."""
PIECE_ITEMS_MAX: Final = 1_000
DELAYED_MAX: Final = 10_000
"""No more items are read while this many wait for a retry."""
RETRY_DELAY_MAX: Final = 60.0
INTERRUPTIONS_MAX: Final = 10
"""Further interruptions of one item count as crashes, because the item itself may be sending the signal."""
REPORT_SECONDS: Final = 5.0
PROGRESS_SECONDS: Final = 0.1


def run_map(
    access: RayAccess, client: Client, function: Any, inputs: Inputs, name: str, options: Options
) -> Generator[Finished, None, None]:
    call = gathering.call_of(name, function, inputs, options)
    try:
        with as_only_driver(client, name), ExitStack() as stack:
            opened = jobs.open_job(client, call, partial(_try_a_worker, access, call))
            pacer = None
            if options.rate is not None:
                pacer = stack.enter_context(shared_actor(access, Pacer, client, opened.job, options.rate))
            # Only the driver needs `key`, which may not be picklable, and `storage`.
            sent = replace(options, key=None, storage=None)
            handler = partial(task.Handler, client, opened.job, sent, pacer=pacer)
            output = FileOutput(opened, opened.writer) if opened.writer else StoreOutput(opened)
            pool = Pool(
                access, f"map:{name}", function, handler, options.max_tasks, call.values, options.concurrency
            )
            driver = _Run(opened, output, pool, inputs, call.first)
            del call  # so that the first items can be freed
            with closing(pool), closing(driver.finish()) as finished, _progress_bar(name, options) as bar:
                yield from _counted(finished, bar, name, inputs)
            if options.progress and not opened.is_new:
                _mention_other_items(client, name)
    except ExhaustedError as error:
        raise task.store_is_full(name, error, has_storage=options.storage is not None) from error


def _try_a_worker(access: RayAccess, call: gathering.Call) -> None:
    if call.values is not None and call.values.digests:
        trial.load_once(partial(Pool, access, f"map:{call.name}", most=1, values=call.values), call.function)


def _mention_other_items(client: Client, name: str) -> None:
    job = run(client, records.summarize(client._objects, name))
    if job is not None and job.total is not None and (others := job.done + job.errors - job.total) > 0:
        tell(
            name,
            f"the job also has results of items that are not in this input ({others:,}). "
            "prune=True deletes them",
        )


def _counted(
    finished: Iterator[Finished], bar: bars.Progress, name: str, inputs: Inputs
) -> Iterator[Finished]:
    """`Progress.update` is too slow for each result, and only its estimate of the remaining time needs it."""
    bar.add_task(name, total=inputs.total)
    (line,), sampled, sampled_at = bar.tasks, 0, 0.0
    for count, one in enumerate(finished, 1):
        if time.monotonic() - sampled_at >= PROGRESS_SECONDS or count == inputs.total:
            line.completed = sampled
            bar.update(line.id, completed=count, total=inputs.total)
            sampled, sampled_at = count, time.monotonic()
        line.completed = count
        yield one
    bar.update(line.id, total=inputs.total)


def _progress_bar(name: str, options: Options) -> bars.Progress:
    console = Console(stderr=True)
    if console.is_jupyter and find_spec("ipywidgets") is None:  # a notebook also shows a terminal's line
        console = Console(stderr=True, force_jupyter=False, force_terminal=True, force_interactive=True)
    return bars.Progress(
        bars.RenderableColumn(Text(name)),
        bars.BarColumn(),
        bars.MofNCompleteColumn(),
        bars.TimeRemainingColumn(elapsed_when_finished=True),
        console=console,
        disable=not options.progress,
        redirect_stdout=False,
        redirect_stderr=False,
    )


class _Run:
    def __init__(
        self, opened: OpenJob, output: StoreOutput | FileOutput, pool: Pool, inputs: Inputs, first: Piece
    ) -> None:
        self._opened = opened
        self._job = opened.job
        self._pool = pool
        self._inputs = inputs
        self._options = opened.options
        self._output = output
        self._admission = ItemAdmission(opened, output.discard_from)
        self._packer = Packer()
        self._piece, self._offset = first, 0
        """The current piece of input, and the offset of its first unread item."""
        self._waiting: deque[Entry] = deque()
        self._suspects: deque[list[Entry]] = deque()
        """Parts of batches that raised, or whose worker died."""
        self._is_async = opened.options.concurrency is not None
        self._lost: list[tuple[list[Entry], Lost]] = []
        """Async calls whose worker died. Once no other call is in flight, they count as one lost batch."""
        self._crashed: deque[list[Entry]] = deque() if self._is_async else self._suspects
        """Parts of lost batches. Async calls share a worker, so each part of those runs by itself."""
        self._runs_crashed = False
        self._delayed: list[tuple[float, Entry]] = []
        self._step = opened.options.batch_size or 1
        self._batch_items = self._step
        self._task_bytes = 0
        self._stats = RunStats()
        self._started = self._reported_at = time.monotonic()

    @property
    def _has_unread(self) -> bool:
        return self._offset < len(self._piece.items) or not self._piece.is_last

    @property
    def _shortage(self) -> int:
        """How many more items should be waiting."""
        if not self._has_unread or len(self._delayed) >= DELAYED_MAX:
            return 0
        return max(0, self._pool.size * self._batch_items - len(self._waiting))

    @property
    def _has_work(self) -> bool:
        return self._has_unread or self._has_entries

    @property
    def _has_entries(self) -> bool:
        return bool(self._waiting or self._suspects or self._crashed or self._delayed or self._pool.running)

    def finish(self) -> Generator[Finished, None, None]:
        try:
            with closing(self._output):
                self._admission.admit(self._piece)
                while self._has_work or self._output.holds_entries:
                    yield from self._turn()
                if self._options.prune and not self._opened.is_new:
                    self._output.keep_only(self._inputs.has)
                self._output.finish()
        except MapError as error:
            try:
                self._write(
                    records.failure_put(self._job.prefix + b"failure", Failure(error.index, str(error)))
                )
            except EtcrayError as failure:
                error.add_note(f"This could not be recorded in the store: {failure}")
            except MapError:
                pass  # the job is no longer this run's
            raise
        with suppress(ExhaustedError):  # every result is stored
            self._write()

    def _turn(self) -> Iterator[Finished]:
        if self._shortage:
            yield from self._read_ahead()
        self._submit()
        ended = self._pool.collect(self._seconds_to_wait())
        for (batch, submit_seconds), outcome in ended:
            if isinstance(outcome, Outcome):
                self._output.accept(batch, outcome)
                if outcome.timing.items:
                    self._resize(outcome, submit_seconds / len(batch))
        if all(isinstance(outcome, Outcome) and not outcome.failures for _, outcome in ended):
            self._submit()  # workers need not wait for the reads below
        for (batch, _), outcome in ended:
            if self._is_async and isinstance(outcome, Lost):
                self._lost.append((batch, outcome))
            else:
                yield from self._end_batch(batch, outcome)
        if self._lost and not self._pool.running:
            calls, self._lost = self._lost, []
            yield from self._end_batch([entry for batch, _ in calls for entry in batch], calls[-1][1])
        lost = yield from self._output.advance(is_last=not self._has_work)
        self._waiting += lost
        if time.monotonic() - self._reported_at > REPORT_SECONDS:
            self._write()

    def _seconds_to_wait(self) -> float:
        if self._shortage or not self._has_entries:
            return 0.0
        due = self._delayed[0][0] - time.monotonic() if self._delayed else WAIT_SECONDS
        return min(max(due, 0.0), WAIT_SECONDS)

    def _write(self, *operations: Operation) -> None:
        """Commit the operations together with the run's statistics."""
        self._reported_at = time.monotonic()
        self._stats.seconds = self._reported_at - self._started
        stats = Put(self._job.prefix + b"run", msgspec.json.encode(self._stats))
        self._opened.run(records.write, stats, *operations)

    # --- items to workers -------------------------------------------------------------------------

    def _read_ahead(self) -> Iterator[Finished]:
        if self._offset == len(self._piece.items):
            self._piece, self._offset = self._inputs.read(min(self._shortage, PIECE_ITEMS_MAX)), 0
            self._admission.admit(self._piece)
        piece, start = self._piece, self._offset
        self._offset = min(start + PIECE_ITEMS_MAX, len(piece.items))
        entries = map(piece.entry_at, range(start, self._offset))
        self._waiting += entries if self._opened.is_new else (yield from self._output.look_up(entries))

    def _submit(self) -> None:
        while self._delayed and self._delayed[0][0] <= time.monotonic():
            self._waiting.appendleft(heapq.heappop(self._delayed)[1])
        if self._is_async and self._isolate_crashed():
            return
        while self._suspects or len(self._waiting) >= (self._step if self._shortage else 1):
            calls = -(-len(self._waiting) // self._step)
            if not self._pool.has_room(len(self._suspects) + calls):
                return
            if self._suspects:
                batch = self._suspects.popleft()
            else:  # smaller towards the end, so that all workers finish together
                size = min(self._batch_items, -(-calls // self._pool.size) * self._step, len(self._waiting))
                batch = [self._waiting.popleft() for _ in range(size)]
            self._send(batch)

    def _isolate_crashed(self) -> bool:
        """Submit the next part of the lost async calls. Returns whether all other calls have to wait."""
        if self._pool.running:
            return bool(self._runs_crashed or self._lost or self._crashed)
        self._runs_crashed = bool(self._crashed)
        if self._crashed:
            part = self._crashed.popleft()
            while part and self._pool.has_room(1):
                self._send(part[: self._step])
                del part[: self._step]
            if part:
                self._crashed.appendleft(part)
        return self._runs_crashed or bool(self._lost)

    def _send(self, batch: list[Entry]) -> None:
        self._task_bytes = self._output.task_bytes(self._pool.size)
        started = time.thread_time()
        tag = [batch, 0.0]
        items = [(one.id, one.digest, one.argument or self._packer.pack(one.item)) for one in batch]
        self._pool.submit(task.Work(items, self._task_bytes, self._output.schema), tag)
        tag[1] = time.thread_time() - started

    def _resize(self, outcome: Outcome, submit_seconds_per_item: float) -> None:
        timing = outcome.timing
        self._stats.items += timing.items
        self._stats.item_seconds += timing.seconds
        if self._is_async:  # one call in each task, so that none waits for another
            return
        fitting = min(
            (self._options.rate or math.inf) * BATCH_SECONDS * self._step / self._pool.size,
            timing.items * BATCH_SECONDS / max(timing.seconds, 1e-6),
            timing.items * self._task_bytes / max(outcome.result_bytes, 1),
            SUBMIT_SECONDS / max(submit_seconds_per_item, 1e-9),
            self._batch_items * BATCH_GROWTH_MAX,
            BATCH_ITEMS_MAX,
        )
        self._batch_items = max(1, int(fitting // self._step)) * self._step

    # --- outcomes of tasks ------------------------------------------------------------------------

    def _end_batch(self, batch: list[Entry], outcome: Outcome | Lost | None) -> Iterator[Finished]:
        missing = yield from self._output.end_batch(batch)
        if isinstance(outcome, Outcome) and outcome.store_error:
            outcome = Lost(outcome.store_error)
        given_up: list[tuple[Entry, Failed]] = []
        if not isinstance(outcome, Lost):
            failures, suspects = (outcome.failures, outcome.suspects) if outcome else ({}, set())
            self._suspects.extend([entry] for entry in missing if entry.id in suspects)
            untried = [entry for entry in missing if entry.id not in failures and entry.id not in suspects]
            self._waiting.extendleft(reversed(untried))
            for entry in missing:
                if entry.id in failures and not self._retry(entry, may_retry=failures[entry.id].may_retry):
                    given_up.append((entry, failures[entry.id]))
        elif len(batch) > 1:  # in halves, so that only an item that crashes by itself uses up its retries
            self._crashed.extend(filter(None, (missing[: len(missing) // 2], missing[len(missing) // 2 :])))
        elif missing:
            (entry,) = missing
            if outcome.is_interruption and entry.interruptions < INTERRUPTIONS_MAX:
                entry.interruptions += 1
            else:
                entry.failures += 1
            if entry.failures <= self._options.retries:
                self._crashed.append(missing)
            else:
                cause = "" if self._options.timeout is None else " (by a crash, or ended after its timeout)"
                text = f"its task was lost {entry.failures} times{cause}, last with {outcome.reason}"
                given_up.append((entry, Failed(text, cause=outcome.cause)))
        yield from self._give_up(given_up)

    def _retry(self, entry: Entry, *, may_retry: bool) -> bool:
        entry.failures += 1
        if not may_retry or entry.failures > self._options.retries:
            return False
        first = self._options.retry_delay
        delay = min(first * 2.0 ** min(entry.failures - 1, 30), max(first, RETRY_DELAY_MAX))
        heapq.heappush(self._delayed, (time.monotonic() + delay * random.uniform(1, 1.25), entry))
        return True

    def _give_up(self, failed: Sequence[tuple[Entry, Failed]]) -> Iterator[Finished]:
        folder = self._job.prefix + b"errors/"
        puts = (records.failure_put(folder + e.id, Failure(e.index, f.text, e.failures)) for e, f in failed)
        for some in steps.batches(puts, lambda put: put.message.ByteSize()):
            with suppress(ExhaustedError):  # the caller still gets the error
                self._write(*some)
        for entry, (text, _, cause) in failed:
            key = entry.id.decode() if self._opened.definition.has_keys else None
            error = MapError(
                f"item {entry.index if key is None else repr(key)} of the job {self._job.name!r} failed; the "
                f"committed results are kept, and the same call resumes the job:\n{text}"
            )
            error.index, error.key = entry.index, key
            if cause is not None:
                causes.attach(error, cause)
            if self._options.on_error == "raise":
                raise error
            yield entry.index, entry.item, error
