"""Runs a function over the messages of a queue on Ray, until the queue is drained."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, cast

from etcray.client import Client, Message, Queue, QueueStats
from etcray.client.workers.calls import report
from etcray.maps.errors import MapError, warn
from etcray.maps.options import DEFERRED
from etcray.maps.workers.pool import Lost, Pool, RayAccess

TASK_SECONDS: Final = 5.0
"""A task takes no further message after so long, so that other tasks of the cluster get their turn."""
GET_SECONDS: Final = 0.5
LOSSES_PER_WORKER_MAX: Final = 10
"""Deaths of workers, beyond the queue's attempts, while no item is finished."""


class Handler:
    """Consumes in one worker, for the length of each task."""

    def __init__(
        self, queue: Queue[Any], function: Callable[[Message[Any]], object], verify: Callable[[], None]
    ) -> None:
        self._queue = queue
        self._function = function
        self._verify = verify

    def close(self) -> None:
        cast(Client, self._queue._client).close()

    def __call__(self, _work: None) -> bool:
        deadline = time.monotonic() + TASK_SECONDS
        with self._queue as queue:
            while time.monotonic() < deadline and (message := queue.get(timeout=GET_SECONDS)):
                try:
                    self._handle(message)
                except MapError:  # the run is at fault, not the item
                    queue.close()
                    raise
                del message
        return True

    def _handle(self, message: Message[Any]) -> None:
        self._verify()
        try:
            with message:
                _check_finished(self._function(message))
        except _NotRunError:
            raise MapError(DEFERRED) from None
        except Exception as error:  # the block has returned the item to the queue
            report(message.id, message.attempt, error)


class _NotRunError(BaseException):
    """Leaves `with message:` as an interrupt does, so that the item is released."""


def _check_finished(result: object) -> None:
    """Reject a coroutine or generator that a plain function returned, as a decorator's wrapper may."""
    if isinstance(result, CoroutineType | GeneratorType | AsyncGeneratorType):
        if not isinstance(result, AsyncGeneratorType):
            result.close()
        raise _NotRunError(DEFERRED)


def drain(access: RayAccess, queue: Queue[Any], function: Any, max_tasks: int | None) -> QueueStats:
    pool = Pool(access, f"drain:{queue.name}", function, partial(Handler, queue), max_tasks)
    losses, stats = 0, queue.stats()
    unfinished = stats.unfinished
    with closing(pool):
        while stats.unfinished or pool.running:
            # Only a consumer takes back the items of dead ones and releases delayed ones, so one must run.
            wanted = stats.ready + stats.active + (stats.delayed > 0) - pool.running
            while wanted > 0 and pool.has_room(wanted):
                pool.submit(None, None)
                wanted -= 1
            lost = [result for _, result in pool.collect() if isinstance(result, Lost)]
            stats = queue.stats()
            losses = (0 if stats.unfinished < unfinished else losses) + len(lost)
            unfinished = stats.unfinished
            if lost and losses > (LOSSES_PER_WORKER_MAX + queue._consumer._max_attempts) * pool.size:
                raise MapError(
                    f"{losses} workers of {queue.name!r} died and no item was finished: {lost[0].reason}"
                )
    if stats.dead:
        warn(f"the queue {queue.name!r} has {stats.dead} dead letters: see its dead_letters()", stacklevel=3)
    return stats
