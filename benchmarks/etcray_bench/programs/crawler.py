"""A whole program beside an actor: workers crawl pages with a queue, a set of seen URLs and a semaphore."""

from __future__ import annotations

import asyncio
import random
import re
import statistics
import time
import urllib.request
import uuid
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import ray

from etcray import Client, Cluster
from etcray.client import Message, Put, Queue, Range, Version
from etcray_bench.programs import require
from etcray_bench.programs.tasks import environment_of

WORKERS: Final = 6
PERMITS: Final = 4
FETCH_SECONDS: Final = 0.01
WARM_UP_PAGES: Final = 30
START: Final = "site/0"

_STARTED: Final = re.compile(r'^grpc_server_started_total\{.*grpc_method="(\w+)".*\} (\S+)', re.MULTILINE)


def _fetch(url: str, size: int) -> list[str]:
    time.sleep(FETCH_SECONDS)
    rng = random.Random(number := int(url.removeprefix("site/")))
    return sorted(
        {f"site/{link}" for link in [(number + 1) % size, *(rng.randrange(size) for _ in range(6))]}
    )


class Frontier:
    """What a Ray program would use without etcray."""

    def __init__(self, workers: int) -> None:
        self._workers = workers
        self._queue: asyncio.Queue[str] = asyncio.Queue()
        self._limit = asyncio.Semaphore(PERMITS)
        self._seen: set[str] = set()
        self._pages: dict[str, list[str]] = {}

    async def begin(self) -> None:
        self._seen, self._pages = {START}, {}
        self._queue.put_nowait(START)

    async def take(self) -> str:
        """An empty URL ends a worker."""
        return await self._queue.get()

    async def acquire(self) -> None:
        await self._limit.acquire()

    async def release(self) -> None:
        self._limit.release()

    async def done(self, url: str, links: list[str]) -> None:
        self._pages[url], new = links, set(links) - self._seen
        self._seen |= new
        for item in [""] * self._workers if len(self._pages) == len(self._seen) else new:
            self._queue.put_nowait(item)


class Worker:
    """An actor, so that no process starts during a measurement."""

    def on_actor(self, frontier: Any, size: int) -> None:
        while url := ray.get(frontier.take.remote()):
            ray.get(frontier.acquire.remote())
            links = _fetch(url, size)
            ray.get(frontier.release.remote())
            ray.get(frontier.done.remote(url, links))

    def on_etcray(self, kv: Client, name: str, size: int) -> None:
        pages, limit = kv.dict(f"/{name}/pages/"), kv.semaphore(name, PERMITS)
        with kv.queue(name) as frontier:
            for message in frontier.drain():
                with message:
                    with limit:
                        links = _fetch(message.value, size)
                    page = pages.prepare_set(message.value, links)
                    if hasattr(frontier, "prepare_put_new"):
                        message.ack(page, *frontier.prepare_put_new(links))
                    else:
                        _ack_with_conditions(kv, frontier, message, page, links)


def _ack_with_conditions(
    kv: Client, frontier: Queue[str], message: Message[str], page: Put, links: list[str]
) -> None:
    """For the client of a release without `prepare_put_new`."""
    seen = kv.dict(f"/{frontier.name}/seen/")
    while True:
        found = kv.txn().then(*(Range(seen.prefix + url) for url in links)).commit().responses
        new = [url for url, answer in zip(links, found, strict=True) if not answer.kvs]
        writes = page, *frontier.prepare_put_many(new), *(seen.prepare_set(url, 1) for url in new)
        if message.ack(*writes, compare=[Version(seen.prefix + url) == 0 for url in new]):
            return


def _calls(cluster: Cluster) -> Counter[str]:
    found: Counter[str] = Counter()
    for endpoint in cluster.endpoints:
        with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=60) as answer:
            for method, count in _STARTED.findall(answer.read().decode()):
                found[method] += int(float(count))
    return found


def _turn(cluster: Cluster, kv: Client, workers: list[Any], actor: Any, size: int) -> tuple[float, ...]:
    """The rates of etcray and of the actor, their ratio, and the requests and watches for a page."""
    name = f"crawl-{uuid.uuid4().hex[:8]}"
    kv.queue(name).put_new([START])
    kv.dict(f"/{name}/seen/")[START] = 1
    earlier, began = _calls(cluster), time.monotonic()
    ray.get([worker.on_etcray.remote(kv, name, size) for worker in workers])
    ours, calls = size / (time.monotonic() - began), _calls(cluster) - earlier
    versions = [pair.version for pair in kv.scan(f"/{name}/pages/", prefix=True)]
    require(versions == [1] * size, "a page was lost, or stored twice")
    ray.get(actor.begin.remote())
    began = time.monotonic()
    ray.get([worker.on_actor.remote(actor, size) for worker in workers])
    theirs, watches = size / (time.monotonic() - began), calls.pop("Watch", 0)
    return ours, theirs, ours / theirs, calls.total() / size, watches / size


def compare(
    cluster: Cluster, size: int, turns: int, before: Path | None = None, workers: int = WORKERS
) -> Iterator[str]:
    """`before` is a checkout of another version. Its client is measured too, in turns on the same cluster."""
    environments: dict[str, dict[str, Any]] = {"etcray": {}}
    if before is not None:
        environments["before"] = environment_of(before)
    for environment in environments.values():  # Ray's agent may start too slowly beside all the workers
        ray.get(ray.remote(lambda: None).options(num_cpus=0, runtime_env=environment).remote())
    actor, worker = ray.remote(Frontier).options(num_cpus=0).remote(workers), ray.remote(Worker)
    teams = {
        version: [worker.options(num_cpus=0, runtime_env=environment).remote() for _ in range(workers)]
        for version, environment in environments.items()
    }
    with cluster.client(timeout=60) as kv:
        _, *results = (
            {version: _turn(cluster, kv, team, actor, pages) for version, team in teams.items()}
            for pages in [min(size, WARM_UP_PAGES), *[size] * turns]
        )
    for version in teams:
        columns = zip(*(result[version] for result in results), strict=True)
        ours, theirs, ratio, requests, watches = map(statistics.median, columns)
        yield (
            f"{version}: {ours:.0f} pages/s, an actor {theirs:.0f}, ratio {ratio:.2f}; "
            f"{requests:.2f} requests and {watches:.2f} watches for a page"
        )
