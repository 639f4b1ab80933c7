"""Short Ray tasks that are each given a client: their speed beside an actor, and what they leave behind."""

from __future__ import annotations

import asyncio
import os
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import psutil
import ray

from etcray import AsyncClient, Client, Cluster
from etcray.runtime.ray_runtime import living_nodes
from etcray_bench.programs import require

AT_ONCE: Final = 16
WORKLOADS: Final = {"two puts": (2, 0), "one add": (0, 1), "two puts and an add": (2, 1)}
ROUNDS_MAX: Final = 8
SAMPLES: Final = 5
SOCKETS_PER_WORKER_MAX: Final = 8
LEASES_PER_WORKER_MAX: Final = 6
THREADS_MAX: Final = 5


class Dictionary:
    """What a Ray program would use without etcray."""

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}

    def put(self, key: str, value: str) -> None:
        self._values[key] = value

    def add(self, key: str, amount: int) -> None:
        self._values[key] = self._values.get(key, 0) + amount


def _on_actor(actor: Any, number: int, puts: int, adds: int) -> int:
    for _ in range(puts):
        ray.get(actor.put.remote(f"/tasks/{number}", "running"))
    for _ in range(adds):
        ray.get(actor.add.remote("finished", 1))
    return os.getpid()


def _on_etcray(kv: Client, number: int, puts: int, adds: int) -> int:
    for _ in range(puts):
        kv.put(f"/tasks/{number}", "running")
    for _ in range(adds):
        kv.counter("finished").add(1)
    return os.getpid()


def _remote(function: Callable[..., Any], at_once: int, **options: Any) -> Any:
    cpus = sum(node["Resources"].get("CPU", 0) for node in living_nodes())
    return ray.remote(function).options(num_cpus=min(1, cpus / at_once), **options)


def _rate(task: Any, handle: object, count: int, workload: tuple[int, int]) -> float:
    """The rate of the first round for which Ray has started no worker, or else of the last round."""
    known: set[int] = set()
    for _ in range(ROUNDS_MAX):
        began = time.monotonic()
        workers = set(ray.get([task.remote(handle, number, *workload) for number in range(count)]))
        if workers <= known and len(workers) >= min(AT_ONCE, count):
            break
        known |= workers
    return count / (time.monotonic() - began)


def environment_of(checkout: Path) -> dict[str, Any]:
    """The `runtime_env` in which workers import etcray from that checkout."""
    path = os.pathsep.join(str(checkout.absolute() / root) for root in ("actors", "storage"))
    return {"env_vars": {"PYTHONPATH": path}}


def compare(cluster: Cluster, count: int, turns: int, before: Path | None = None) -> Iterator[str]:
    """`before` is a checkout of another version. Its client is measured too, on the same cluster."""
    actor = ray.remote(Dictionary).options(num_cpus=0).remote()
    versions = {"etcray": _remote(_on_etcray, AT_ONCE)}
    on_actor = {"etcray": _remote(_on_actor, AT_ONCE)}
    if before is not None:
        environment = environment_of(before)
        versions["before"] = _remote(_on_etcray, AT_ONCE, runtime_env=environment)
        on_actor["before"] = _remote(_on_actor, AT_ONCE, runtime_env=environment)
    with cluster.client(timeout=60) as kv:
        for version, task in versions.items():
            for name, workload in WORKLOADS.items():
                rates = [
                    (_rate(task, kv, count, workload), _rate(on_actor[version], actor, count, workload))
                    for _ in range(turns)
                ]
                ratio = statistics.median(ours / theirs for ours, theirs in rates)
                ours, theirs = map(statistics.median, zip(*rates, strict=True))
                yield f"{name}: {version} {ours:.0f} tasks/s, an actor {theirs:.0f}, ratio {ratio:.2f}"


def _use_handles(kv: Client, async_kv: AsyncClient, number: int) -> tuple[tuple[str, int], int]:
    """Returns the worker, and the number of its client threads."""
    if number % 10 == 0:
        queue = kv.queue("soak")
        queue.put(number)
        if message := queue.get():
            message.ack()
    elif number % 10 == 1:
        with kv, kv.lock(f"/soak/locks/{number}"):
            kv.dict("/soak/values/")[str(number % 1000)] = number
    if number % 2:
        asyncio.run(async_kv.counter("soak").add())
    else:
        kv.counter("soak").add()
    worker = ray.get_runtime_context().get_node_id(), os.getpid()
    return worker, sum(thread.name.startswith("etcray") for thread in threading.enumerate())


def _sockets_to(cluster: Cluster) -> set[object]:
    """Those of this machine, including closed ones that still block their port."""
    ports = {int(endpoint.rpartition(":")[2]) for endpoint in cluster.endpoints}
    return {one.laddr for one in psutil.net_connections("tcp") if one.raddr and one.raddr.port in ports}


def soak(cluster: Cluster, count: int, at_once: int = AT_ONCE) -> Iterator[str]:
    """Raises ViolationError if sockets, threads or leases grow with the number of tasks."""
    task, async_kv, workers = _remote(_use_handles, at_once), cluster.async_client(timeout=10), set()
    with cluster.client(timeout=10) as kv:
        expected, earlier = kv.counter("soak").get() + count, _sockets_to(cluster)
        for sample in range(SAMPLES):
            numbers = range(count * sample // SAMPLES, count * (sample + 1) // SAMPLES)
            results = ray.get([task.remote(kv, async_kv, number) for number in numbers])
            workers |= {worker for worker, _ in results}
            threads = max(threads for _, threads in results)
            sockets, leases = len(_sockets_to(cluster) - earlier), len(kv.leases())
            yield (
                f"{numbers.stop:,} tasks in {len(workers)} workers: {sockets} sockets, {leases} leases, "
                f"at most {threads} threads in a worker"
            )
            require(sockets <= SOCKETS_PER_WORKER_MAX * len(workers), "too many sockets")
            require(leases <= LEASES_PER_WORKER_MAX * len(workers), "too many leases")
            require(threads <= THREADS_MAX, "too many threads")
        require(kv.counter("soak").get() == expected, "the counter is not exact")
