"""`Cluster.map` beside a pool of plain Ray actors, and the driver's memory in a large job."""

from __future__ import annotations

import resource
import statistics
import time
from collections.abc import Callable
from typing import Any, Final

from etcray import Cluster
from etcray_bench.programs import require

JOB: Final = "benchmark"
ITEM_SECONDS: Final = 0.01
POOL_BATCH_ITEMS: Final = 50
"""The batch size that `map` chooses for such items."""


class Model:
    def __call__(self, item: int) -> int:
        """Uses the CPU, so that the store's processes compete with it."""
        deadline = time.thread_time() + ITEM_SECONDS
        while time.thread_time() < deadline:
            pass
        return item * item

    def batch(self, items: range) -> list[int]:
        return [self(item) for item in items]


def _with_pool(items: int, workers: int) -> list[int]:
    import ray
    from ray.util import ActorPool

    actors: list[Any] = [ray.remote(num_cpus=1)(Model).remote() for _ in range(workers)]
    batches = [range(at, min(at + POOL_BATCH_ITEMS, items)) for at in range(0, items, POOL_BATCH_ITEMS)]
    try:
        done = ActorPool(actors).map(lambda actor, batch: actor.batch.remote(batch), batches)
        return [result for batch in done for result in batch]
    finally:
        for actor in actors:
            ray.kill(actor)


def compare(cluster: Cluster, items: int, turns: int) -> str:
    """Both sides start their actors in each turn, and take turns so that they share the machine's noise."""
    import ray

    workers = int(ray.cluster_resources()["CPU"])
    sides: dict[str, Callable[[], list[int]]] = {
        "Ray": lambda: _with_pool(items, workers),
        "map": lambda: cluster.map(Model, range(items), name=JOB, max_tasks=workers, progress=False),
    }
    times: dict[str, list[float]] = {side: [] for side in sides}
    for _ in range(turns):
        for side, compute in sides.items():
            started = time.monotonic()
            results = compute()
            times[side].append(time.monotonic() - started)
            require(results == [item * item for item in range(items)], f"{side} gave wrong results")
        cluster.delete_map(JOB)
    plain, mapped = (statistics.median(times[side]) for side in sides)
    return (
        f"{items:,} items of {ITEM_SECONDS * 1000:.0f} ms on {workers} actors: Ray's pool {plain:.1f} s, "
        f"map {mapped:.1f} s, ratio {mapped / plain:.2f}"
    )


def stream(cluster: Cluster, items: int) -> str:
    """Stream items of 1 kB through `imap`. A list of a million would exceed the driver's memory budget."""
    started, count = time.monotonic(), 0
    texts = (f"{number:01000}" for number in range(items))
    for text, number in cluster.imap(int, texts, name=JOB, progress=False):
        require(int(text) == number, "a result belongs to another item")
        count += 1
    require(count == items, f"{count} results of {items} items")
    cluster.delete_map(JOB)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    seconds = time.monotonic() - started
    return f"{items:,} items through imap in {seconds:.0f} s; the driver's peak: {peak:.0f} MiB"
