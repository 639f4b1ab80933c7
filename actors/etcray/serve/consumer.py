"""The worker of one replica."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

from etcray.client.aio.loops import call_in, running_loop
from etcray.client.core.leases import logger
from etcray.client.generated.message import Message
from etcray.client.generated.queue import Queue
from etcray.client.objects.queue_items import text_of
from etcray.client.objects.queue_settlement import (
    Failed,
    Interrupted,
    Released,
)
from etcray.client.workers.blocking import Worker
from etcray.serve import tasks

UNKNOWN_PAUSE_SECONDS: Final = 5.0
"""A task without a handler in this replica is offered to the replicas again after this long."""


def _unprocessable(message: Message[Any], reason: str, wait: float = 0) -> Interrupted:
    """The item counts its returns, so time in a backlog is not part of its `wait`."""
    returns = message.hold.delivery.item.interruptions
    if (left := wait - returns * UNKNOWN_PAUSE_SECONDS) <= 0:
        logger.error("task %s cannot be processed: %s", message.id, reason)
    elif not returns:
        logger.warning("task %s waits for another replica: %s", message.id, reason)
    failure = Failed(tasks.UNPROCESSABLE + reason, is_final=True)
    return Interrupted(failure, wait / UNKNOWN_PAUSE_SECONDS, min(left, UNKNOWN_PAUSE_SECONDS))


class Consumer(Worker):
    """Has its own thread and event loop, so it can stop while the replica's loop waits for that. Coroutine
    handlers run on the replica's loop, to which their locks, sessions and batches belong."""

    def __init__(
        self,
        queue: Queue[Any],
        handlers: Mapping[str, Callable[..., Any]],
        unknown_task_wait: float,
        **options: Any,
    ) -> None:
        if not unknown_task_wait >= 0:
            raise ValueError(f"unknown_task_wait must be at least 0 seconds, not {unknown_task_wait!r}")
        super().__init__(queue, self._call, **options)
        self._handlers, self._unknown_task_wait = handlers, unknown_task_wait
        self._idle_state = "not started"
        """The state while the worker has not been started."""

    def prepare(self, on_death: Callable[[], None]) -> None:
        """Call this on the replica's loop, if it has one. `start` may then come from any thread."""
        if self.state in ("prepared", "running"):
            raise RuntimeError("this consumer is running already")
        self._replica_loop, self._on_death = running_loop(), on_death
        self._loop_is_blocked: Future[None] = Future()
        self._blocked: asyncio.Future[None] | None = None
        """The same, for the worker's loop."""
        self._ended, self._idle_state = None, "prepared"

    def start(self) -> None:
        """Does nothing if the consumer was started or stopped since `prepare`."""
        if self.state == "prepared":
            self._start().add_done_callback(lambda ended: ended.exception() and self._on_death())

    def stop_within(self, grace: float) -> None:
        """Coroutine handlers cannot go on while this blocks their loop: their tasks are released at once."""
        if self.state == "prepared":
            self._idle_state = "stopped"
        elif self.state == "running":
            self._worker._grace = grace
            self._ask_to_stop()
            if self._replica_loop is not None and self._replica_loop is running_loop():
                self._loop_is_blocked.set_result(None)
            self.stop()

    @property
    def state(self) -> str:
        if self._ended is None:
            return self._idle_state
        if not self._ended.done():
            return "running"
        error = self._ended.exception()
        return "stopped" if error is None else f"dead: {text_of(error)}"

    def _call(self, message: Message[Any]) -> Any:
        """Runs in a slot's thread. The worker awaits a coroutine that this returns."""
        try:
            name, args, kwargs = tasks.parts_of(message.value)
        except Exception as error:
            return _unprocessable(message, text_of(error))
        if (handler := self._handlers.get(name)) is None:
            return _unprocessable(message, f"no handler is named {name!r}", self._unknown_task_wait)
        result = handler(*args, **kwargs)
        if asyncio.iscoroutine(result) and self._replica_loop is not None:
            return self._on_loop(result, self._replica_loop)
        return result

    async def _on_loop(self, call: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> Any:
        """Even if this is cancelled, it lasts until the handler has ended, which thus keeps its slot."""
        self._blocked = self._blocked or asyncio.wrap_future(self._loop_is_blocked)
        begun: Future[asyncio.Task[Any]] = Future()
        ended: Future[asyncio.Task[Any]] = Future()

        def begin() -> None:
            begun.set_result(task := loop.create_task(_without_exit(call)))
            task.add_done_callback(ended.set_result)

        loop.call_soon_threadsafe(begin)
        ends: list[asyncio.Future[Any]] = [asyncio.wrap_future(ended), self._blocked]
        with suppress(asyncio.CancelledError):
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if not ended.done():
            call_in(loop, lambda: begun.result().cancel())
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if not ended.done() or (self._blocked.done() and ended.result().cancelled()):
            return Released()
        return ended.result().result()


async def _without_exit(call: Coroutine[Any, Any, Any]) -> Any:
    """SystemExit in a task would end the replica's loop."""
    try:
        return await call
    except SystemExit as error:
        raise RuntimeError(text_of(error)) from error
