"""One call of a worker's function, and the report of its failure."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import time
from collections.abc import Awaitable, Callable
from functools import partial
from queue import SimpleQueue
from typing import Any, NamedTuple

from etcray.client.aio.loops import call_in
from etcray.client.core.leases import logger
from etcray.client.core.threads import start_thread
from etcray.client.objects.errors import FencedError
from etcray.client.objects.queue_states import (
    Event,
)


class FunctionOutcome(NamedTuple):
    result: Any = None
    error: BaseException | None = None


def is_async(function: Any) -> bool:
    """For a class, whether its instances are."""
    target = function.func if isinstance(function, partial) else function
    kind = target if isinstance(target, type) else type(target)
    return inspect.iscoroutinefunction(target) or inspect.iscoroutinefunction(kind.__call__)


def report(item_id: str, attempt: int, error: BaseException) -> None:
    kind = "was taken over" if isinstance(error, FencedError) else "failed"
    logger.error("attempt %d of %s %s:", attempt, item_id, kind, exc_info=error)


def _resolve(future: asyncio.Future[FunctionOutcome], outcome: FunctionOutcome) -> None:
    if not future.done():
        future.set_result(outcome)


class SlotThread:
    """Runs the plain calls of one slot. Unlike an executor's thread, it does not keep the process alive."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        """Holds at most one call, and the end."""
        self._is_started = False
        self._context: contextvars.Context | None = None

    async def create(self, kind: Callable[[], Any]) -> Any:
        """Later calls find what this sets up, in the thread and in context variables."""
        outcome = await self.submit(lambda: (kind(), contextvars.copy_context()))
        if outcome.error is not None:
            raise outcome.error
        instance, self._context = outcome.result
        return instance

    def submit(self, function: Callable[[], Any]) -> asyncio.Future[FunctionOutcome]:
        loop = asyncio.get_running_loop()
        context = contextvars.copy_context() if self._context is None else self._context.copy()
        future: asyncio.Future[FunctionOutcome] = loop.create_future()

        def call() -> None:
            try:
                outcome = FunctionOutcome(context.run(function))
            except BaseException as error:
                outcome = FunctionOutcome(error=error)
            call_in(loop, partial(_resolve, future, outcome))

        self._calls.put(call)
        if not self._is_started:
            self._is_started = True
            start_thread(self._serve, "etcray-worker")
        return future

    def close(self) -> None:
        """The thread ends after its present call."""
        self._calls.put(None)

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            call()
            del call


class FunctionCall:
    """A call that has begun. `task` ends when the function has, with its outcome."""

    def __init__(self, function: Callable[[Any], Any], message: Any, thread: SlotThread | None) -> None:
        self.message = message
        self.began = time.monotonic()
        self.seconds = 0.0
        """How long an async function has run. If it blocks the event loop, no timer can stop it."""
        self.is_stopped = self._is_in_thread = False
        self.task = asyncio.create_task(self._run(function, thread))

    def stop(self) -> None:
        """Tell the function that its result will be refused."""
        if not self.is_stopped:
            self.is_stopped = True
            self.message.hold.note(Event.STOP)
            if not self._is_in_thread:
                self.task.cancel()

    def outcome(self) -> FunctionOutcome:
        if self.task.cancelled():
            return FunctionOutcome(error=asyncio.CancelledError())
        return self.task.result()

    async def _timed(self, call: Awaitable[Any]) -> Any:
        began = time.monotonic()
        try:
            return await call
        finally:
            self.seconds = time.monotonic() - began

    async def _run(self, function: Callable[[Any], Any], thread: SlotThread | None) -> FunctionOutcome:
        try:
            if thread is None:
                return FunctionOutcome(await self._timed(function(self.message)))
            self._is_in_thread = True
            outcome = await thread.submit(partial(function, self.message))
            self._is_in_thread = False
            # A lambda, or the wrapper of a decorator, may return the coroutine of an async function.
            if not inspect.iscoroutine(outcome.result):
                return outcome
            if self.is_stopped:
                outcome.result.close()
                return FunctionOutcome()
            return FunctionOutcome(await self._timed(outcome.result))
        except (Exception, SystemExit) as error:
            return FunctionOutcome(error=error)
