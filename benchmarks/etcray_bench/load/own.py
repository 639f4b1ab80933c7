"""A workload that the user wrote against the Python client.

It is a function `workload(client, worker)` that does one operation. Each logical client calls it in a loop:
in a thread with a `Client`, or, if it is a coroutine function, in a task with an `AsyncClient`. An
`EtcrayError` counts as a failed operation; any other exception fails the load. The store is not verified.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import pickle
import random
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from typing import Any, Final

from etcray.client import AsyncClient, Client, EtcrayError
from etcray_bench.load.access import from_environment
from etcray_bench.load.arrivals import Schedule
from etcray_bench.load.driver import BACKLOG_MAX, DRAIN_SECONDS_MAX, PAUSE_AFTER_FAILURE_SECONDS
from etcray_bench.load.errors import LoadError
from etcray_bench.load.ledger import Ledger
from etcray_bench.load.loops import run_loop
from etcray_bench.load.options import Load
from etcray_bench.load.processes import OnEdge, OnProgress
from etcray_bench.load.recorder import Recorder
from etcray_bench.load.result import PROGRESS_SECONDS, Part, Progress, part_of

OPERATION: Final = "operation"
THREADS_MAX: Final = 4_096
"""Clients of a blocking workload in one process."""
OPEN_LOOP_CLIENTS: Final = 1_024
"""The default with a rate. It is lower than for a built-in workload, because each may be a thread."""
NAMES_MAX: Final = 100
"""Different counters, and different error texts, in one process."""
OPTIONS: Final = (
    "clients",
    "rate",
    "arrivals",
    "connections",
    "processes",
    "seconds",
    "warmup_seconds",
    "seed",
    "request_seconds_max",
)
"""The fields of `Load` that apply to such a workload."""

Function = Callable[[Any, "Worker"], object]


class Worker:
    """One logical client. A workload may keep its own state in further attributes."""

    def __init__(self, number: int, point: Mapping[str, Any], seed: int, counts: _Counts) -> None:
        self.number = number
        """From 0, unique among all generators."""
        self.point = point
        """The values of the experiment's variables and options."""
        self.random = random.Random(f"{seed}/{number}")
        self.step = 0
        """How many operations it has begun before this one."""
        self._counts = counts

    def count(self, name: str, amount: float = 1) -> None:
        """Add to a counter. Its total over all workers within the measured time becomes a measure."""
        self._counts.add(name, amount)


class _Counts:
    def __init__(self, recorder: Recorder, lock: threading.RLock) -> None:
        self._recorder, self._lock = recorder, lock
        self.totals: dict[str, float] = {}

    def add(self, name: str, amount: float) -> None:
        with self._lock:
            if name not in self.totals and (len(self.totals) == NAMES_MAX or not isinstance(name, str)):
                raise ValueError(f"counters are named by at most {NAMES_MAX} different strings, not {name!r}")
            is_measured = self._recorder.since <= time.perf_counter() < self._recorder.until
            self.totals[name] = self.totals.get(name, 0.0) + (amount if is_measured else 0)


def run_own_part(
    load: Load,
    pickled: bytes,
    point: Mapping[str, Any],
    part: int,
    parts: int,
    *,
    await_start: Callable[[], object] = lambda: None,
    on_edge: OnEdge = lambda: None,
    on_progress: OnProgress = lambda progress: None,
) -> Part:
    """This works like `run_part`, for the pickled function. Raises LoadError."""
    try:
        function = pickle.loads(pickled)
    except Exception as error:
        raise LoadError(
            f"a load generator cannot load the workload: {type(error).__name__}: {error}. Every Ray node "
            "needs the packages that it imports"
        ) from error
    return _OwnPart(load, function, point, part, parts).run(await_start, on_edge, on_progress)


