"""The programs that the demonstrations kill: `python -m etcray_bench.programs.victims KIND ARGUMENT...`."""

from __future__ import annotations

import os
import signal
import sys
import time
from functools import partial
from typing import Any, Final

from etcray import Client, Cluster
from etcray.client import FencedError, Put

JOB: Final = "survivor"
OUTPUT: Final = {"map": f"/etcray/maps/{JOB}/results/", "queue": f"/{JOB}/"}
TASK_TITLE: Final = {"map": f"ray::map:{JOB}", "queue": f"ray::consume:{JOB}"}
CONSUMERS: Final = 2
BATCH: Final = 100
SLOW_SECONDS: Final = 0.02


def square(gate: str, number: int) -> int:
    """Slow for numbers beyond the size of the file `gate`, so that the job cannot outrun the kills."""
    if number >= os.stat(gate).st_size:
        time.sleep(SLOW_SECONDS)
    return number * number


def drive_map(name: str, items: str, gate: str) -> None:
    with Cluster.connect(name) as cluster:
        cluster.map(partial(square, gate), range(int(items)), name=JOB, progress=False)


def consume(kv: Client, gate: str) -> None:
    with kv, kv.queue(JOB, ttl=3, max_attempts=100) as queue:
        while (messages := queue.get_many(BATCH, timeout=0.5)) or not queue.join(0):
            puts = [Put(f"/{JOB}/{one.value:010}", str(square(gate, one.value))) for one in messages]
            try:
                queue.ack_many(messages, *puts)
            except FencedError:  # the lease expired during an outage, and the items are back in the queue
                continue


def drive_queue(name: str, items: str, gate: str) -> None:
    """The producer's position is saved in one transaction with its items."""
    with Cluster.connect(name) as cluster, cluster.client(timeout=10) as kv:
        import ray

        queue, position, total = kv.queue(JOB), kv.state(JOB), int(items)
        options: dict[str, Any] = {"name": f"consume:{JOB}", "max_retries": -1}
        task = ray.remote(**options)(consume)
        consumers = [task.remote(kv, gate) for _ in range(CONSUMERS)]
        for start in range(position.load(default=0), total, BATCH):
            end = min(start + BATCH, total)
            if start % (10 * BATCH):
                position.save(end, *queue.prepare_put_many(range(start, end)))
            else:  # items that are put one by one are stored differently
                position.save(end, *map(queue.prepare_put, range(start, end)))
        ray.get(consumers)
        ray.get(task.remote(kv, gate))  # the others may have found the queue empty before it was filled


def hold(endpoints: str, permits: str, ttl: str) -> None:
    """Holds a permit until a line arrives, and then dies in the worst case: just after a renewal."""
    permit = Client(endpoints).semaphore(JOB, int(permits), int(ttl)).acquire()
    print("holding", flush=True)
    sys.stdin.readline()
    permit._lease.keep_alive_once()
    os.kill(os.getpid(), signal.SIGKILL)


def command(*arguments: object) -> list[str]:
    return [sys.executable, "-m", "etcray_bench.programs.victims", *map(str, arguments)]


if __name__ == "__main__":
    programs: dict[str, Any] = {"map": drive_map, "queue": drive_queue, "hold": hold}
    programs[sys.argv[1]](*sys.argv[2:])
