"""Measures one row of the survey on one store."""

from __future__ import annotations

import asyncio
import inspect
import resource
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

import psutil

from etcray.client import AsyncClient, Client
from etcray_bench.catalog.survey.rows import TIMEOUT_SECONDS, Case, Row, Steps, Store, listed
from etcray_bench.errors import LaboratoryError

IDLE_SECONDS: Final = 1.0
LONG_SECONDS: Final = 0.05
"""Steps that take longer may have started a process, or left work to the background."""
QUIET_SECONDS: Final = 0.03
QUIET_SHARE: Final = 0.3
"""Of a core, beyond the idle use."""
QUIET_TRIES: Final = 60


class Cost(NamedTuple):
    cpu_seconds: float
    wall_seconds: float


def _own_seconds() -> float:
    """Of this process, and of the commands that it has waited for."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def _seconds_of(process: int) -> float:
    """Includes its ended children. Its own time is from Linux's CPU clock: /proc counts in steps of 10 ms."""
    try:
        times = psutil.Process(process).cpu_times()
        return time.clock_gettime(~process << 3 | 2) + times.children_user + times.children_system
    except (OSError, psutil.NoSuchProcess):
        return 0.0


class Meter:
    """The CPU time of a store's processes, beyond what they use when idle."""

    def __init__(self, find: Callable[[], Iterable[int]]) -> None:
        self._find = find
        self._processes: list[int] = []
        self._idle_share = 0.0
        self.await_quiet()
        before, begun = self.read(), time.perf_counter()
        time.sleep(IDLE_SECONDS)
        self._idle_share = (self.read() - before) / (time.perf_counter() - begun)

    def read(self) -> float:
        return sum(map(_seconds_of, self._processes)) - self._idle_share * time.perf_counter()

    def await_quiet(self) -> None:
        self._processes = list(self._find())
        for _ in range(QUIET_TRIES):
            before = self.read()
            time.sleep(QUIET_SECONDS)
            if self.read() - before < QUIET_SHARE * QUIET_SECONDS:
                return


async def _run(steps: Steps, case: Case) -> None:
    for step in listed(steps):
        result = step(case)
        result = await result if inspect.isawaitable(result) else result
        case.it = case.it if result is None else result


async def _measure(row: Row, cases: list[Case], meter: Meter) -> Cost:
    for case in cases:
        begun = time.perf_counter()
        await _run(row.before, case)
        case.held = case.it
        if time.perf_counter() - begun > LONG_SECONDS:
            meter.await_quiet()
    servers, own, begun = meter.read(), _own_seconds(), time.perf_counter()
    for case in cases:
        await _run(row.steps, case)
    wall, own = time.perf_counter() - begun, _own_seconds() - own
    if wall > LONG_SECONDS * len(cases):
        meter.await_quiet()
    cpu = own + max(0.0, meter.read() - servers)
    for case in cases:
        if not row.check(case):
            raise LaboratoryError(f"{row.name} has a wrong result for {case.n:,}: {case.it!r:.300}")
    return Cost(cpu / len(cases), wall / len(cases))


def measure(row: Row, n: int, times: int, store: Store, meter: Meter, *, is_async: bool = False) -> Cost:
    """The mean cost of the row's steps, with a new client that is connected. Raises LaboratoryError."""

    async def with_client() -> Cost:
        kv: Any = (AsyncClient if is_async else Client)(store.endpoint, timeout=TIMEOUT_SECONDS)
        with ExitStack() as stack:
            cases = [Case(store, kv, n, stack) for _ in range(times)]
            try:
                await _run(lambda s: kv.get(s.key), cases[0])
                return await _measure(row, cases, meter)
            finally:
                await _run(lambda s: kv.close(), cases[0])

    return asyncio.run(with_client())