def describe_error(error: BaseException) -> str:
    """Return one line with the error and its place in the user's code, which is the frame below the one that
    caught it."""
    frames = traceback.extract_tb(error.__traceback__)[1:]
    frames = [frame for frame in frames if frame.filename == frames[0].filename]
    # Not the file: cloudpickle does not keep its name.
    place = f" (in {frames[-1].name}, line {frames[-1].lineno})" if frames else ""
    return f"{type(error).__name__}: {error}".removesuffix(": ") + place


class _OwnPart:
    """The calling thread keeps the time; the workers run in others."""

    def __init__(
        self, load: Load, function: Function, point: Mapping[str, Any], part: int, parts: int
    ) -> None:
        self._load, self._function, self._part, self._parts = load, function, part, parts
        self._recorder = Recorder(is_open=load.rate is not None, timeout=load.request_seconds_max)
        self._lock = threading.RLock()
        self._counts = _Counts(self._recorder, self._lock)
        self._workers = [Worker(n, point, load.seed, self._counts) for n in range(part, load.clients, parts)]
        self._schedule: Schedule | None = None
        self._stopping = threading.Event()
        self._error = ""

    def run(self, await_start: Callable[[], object], on_edge: OnEdge, on_progress: OnProgress) -> Part:
        load, recorder = self._load, self._recorder
        with ExitStack() as stack:
            threads = self._threads(stack)
            stack.callback(self._stopping.set)
            await_start()
            if load.rate is not None:
                generator = random.Random(f"arrivals/{load.seed}/{self._part}")
                self._schedule = Schedule(
                    load.rate / self._parts, load.arrivals, time.perf_counter(), generator
                )
            for thread in threads:
                thread.start()
            self._hold("warm-up", load.warmup_seconds, on_progress)
            on_edge()
            started_at, cpu_started = time.time(), time.process_time()
            with self._lock:
                recorder.begin(time.perf_counter(), load.seconds)
            self._hold("run", load.seconds, on_progress)
            with self._lock:
                recorder.end(time.perf_counter())
            cpu_seconds = time.process_time() - cpu_started
            on_edge()
            self._drain(threads)
        found = part_of(recorder, started_at, cpu_seconds, Ledger(0).state())
        return found._replace(requests=sum(recorder.completions), counts=self._counts.totals)

    def _threads(self, stack: ExitStack) -> list[threading.Thread]:
        function: Any = self._function
        if inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(function.__call__):
            return [threading.Thread(target=lambda: run_loop(self._run_tasks()), daemon=True)]
        if len(self._workers) > THREADS_MAX:
            raise LoadError(f"more than {THREADS_MAX} clients in a process need an `async def` workload")
        clients = [stack.enter_context(client) for client in self._clients(Client)]
        return [
            threading.Thread(target=self._loop, args=(clients[place % len(clients)], worker), daemon=True)
            for place, worker in enumerate(self._workers)
        ]

    def _clients(self, kind: Any) -> list[Any]:
        """One client for each connection. Each prefers another endpoint, and fails over to the rest."""
        load, parts = self._load, self._parts
        count = min(
            len(self._workers), max(math.ceil(len(load.endpoints) / parts), load.connections // parts)
        )
        firsts = [(self._part + parts * number) % len(load.endpoints) for number in range(count)]
        return [
            kind([*load.endpoints[at:], *load.endpoints[:at]], load.request_seconds_max, **from_environment())
            for at in firsts
        ]

    def _hold(self, phase: str, seconds: float, on_progress: OnProgress) -> None:
        began = time.perf_counter()
        before = self._recorder.total
        while (left := began + seconds - time.perf_counter()) > 0:
            if self._stopping.wait(min(left, PROGRESS_SECONDS)):
                raise LoadError(self._error)
            passed, total = time.perf_counter() - began, self._recorder.total
            rate = (total - before) / passed
            on_progress(
                Progress(
                    phase=phase,
                    seconds=passed,
                    of_seconds=seconds,
                    operations=total,
                    operations_per_second=rate,
                )
            )

    def _drain(self, threads: Sequence[threading.Thread]) -> None:
        with self._lock:
            self._stopping.set()
            now, schedule = time.perf_counter(), self._schedule
            if schedule is not None:
                if (now - schedule.next) * (self._load.rate or 0) / self._parts > BACKLOG_MAX:
                    raise LoadError(f"{BACKLOG_MAX} operations are queued: the rate is far too high")
                while schedule.next < self._recorder.until:
                    self._skip(schedule.next)
                    schedule.step()
        seconds = DRAIN_SECONDS_MAX + self._load.request_seconds_max
        for thread in threads:
            thread.join(max(0.0, now + seconds - time.perf_counter()))
            if thread.is_alive():
                raise LoadError(
                    f"the workload had not returned {seconds:g} s after the end: do one operation"
                )
        if self._error:
            raise LoadError(self._error)

    # --- in the workers' threads --------------------------------------------------------------------

    def _loop(self, client: Client, worker: Worker) -> None:
        while (intended := self._next()) is not None:
            free_since = time.perf_counter()
            if intended and (wait := intended - time.perf_counter()) > 0 and self._stopping.wait(wait):
                self._skip(intended)
                return
            sent, failure = self._begin(intended, free_since), None
            try:
                if inspect.iscoroutine(result := self._function(client, worker)):
                    result.close()
                    raise TypeError("it returned a coroutine: declare it with `async def`")
            except BaseException as error:
                failure = error
            if not self._record(worker, intended, sent, failure):
                self._stopping.wait(PAUSE_AFTER_FAILURE_SECONDS)

    async def _run_tasks(self) -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(client) for client in self._clients(AsyncClient)]
            await asyncio.gather(
                *(self._task(clients[place % len(clients)], one) for place, one in enumerate(self._workers))
            )

    async def _task(self, client: AsyncClient, worker: Worker) -> None:
        function: Any = self._function
        while (intended := self._next()) is not None:
            free_since = time.perf_counter()
            await asyncio.sleep(0)  # a workload that never waits must not starve the other workers
            while (wait := intended - time.perf_counter()) > 0:
                if self._stopping.is_set():
                    return
                await asyncio.sleep(min(wait, PROGRESS_SECONDS))
            sent, failure = self._begin(intended, free_since), None
            try:
                await function(client, worker)
            except BaseException as error:
                failure = error
            if not self._record(worker, intended, sent, failure):
                await asyncio.sleep(PAUSE_AFTER_FAILURE_SECONDS)

    def _next(self) -> float | None:
        """When the next operation is due: 0 in a closed loop, and None after the end."""
        with self._lock:
            if self._stopping.is_set():
                return None
            if self._schedule is None:
                return 0.0
            intended = self._schedule.next
            self._schedule.step()
            return intended

    def _begin(self, intended: float, free_since: float) -> float:
        """Returns the time. A wait for a free worker is no delay of the generator's own."""
        with self._lock:
            now = time.perf_counter()
            self._recorder.offer(intended, now - max(0.0, free_since - intended))
            self._recorder.sending(now)
        return now

    def _skip(self, intended: float) -> None:
        with self._lock:
            self._recorder.offer(intended, intended)
            self._recorder.never_began(intended)

    def _record(self, worker: Worker, intended: float, sent: float, failure: BaseException | None) -> bool:
        """Returns whether the operation succeeded."""
        worker.step += 1
        with self._lock:
            now = time.perf_counter()
            if failure is None:
                self._recorder.completed(OPERATION, intended or sent, sent, now)
            elif isinstance(failure, EtcrayError):
                seen: Counter[str] = self._recorder.failures
                text = f"{type(failure).__name__}: {failure}"
                text = text if text in seen or len(seen) < NAMES_MAX else "others"
                self._recorder.failure(OPERATION, intended or sent, sent, now, text)
            else:
                self._error = self._error or f"the workload raised {describe_error(failure)}"
                self._stopping.set()
        return failure is None
