"""A cluster in a Ray that it has joined, first alone and then while tasks keep all of Ray's CPUs busy.

Each phase has sessions with leases and watches (`sessions`), and one client that times puts and linearizable
gets. That client sends on a fixed schedule and counts from the scheduled time, so a pause counts for every
request that it delays. The clients run in the driver, at normal priority.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

import psutil

from etcray import AsyncClient, Cluster
from etcray.runtime import ray_private
from etcray_bench.load.latency import Latency
from etcray_bench.load.loops import run_loop
from etcray_bench.programs import sessions

TASK_SECONDS: Final = 1.0
TASKS_PER_CPU: Final = 2
"""One task runs, and one waits for its CPU."""
PROBE_INTERVAL_SECONDS: Final = 0.05
WRITES_PER_SECOND: Final = 5.0


@dataclass(frozen=True)
class Phase:
    puts: Latency
    gets: Latency
    terms: int
    """How far the Raft term rose."""
    cpu_percent: float
    """The share is of the whole machine's CPU time."""
    audit: sessions.Audit


@contextmanager
def default_ray() -> Iterator[None]:
    """A Ray with none of etcray's settings, so its workers, and with them the members, run at nice 15.

    It stays on loopback. It lacks the log monitor, the autoscaler and the dashboard server, which asks
    cloud providers' metadata services even if usage statistics are off."""
    import ray

    with ray_private.on_loopback(is_needed=True), ray_private.without_helpers():
        ray.init(address="local", log_to_driver=False)
    try:
        yield
    finally:
        ray.shutdown()


def _spin(seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        sum(range(10_000))


@contextmanager
def _all_cpus_busy() -> Iterator[None]:
    import ray

    task, cpus = ray.remote(num_cpus=1)(_spin), int(ray.cluster_resources()["CPU"])
    is_over = threading.Event()

    def submit() -> None:
        running = [task.remote(TASK_SECONDS) for _ in range(cpus * TASKS_PER_CPU)]
        while not is_over.is_set():
            done, running = ray.wait(running)
            ray.get(done)
            running.append(task.remote(TASK_SECONDS))
        ray.get(running)

    ray.get([task.remote(TASK_SECONDS) for _ in range(cpus)])  # starts the workers
    with ThreadPoolExecutor(1) as thread:
        submitting = thread.submit(submit)
        try:
            yield
        finally:
            is_over.set()
        submitting.result()


async def _probe(call: Callable[[], Awaitable[object]], seconds: float, offset: float) -> Latency:
    counts, started = Counter[int](), time.perf_counter() + offset

    async def send(due: float) -> None:
        await call()
        counts[max(1, round((time.perf_counter() - due) * 1e6))] += 1

    async with asyncio.TaskGroup() as tasks:
        for number in range(max(1, round(seconds / PROBE_INTERVAL_SECONDS))):
            due = started + number * PROBE_INTERVAL_SECONDS
            await asyncio.sleep(due - time.perf_counter())
            tasks.create_task(send(min(due, time.perf_counter())))  # a timer may fire early
    return Latency.of(counts)


async def _phase(endpoints: Sequence[str], seconds: float, count: int, ttl: int) -> Phase:
    async with AsyncClient(endpoints, sessions.TIMEOUT_SECONDS) as kv:
        first_term = (await kv.status()).raft_term
        async with sessions.crowd_of(endpoints, count, ttl) as crowd:
            psutil.cpu_percent()
            async with crowd.writing(WRITES_PER_SECOND):
                puts, gets = await asyncio.gather(
                    _probe(partial(kv.put, "/probe", bytes(256)), seconds, 0),
                    _probe(partial(kv.get, "/probe"), seconds, PROBE_INTERVAL_SECONDS / 2),
                )
            cpu_percent, audit = psutil.cpu_percent(), await crowd.audit()
        return Phase(puts, gets, (await kv.status()).raft_term - first_term, cpu_percent, audit)


def run(cluster: Cluster, seconds: float, count: int, ttl: int) -> dict[str, Phase]:
    """Raises the error of a put or get that fails."""
    phases = {"No tasks": run_loop(_phase(cluster.endpoints, seconds, count, ttl))}
    with _all_cpus_busy():
        phases["All CPUs busy"] = run_loop(_phase(cluster.endpoints, seconds, count, ttl))
    return phases


def table(phases: dict[str, Phase]) -> Iterator[str]:
    """The lines of a Markdown table."""

    def latency(one: Latency) -> str:
        return f"{one.p50_ms:,.1f} / {one.p99_ms:,.1f} / {one.max_ms:,.1f}"

    rows: dict[str, Callable[[Phase], object]] = {
        "CPU use of the machine": lambda phase: f"{phase.cpu_percent:.0f} %",
        "Put, p50 / p99 / maximum in ms": lambda phase: latency(phase.puts),
        "Linearizable get, the same": lambda phase: latency(phase.gets),
        "Elections (rise of the term)": lambda phase: phase.terms,
        "Leases lost in the store": lambda phase: (
            f"{phase.audit.leases_lost_in_store} of {phase.audit.sessions:,}"
        ),
        "Leases given up by clients": lambda phase: phase.audit.leases_given_up,
        "Faulty events": lambda phase: f"{phase.audit.event_faults.total()} of {phase.audit.events:,}",
    }
    yield f"| | {' | '.join(phases)} |"
    yield "|---" * (len(phases) + 1) + "|"
    for name, cell in rows.items():
        yield f"| {name} | {' | '.join(str(cell(phase)) for phase in phases.values())} |"
