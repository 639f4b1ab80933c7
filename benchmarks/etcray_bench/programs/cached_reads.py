"""The cost of a read through a cached view, beside the same read from the store."""

from __future__ import annotations

import asyncio
import os
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import cycle, islice
from typing import Any, Final

from etcray import Client, Cluster
from etcray.client import CachedDict, Put
from etcray.client.core.steps import batches
from etcray_bench.programs import require

PREFIX: Final = "/config/"
VALUE: Final = '{"model":"small","layers":4}'
TURNS: Final = 5
HITS_PER_STORE_READ: Final = 4_000


def _microseconds(read: Callable[[str], object], keys: Sequence[str], count: int) -> float:
    """The mean time of one read, in the median turn."""
    chosen, turns = list(islice(cycle(keys), count)), []
    for _ in range(TURNS):
        started = time.perf_counter()
        for key in chosen:
            read(key)
        turns.append(time.perf_counter() - started)
    return statistics.median(turns) / count * 1e6


async def _async_microseconds(cluster: Cluster, keys: Sequence[str], count: int) -> float:
    chosen, turns = list(islice(cycle(keys), count)), []
    async with cluster.async_client() as kv:
        view = kv.cached(PREFIX)
        for _ in range(TURNS):
            started = time.perf_counter()
            for key in chosen:
                await view.get(key)
            turns.append(time.perf_counter() - started)
    return statistics.median(turns) / count * 1e6


def _read_in_task(config: CachedDict[Any], name: str) -> tuple[int, float]:
    """The worker's process ID, and the seconds of the read."""
    started = time.perf_counter()
    require(config[name]["layers"] == 4, "a task has read a wrong value")
    return os.getpid(), time.perf_counter() - started


def _tasks(kv: Client, config: CachedDict[Any], name: str, count: int) -> str:
    import ray

    task = ray.remote(_read_in_task)
    workers, seconds = zip(*ray.get([task.remote(config, name) for _ in range(count)]), strict=True)
    return (
        f"{count:,} Ray tasks on {len(set(workers))} workers: the first read of a task takes "
        f"{statistics.median(seconds) * 1e6:,.0f} µs at the median; the cluster has "
        f"{sum(kv.watchers().values())} watchers, the driver's included"
    )


def run(cluster: Cluster, key_count: int, hits: int, tasks: int) -> Iterator[str]:
    """The lines of a Markdown table, and one on Ray tasks."""
    names = [f"{number:08}" for number in range(key_count)]
    keys, few = [PREFIX + name for name in names], max(1, hits // HITS_PER_STORE_READ)
    with cluster.client(timeout=60) as kv:
        for batch in batches(keys, len):
            kv.txn().then(*(Put(key, VALUE) for key in batch)).commit()
        view, config, started = kv.cached(PREFIX), kv.dict(PREFIX).cached(), time.perf_counter()
        require(len(view.get_prefix()) == key_count, "the view lacks keys")
        load = (time.perf_counter() - started) * 1e6

        def read_own_write(key: str) -> None:
            revision, pair = kv.put(key, VALUE).revision, view.get(key)
            require(pair is not None and pair.mod_revision == revision, "an own write is not visible")

        rows = {
            "`view.get`": _microseconds(view.get, keys, hits),
            "`await view.get`": asyncio.run(_async_microseconds(cluster, keys, hits)),
            "`config[key]`, cached, with JSON decoding": _microseconds(config.__getitem__, names, hits),
            "`config[key]`, not cached": _microseconds(kv.dict(PREFIX).__getitem__, names, few),
            "`view.sync`": _microseconds(lambda _: view.sync(), keys, few),
            "`kv.put`": _microseconds(lambda key: kv.put(key, VALUE), keys, few),
            "`kv.put`, then `view.get`": _microseconds(read_own_write, keys, few),
            f"First read, which loads {key_count:,} keys": load,
        }
        yield "| Operation | µs |"
        yield "|---|---|"
        yield from (f"| {name} | {value:,.1f} |" for name, value in rows.items())
        yield _tasks(kv, config, names[0], tasks)
        view.close()
