"""One load, from an empty store to a checked result; in this process, or in parts.

A part is a share of the clients (every n-th), with its own ledger and measurements. `run_load` runs a whole
load. With generators on several machines, call `prepare` once, `run_part` on all of them at the same time,
and `conclude` with their results.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from etcray.client import Client
from etcray_bench.load.access import from_environment
from etcray_bench.load.check import CHECK_SECONDS_MAX, Checked, check_keys, check_leases
from etcray_bench.load.driver import DRAIN_SECONDS_MAX, Driver
from etcray_bench.load.errors import LoadError
from etcray_bench.load.keys import KeySpace, Values
from etcray_bench.load.ledger import Ledger, LedgerState
from etcray_bench.load.loops import run_loop
from etcray_bench.load.options import Load
from etcray_bench.load.preparation import empty_and_preload, revoke_all
from etcray_bench.load.processes import OnEdge, OnProgress, run_parts
from etcray_bench.load.result import PROGRESS_SECONDS, LoadResult, Part, Progress, part_of, together
from etcray_bench.load.watching import Watchers, check_changes
from etcray_bench.load.workloads import make_workload


class Prepared(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of the store when the load begins."""

    ledger: LedgerState
    revision: int
    """The store's revision."""


def prepare(load: Load, on_progress: OnProgress = lambda progress: None) -> Prepared:
    """Delete the keys under the load's prefix, and preload its keys."""
    ledger = Ledger(load.keys)
    started = time.perf_counter()

    def on_keys(keys: int) -> None:
        seconds = time.perf_counter() - started
        on_progress(
            Progress(phase="preload", seconds=seconds, operations=keys, operations_per_second=keys / seconds)
        )

    revision = run_loop(empty_and_preload(load, ledger, on_keys))
    return Prepared(ledger=ledger.state(), revision=revision)


def run_part(
    load: Load,
    prepared: Prepared,
    part: int = 0,
    parts: int = 1,
    *,
    await_start: Callable[[], object] = lambda: None,
    on_edge: OnEdge = lambda: None,
    on_progress: OnProgress = lambda progress: None,
) -> Part:
    """Run every `parts`-th client, beginning with the `part`-th. It connects, then begins when `await_start`
    returns."""

    async def run() -> Part:
        return await PartRun(load, prepared, part, parts, on_progress).run(await_start, on_edge)

    return run_loop(run())


class PartRun:
    """Runs one part through its phases. Create it in a running loop."""

    def __init__(
        self, load: Load, prepared: Prepared, part: int, parts: int, on_progress: OnProgress
    ) -> None:
        self._load = load
        self._on_progress = on_progress
        self._ledger = ledger = Ledger.continued(prepared.ledger)
        self._driver = Driver(load, range(part, load.clients, parts), part, parts)
        self._watchers: Watchers | None = None
        if load.workload == "kubernetes":
            ledger.changes = []
        if load.is_watched and part == 0:
            self._watchers = Watchers(load, ledger, prepared.revision, self._driver)
        self._driver.workload = make_workload(load, ledger, part, parts, self._watchers)

    async def run(self, await_start: Callable[[], object], on_edge: OnEdge) -> Part:
        driver, load, watchers = self._driver, self._load, self._watchers
        try:
            await driver.connect()
            if watchers is not None:
                await watchers.connect()
            await_start()
            driver.begin(time.perf_counter())
            await self._hold("warm-up", load.warmup_seconds)
            on_edge()
            started_at, started, cpu_started = time.time(), time.perf_counter(), time.process_time()
            driver.measure_from(started)
            await self._hold("run", load.seconds)
            driver.recorder.end(time.perf_counter())
            cpu_seconds = time.process_time() - cpu_started
            driver.stop()
            await asyncio.to_thread(on_edge)  # the pending operations are still being timed
            seconds = DRAIN_SECONDS_MAX + load.request_seconds_max
            await self._hold("drain", seconds, until=driver.drained)
            if not driver.drained.done():
                raise LoadError(f"operations were still pending {seconds:g} s after the end")
            if watchers is not None:
                await watchers.finish()
        finally:
            driver.close()
            if watchers is not None:
                watchers.close()
        return part_of(driver.recorder, started_at, cpu_seconds, self._ledger.state())._replace(
            connections_lost=driver.connections_lost,
            events=0 if watchers is None else watchers.events,
            changes=[] if watchers is None else watchers.changes,
        )

    async def _hold(self, phase: str, seconds: float, until: asyncio.Future[None] | None = None) -> None:
        """Let one phase run, and report progress. Raises the error that aborts the run."""
        began = last = time.perf_counter()
        recorder = self._driver.recorder
        counted = recorder.total
        waited = [self._driver.broken] if until is None else [self._driver.broken, until]
        while (left := began + seconds - time.perf_counter()) > 0:
            done, _ = await asyncio.wait(
                waited, timeout=min(left, PROGRESS_SECONDS), return_when=asyncio.FIRST_COMPLETED
            )
            for future in done:
                future.result()
            if done:
                return
            now = time.perf_counter()
            rate, counted = (recorder.total - counted) / (now - last), recorder.total
            last = now
            self._on_progress(
                Progress(
                    phase=phase,
                    seconds=now - began,
                    of_seconds=seconds,
                    operations=recorder.total,
                    operations_per_second=rate,
                    p99_ms=_p99_ms(recorder.take_recent()),
                    failures=sum(recorder.failures.values()),
                )
            )


def _p99_ms(latencies: list[float]) -> float:
    latencies.sort()
    return latencies[int(len(latencies) * 0.99)] * 1e3 if latencies else 0.0


def conclude(
    load: Load, prepared: Prepared, parts: Sequence[Part], on_progress: OnProgress = lambda progress: None
) -> LoadResult:
    """Put the parts together and check the store; raises CheckFailedError."""
    on_progress(Progress(phase="check"))
    ledger = Ledger.merged([prepared.ledger, *(part.ledger for part in parts)])
    checked = check(load, ledger)
    if load.workload == "kubernetes":
        check_changes(ledger, parts[0].changes)
    checked = msgspec.structs.replace(checked, events=sum(part.events for part in parts))
    run_loop(revoke_all(load, ledger))
    return together(load, parts, checked, ledger.conflicts, load.default_clients)


def check(load: Load, ledger: Ledger) -> Checked:
    """Compare the store with what was acknowledged; raises CheckFailedError."""
    space = KeySpace(load.prefix.encode(), load.key_bytes)
    with Client(load.endpoints, CHECK_SECONDS_MAX, **from_environment()) as client:
        checked = check_keys(client, space, Values(load), ledger)
        if load.has_leases:
            checked = msgspec.structs.replace(checked, leases=check_leases(client, ledger))
    return checked


def run_load(
    load: Load, on_edge: OnEdge = lambda: None, on_progress: OnProgress = lambda progress: None
) -> LoadResult:
    """Prepare, run and check one load. `on_edge` is called at the first and at the last moment of the
    measured time, `on_progress` a few times a second. Raises LoadError, of which CheckFailedError is one."""
    prepared = prepare(load, on_progress)
    if load.processes == 1:
        parts = [run_part(load, prepared, on_edge=on_edge, on_progress=on_progress)]
    else:
        parts = run_parts(partial(run_part, load, prepared), load.processes, on_edge, on_progress)
    return conclude(load, prepared, parts, on_progress)
