"""etcray's durable queue beside `ray.util.queue.Queue`, which is one actor's memory.

In one Ray and one process, threads put all items and then take them all; with etcray they also acknowledge
them. A rate is the items divided by the time for both, and counts only if every item came out once.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from etcray import Cluster
from etcray_bench.programs import require

CASES: Final = ((1, 1), (1, 16), (100, 1), (100, 4))
"""Items per call, and threads."""
PADDING: Final = "x" * 64

Side = tuple[Callable[[list[Any]], object], Callable[[int], list[Any]]]
"""A queue as two functions: one puts these items, the other takes exactly this many."""


def _etcray(queue: Any) -> Side:
    def take(count: int) -> list[Any]:
        values: list[Any] = []
        while len(values) < count:
            messages = queue.get_many(count - len(values))
            values += [message.value for message in messages]
            queue.ack_many(messages)
        return values

    return queue.put_many, take


def _ray(queue: Any) -> Side:
    return (
        lambda items: queue.put_nowait_batch(items) if len(items) > 1 else queue.put(items[0]),
        lambda count: queue.get_nowait_batch(count) if count > 1 else [queue.get()],
    )


def _rate(sides: list[Side], items: int, batch: int) -> float:
    """Items per second, with one thread for each of `sides`."""
    batches = [[[n, PADDING] for n in range(at, min(at + batch, items))] for at in range(0, items, batch)]
    shares = [batches[number :: len(sides)] for number in range(len(sides))]
    with ThreadPoolExecutor(len(sides)) as pool:
        started = time.perf_counter()
        list(pool.map(lambda side, share: [side[0](one) for one in share], sides, shares))
        taken = list(pool.map(lambda side, share: [side[1](len(one)) for one in share], sides, shares))
        seconds = time.perf_counter() - started
    numbers = sorted(item[0] for share in taken for one in share for item in one)
    require(numbers == list(range(items)), "an item was lost or delivered twice")
    return items / seconds


def run(cluster: Cluster, items: int, turns: int) -> Iterator[str]:
    """The lines of a Markdown table of medians, with the lowest and highest turn."""
    from ray.util.queue import Queue

    def cell(rates: list[float]) -> str:
        return f"{statistics.median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})"

    yield "| items per call | threads | etcray, items/s | `ray.util.queue.Queue`, items/s | ratio |"
    yield "|---|---|---|---|---|"
    volatile: Any = Queue(actor_options={"num_cpus": 0})
    with cluster.client() as kv:
        for batch, threads in CASES:
            count = items if batch > 1 else max(1, items // 10)
            handles = [kv.queue("benchmark") for _ in range(threads)]
            both = ([_etcray(handle) for handle in handles], [_ray(volatile)] * threads)
            for sides in both:
                _rate(sides, 2 * batch * threads, batch)  # warm-up
            rates = [[_rate(sides, count, batch) for sides in both] for _ in range(turns)]
            ours, theirs = [one[0] for one in rates], [one[1] for one in rates]
            for handle in handles:
                handle.close()
            ratio = statistics.median(ours) / statistics.median(theirs)
            yield f"| {batch} | {threads} | {cell(ours)} | {cell(theirs)} | {ratio:.2f} |"
    volatile.shutdown(force=True)
