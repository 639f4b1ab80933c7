"""A job of embeddings with `storage`, beside a pool of plain Ray actors that write Parquet."""

from __future__ import annotations

import resource
import shutil
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import duckdb
import psutil

from etcray import Cluster
from etcray_bench.programs import require

JOB: Final = "vectors"
DIMENSIONS: Final = 384
BATCH_ITEMS: Final = 100
POOL_FILE_ITEMS: Final = 5_000
"""The rows of one task and one file of the pool. It has smaller ones if an actor would get fewer than ten."""
SAMPLE_SECONDS: Final = 1.0
STATUS_LAG_SECONDS: Final = 16.0
"""The store's figure of its size follows the writes within this time."""


class Model:
    def __init__(self, item_seconds: float) -> None:
        import numpy

        self._item_seconds = item_seconds
        self._random = numpy.random.default_rng()

    def __call__(self, items: Sequence[int]) -> Any:
        """Uses the CPU, so that the driver and the store compete with it. A vector begins with its item."""
        deadline = time.thread_time() + self._item_seconds * len(items)
        vectors = self._random.random((len(items), DIMENSIONS), "float32")
        vectors[:, 0] = items
        while time.thread_time() < deadline:
            pass
        return vectors

    def write(self, items: range, directory: Path) -> None:
        import numpy
        import pyarrow as pa
        from pyarrow import parquet

        vectors = [self(items[at : at + BATCH_ITEMS]) for at in range(0, len(items), BATCH_ITEMS)]
        column = pa.FixedSizeListArray.from_arrays(numpy.concatenate(vectors).ravel(), DIMENSIONS)
        table = pa.table({"item_index": items, "result": column})
        parquet.write_table(table, directory / f"{items.start}.parquet", use_dictionary=False)


def _with_pool(items: int, item_seconds: float, workers: int, directory: Path) -> list[str]:
    import ray
    from ray.util import ActorPool

    actors: list[Any] = [ray.remote(num_cpus=1)(Model).remote(item_seconds) for _ in range(workers)]
    step = max(1, min(POOL_FILE_ITEMS, items // (10 * workers)))
    shards = [range(at, min(at + step, items)) for at in range(0, items, step)]
    try:
        list(
            ActorPool(actors).map_unordered(lambda actor, shard: actor.write.remote(shard, directory), shards)
        )
    finally:
        for actor in actors:
            ray.kill(actor)
    return list(map(str, directory.iterdir()))


def _with_map(cluster: Cluster, items: int, item_seconds: float, workers: int, directory: Path) -> list[str]:
    model = partial(Model, item_seconds)
    for item, vector in cluster.imap(
        model,
        range(items),
        name=JOB,
        batch_size=BATCH_ITEMS,
        storage=directory,
        max_tasks=workers,
        progress=False,
    ):
        require(vector[0] == item, "a result belongs to another item")
    return cluster.map_files(JOB)


def _timed(compute: Callable[[], list[str]]) -> tuple[list[str], float, float]:
    """The files, the seconds, and the CPU seconds of this process and its descendants, which include Ray and
    the store. They are sampled, because the time of an actor that has ended cannot be read."""
    me, latest, ended = psutil.Process(), dict[int, float](), threading.Event()

    def sample() -> float:
        for process in (me, *me.children(recursive=True)):
            with suppress(psutil.Error):
                latest[process.pid] = sum(process.cpu_times()[:2])
        return sum(latest.values())

    def keep_sampling() -> None:
        while not ended.wait(SAMPLE_SECONDS):
            sample()

    before, started = sample(), time.monotonic()
    sampler = threading.Thread(target=keep_sampling)
    sampler.start()
    try:
        files = compute()
        seconds = time.monotonic() - started
    finally:
        ended.set()
        sampler.join()
    return files, seconds, sample() - before


def _check(files: list[str], items: int) -> None:
    query = "SELECT count(*), count(DISTINCT item_index) FILTER (result[1] = item_index) FROM read_parquet(?)"
    with duckdb.connect(config={"threads": 1, "memory_limit": "128MB"}) as connection:
        found = connection.execute(query, [files]).fetchall()
    require(found == [(items, items)], f"the files have other rows and items than {items}: {found}")


def run(cluster: Cluster, directory: Path, items: int, item_seconds: float, turns: int) -> Iterator[str]:
    """Both sides start their actors in each turn, and take turns so that they share the machine's noise. The
    first job runs before anything else, so that the peak memory and the quota are its own."""
    import ray

    workers, folder = int(ray.cluster_resources()["CPU"]), directory / JOB
    sides = {
        "map": partial(_with_map, cluster, items, item_seconds, workers, folder),
        "pool": partial(_with_pool, items, item_seconds, workers, folder),
    }
    ratios = []
    for turn in range(turns):
        seconds: dict[str, float] = {}
        for side, compute in sides.items():
            folder.mkdir()
            files, seconds[side], cpu = _timed(compute)
            yield f"{side}: {seconds[side]:.1f} s, {cpu:.1f} s of CPU, {len(files)} files"
            if (turn, side) == (0, "map"):
                yield _footprint(cluster)
            _check(files, items)
            cluster.delete_map(JOB, storage=folder)
            shutil.rmtree(folder)
        ratios.append(seconds["map"] / seconds["pool"])
    yield (
        f"{items:,} vectors of {DIMENSIONS} floats, {item_seconds * 1000:g} ms each, on {workers} actors: "
        f"map takes {statistics.median(ratios):.2f} times as long as the pool"
    )


def _footprint(cluster: Cluster) -> str:
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    time.sleep(STATUS_LAG_SECONDS)
    with cluster.client() as kv:
        used = kv.status().db_size_in_use
    return f"the job takes {used / 1e6:.1f} MB of the quota; the driver's peak: {peak:.0f} MiB"
