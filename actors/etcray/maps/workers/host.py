"""The actor of `Cluster.start_workers`. If its worker ends with an error, it exits to be replaced."""

from __future__ import annotations

import asyncio
import inspect
import os
import threading
import time
import traceback
from concurrent.futures import Future
from contextlib import nullcontext, suppress
from typing import Any, Final

import ray
from ray import cloudpickle

from etcray.client import AsyncQueue, AsyncWorker, Queue
from etcray.client.core.leases import logger
from etcray.client.core.threads import start_thread
from etcray.client.objects.errors import BrokenProcessError
from etcray.client.objects.queue_settlement import Released
from etcray.client.workers.calls import SlotThread, is_async
from etcray.maps.errors import MapError
from etcray.maps.identity import sources
from etcray.maps.options import is_worker_class
from etcray.maps.workers import actor, causes, printing

RESTART_PAUSE_SECONDS: Final = 3.0
"""Slows down a failure that repeats, and lets the driver ask for its reason."""
HANG_SECONDS: Final = 2.0
"""Replaces the worker's own limit, because a new actor is cheaper than waiting."""


def packed(function: Any, queue: Queue[Any] | AsyncQueue[Any], options: dict[str, Any]) -> bytes:
    """The actor's argument. It is unpickled in the actor's thread, where an error can be reported."""
    parts = sources.manifest(), function, queue, options
    return bytes(cloudpickle.dumps(parts))  # type: ignore[no-untyped-call]


class WorkerHost:
    """The first process waits for `begin`, so that no item can crash it before `loaded` has answered. If
    it `is_strict`, the code is compared with the driver's before each item, and not only at the start.

    Running programs of the previous release call this class too, so its methods may only grow."""

    def __init__(
        self, program: bytes, name: str, output_id: str | None = None, is_strict: bool = False
    ) -> None:
        self._is_strict = is_strict
        self._output = printing.forwarded(output_id) if output_id else nullcontext()
        self._is_restarted = ray.get_runtime_context().was_current_actor_reconstructed
        self._loaded, self._begun, self._ended = threading.Event(), threading.Event(), threading.Event()
        self._stopping: Future[float | None] = Future()
        self._failure: actor.Stopped | None = None
        if self._is_restarted:
            self._begun.set()
        start_thread(lambda: self._serve(program, name), "etcray-worker-loop")

    def loaded(self) -> actor.Stopped | None:
        self._loaded.wait()
        return self._failure

    def begin(self) -> actor.Stopped | None:
        self._begun.set()
        return self.failure()

    def failure(self) -> actor.Stopped | None:
        return self._failure

    def stop(self, grace: float | None = None) -> None:
        if not self._stopping.done():  # Ray may repeat the call
            self._stopping.set_result(grace)
        self._begun.set()
        self._ended.wait()

    def _serve(self, program: bytes, name: str) -> None:
        try:  # The loop is not closed: that would wait for a function that ignores its cancellation.
            with self._output:
                asyncio.new_event_loop().run_until_complete(self._work(program))
        except BaseException as error:
            text = f"a worker of the queue {name!r} failed:\n{traceback.format_exc()}"
            self._failure = actor.Stopped(MapError(text), causes.pack(error))
            logger.error("%s", text)
        self._loaded.set()
        self._ended.set()
        self._begun.wait()
        if self._failure is not None:
            time.sleep(RESTART_PAUSE_SECONDS)
        if not self._stopping.done():
            os._exit(1)

    async def _work(self, program: bytes) -> None:
        """A class is created in the thread that calls it. If several do, that is on the worker's loop."""
        manifest, function, queue, options = cloudpickle.loads(program)
        sources.verify(manifest)
        thread = SlotThread()
        if is_worker_class(function):
            has_thread = options.get("concurrency", 1) == 1 and not is_async(function)
            function = await thread.create(function) if has_thread else function()

        def refusal() -> Released | None:
            try:
                sources.verify(manifest)
            except MapError as error:  # The run is at fault, not the item.
                self._failure = actor.Stopped(error)
                return Released(RESTART_PAUSE_SECONDS)
            return None

        def verified(message: Any) -> Any:
            return refusal() or function(message)

        async def verified_async(message: Any) -> Any:
            return refusal() or await function(message)

        strict = verified_async if is_async(function) else verified
        worker = AsyncWorker(queue, strict if self._is_strict else function, **options)
        worker._threads, worker._hang_seconds = [thread], HANG_SECONDS
        if not self._is_restarted and inspect.isawaitable(answer := queue.stats()):  # tests the access
            await answer
        self._loaded.set()
        await asyncio.to_thread(self._begun.wait)
        if not self._stopping.done():
            running = asyncio.create_task(worker.run())
            ends: list[asyncio.Future[Any]] = [running, asyncio.wrap_future(self._stopping)]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            with suppress(BrokenProcessError):  # It counts as a crash, which does not end a drain.
                await asyncio.gather(
                    running, worker.stop(self._stopping.result() if self._stopping.done() else None)
                )
