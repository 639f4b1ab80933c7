"""The worker for programs without an event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any, Self

from etcray.client.aio.loops import call_in
from etcray.client.aio.queue import AsyncQueue
from etcray.client.core.threads import start_thread, wait_interruptibly
from etcray.client.generated.queue import Queue
from etcray.client.workers.signals import stopping_on_sigterm
from etcray.client.workers.worker import AsyncWorker
from etcray.support.durations import Seconds


class Worker:
    """Calls `function(message)` for each item of a queue, and stores what it returns as the item's result,
    unless `store_results` is False. An exception is a failure, and the item is retried after a pause.

    The function may be plain or async, and runs in a thread of the worker. At most `concurrency` calls run at
    once, each for at most `time_limit` seconds. All workers of the queue together start at most `rate` items
    in any `per` seconds. A stopping worker gives its items `grace` seconds, and then releases them."""

    def __init__(
        self,
        queue: Queue[Any] | AsyncQueue[Any],
        function: Callable[[Any], Any],
        *,
        concurrency: int = 1,
        time_limit: Seconds | None = None,
        rate: int | None = None,
        per: Seconds = 1.0,
        grace: Seconds = 10.0,
        store_results: bool = True,
    ) -> None:
        self._worker = AsyncWorker(
            queue,
            function,
            concurrency=concurrency,
            time_limit=time_limit,
            rate=rate,
            per=per,
            grace=grace,
            store_results=store_results,
        )
        self._ended: Future[None] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def run(self) -> None:
        """Work until `stop`, SIGTERM or Ctrl-C, each of which stops the worker in order. An outage of the
        store is waited out. Raises AccessDeniedError, and BrokenProcessError if the process must be
        replaced."""
        ended = self._start()
        with stopping_on_sigterm(self._ask_to_stop):
            try:
                _wait_for(ended)
            finally:
                self.stop()

    def start(self) -> None:
        """Work in the background, until `stop`. The worker does not keep the process alive."""
        self._start()

    def check(self) -> None:
        """Raise the error that has ended the worker, if any."""
        if self._ended is not None and self._ended.done():
            self._ended.result()

    def stop(self) -> None:
        """Take no further item, and wait until the running ones are finished or released."""
        if (ended := self._ended) is not None:
            self._ask_to_stop()
            _wait_for(ended)
            ended.result()

    def __enter__(self) -> Self:
        """Work in the background, until the end of the block."""
        self._start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _ask_to_stop(self) -> None:
        if self._loop is not None:
            call_in(self._loop, self._worker._stopping.set)

    def _start(self) -> Future[None]:
        if self._ended is not None and not self._ended.done():
            raise RuntimeError("this worker is running already")
        ended: Future[None] = Future()
        started = threading.Event()

        async def work() -> None:
            task = self._worker._start()
            self._loop = asyncio.get_running_loop()
            started.set()
            await task

        def serve() -> None:
            with asyncio.Runner() as runner:  # its end may wait for a function that ignores its cancellation
                try:
                    runner.run(work())
                    ended.set_result(None)
                except BaseException as error:
                    ended.set_exception(error)
                started.set()

        start_thread(serve, "etcray-worker-loop")
        started.wait()
        self._ended = ended
        return ended


def _wait_for(ended: Future[None]) -> None:
    wait_interruptibly(lambda seconds: bool(wait([ended], seconds).done), None)
