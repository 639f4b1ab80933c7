"""The submitters and the workers of `versus_celery`. As a program, it is one worker:

python -m etcray_bench.catalog.versus_celery_tasks SYSTEM ADDRESS READY_FILE WORKERS
"""

from __future__ import annotations

import sys
import threading
import uuid
from collections.abc import Sequence
from contextlib import nullcontext
from functools import cache
from pathlib import Path
from typing import Any, Final

import etcray.client
from etcray.client import AsyncClient, Client
from etcray_bench.load.access import from_environment
from etcray_bench.load.own import Worker

WORKERS: Final = "workers"
"""The variable for the number of processes that run tasks."""
CONCURRENCY: Final = 32
"""Of each process that has threads, so that either can run a task of every submitter at once."""
PREFORK: Final = "celery-prefork"
POOLS: Final = {
    PREFORK: ("--pool=prefork", "--concurrency={workers}"),
    "celery-solo": ("--pool=solo",),
    "celery-threads": ("--pool=threads", f"--concurrency={CONCURRENCY}"),
}
REDIS_URL: Final = "redis_url"
"""The entry of a submitter's point that has the server's address."""
BURST: Final = "burst"
"""The variable for the tasks that a submitter submits, one by one, before it asks for their results."""
QUEUE: Final = "tasks"
RESULT_SECONDS_MAX: Final = 30.0

_importing: Final = threading.Lock()
"""Celery's lazy imports fail if threads race for them."""


def double(number: int) -> int:
    return 2 * number


@cache
def celery_task(url: str) -> Any:
    """Submitters share it. Each has a connection to the broker, and one on which Redis sends its results."""
    from celery import Celery

    app = Celery(QUEUE, broker=url, backend=url)
    app.conf.update(task_acks_late=True, broker_pool_limit=1_024, worker_prefetch_multiplier=CONCURRENCY)
    return app.task(name="double", shared=False, lazy=False)(double)


def _check(results: Sequence[object], numbers: range) -> None:
    if list(results) != list(map(double, numbers)):
        raise ValueError(f"the tasks for {numbers} have the wrong results {results!r}")


def _numbers(worker: Worker) -> range:
    return range(worker.step, worker.step + int(worker.point[BURST]))


def submit_to_celery(_: Client, worker: Worker) -> None:
    with _importing if worker.step == 0 else nullcontext():
        pending = [celery_task(worker.point[REDIS_URL]).delay(number) for number in _numbers(worker)]
    _check([one.get(RESULT_SECONDS_MAX) for one in pending], _numbers(worker))


async def submit_to_etcray(client: AsyncClient, worker: Worker) -> None:
    state = vars(worker)
    if worker.step == 0:
        state["queue"] = client.queue(QUEUE)
    ids = [await state["queue"].put(number, id=str(uuid.uuid4())) for number in _numbers(worker)]
    _check([await state["queue"].result(one, RESULT_SECONDS_MAX) for one in ids], _numbers(worker))


def _work_for_celery(url: str, pool: Sequence[str], ready: Path) -> None:
    from celery.signals import worker_ready

    worker_ready.connect(lambda **_: ready.touch(), weak=False)
    alone = ("--without-gossip", "--without-mingle", "--without-heartbeat", f"--hostname={ready.name}")
    celery_task(url).app.worker_main(["worker", "--loglevel=WARNING", *alone, *pool])


def _work_for_etcray(endpoints: str, ready: Path) -> None:
    with Client(endpoints.split(","), **from_environment()) as client:
        queue = client.queue(QUEUE)
        queue.stats()
        ready.touch()
        etcray.client.Worker(queue, lambda message: double(message.value), concurrency=CONCURRENCY).run()


if __name__ == "__main__":
    system, address, ready_file, workers = sys.argv[1:]
    if system in POOLS:
        _work_for_celery(address, [word.format(workers=workers) for word in POOLS[system]], Path(ready_file))
    else:
        _work_for_etcray(address, Path(ready_file))
