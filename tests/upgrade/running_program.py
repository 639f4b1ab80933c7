"""A user's program that runs during an upgrade: two `map` jobs, a `drain` and a queue's own consumer.

Each stops at its second item until a line arrives on standard input. That worker then dies, so the remaining
items need a worker that starts with the new files.
"""

import ctypes
import json
import os
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ray

from etcray import Cluster

temporary = tempfile.TemporaryDirectory()
FOLDER = Path(temporary.name)
OPTIONS = {"max_tasks": 1, "ray_options": {"num_cpus": 0}}


def compute(who, number):
    if number == 1 and not (FOLDER / "upgraded").exists():
        (FOLDER / f"waits-{who}").touch()
        while not (FOLDER / "upgraded").exists():
            time.sleep(0.2)
        os._exit(1)
    return number + 1


class Model:
    def __call__(self, number):
        return compute("model", number)


def function():
    return cluster.map(
        lambda number: compute("function", number), range(4), name="f", progress=False, **OPTIONS
    )


def model():
    return cluster.map(Model, range(4), name="m", storage=FOLDER / "results", progress=False, **OPTIONS)


def with_queue(who, run):
    queue, results = kv.queue(who), kv.dict(f"/{who}/")
    queue.put_many(range(4))
    run(lambda message: message.ack(results.prepare_set(message.id, compute(who, message.value))), queue)
    return sorted(results.values())


def drain():
    return with_queue("drain", lambda handle, queue: cluster.drain(handle, queue, **OPTIONS))


@ray.remote(num_cpus=0)
def consume(handle, queue):
    with queue:
        for message in queue.drain():
            handle(message)


def consumers():
    return with_queue("consumers", lambda handle, queue: ray.get(consume.remote(handle, queue)))


def hold_the_gil():
    """The standby process unpickles its client only when a renewal is overdue."""
    with kv.queue("gil", ttl=6) as queue:
        queue.put(0)
        queue.get()
        ctypes.PyDLL(None).sleep(5)


with Cluster.connect("rolling") as cluster, cluster.client(60) as kv, ThreadPoolExecutor(4) as pool:
    hold_the_gil()
    running = {}
    for part in (function, model, drain, consumers):
        running[part.__name__] = future = pool.submit(part)
        while not (FOLDER / f"waits-{part.__name__}").exists() and not future.done():
            time.sleep(0.2)
    print("under way", flush=True)
    sys.stdin.readline()
    (FOLDER / "upgraded").touch()
    results = {
        name: str(one.exception()) if one.exception() else one.result() for name, one in running.items()
    }
    print("results", json.dumps(results), flush=True)
