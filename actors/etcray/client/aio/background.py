"""Work that must not end with the task that asked for it. `sync.background` is the same for threads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

T = TypeVar("T")

_tasks: Final[set[asyncio.Task[Any]]] = set()
"""An event loop keeps only weak references to its tasks."""


def scope() -> Hashable:
    """Callers in the same scope can wait for each other."""
    return asyncio.get_running_loop()


async def let_others_run() -> None:
    """The tasks that are ready run first. No time is waited for."""
    await asyncio.sleep(0)


def spawn(work: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
    task = asyncio.create_task(work())
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


async def run_to_end(
    work: Callable[[], Coroutine[Any, Any, T]],
    can_stop: Callable[[], bool],
    undo: Callable[[T], Coroutine[Any, Any, None]],
) -> T:
    """If the caller is cancelled, `work` goes on unless it `can_stop`, and its result is passed to `undo`."""
    task = spawn(work)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        if task.done() or not can_stop():
            spawn(partial(_undo_later, task, undo))
        else:
            task.cancel()
        raise
    try:
        return task.result()
    finally:
        del task  # its exception refers to this frame


async def _undo_later(task: asyncio.Task[T], undo: Callable[[T], Coroutine[Any, Any, None]]) -> None:
    with suppress(Exception):  # nobody is left to tell
        await undo(await task)


class AsyncSignal:
    """Wakes one waiter, once."""

    __slots__ = ("_is_set", "_woken")

    def __init__(self) -> None:
        self._is_set = False
        self._woken: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._is_set = True
        self._wake()

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def wait(self, timeout: float | None = None) -> None:
        if self._is_set:
            return
        loop = asyncio.get_running_loop()
        self._woken = loop.create_future()
        timer = None if timeout is None else loop.call_later(timeout, self._wake)
        try:
            await self._woken
        finally:
            self._woken = None
            if timer is not None:
                timer.cancel()


class AsyncRunner:
    """Runs one `work` at a time. That must return only when it has found nothing to do."""

    def __init__(self) -> None:
        self._task: asyncio.Task[None] | None = None
        self._next: Callable[[], Coroutine[Any, Any, None]] | None = None
        """The work that has come while the task was being cancelled."""

    def start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """`asyncio.run` cancels the task with all others, which may still call this while they end."""
        if self._task is None or self._task.done():
            self._task, self._next = spawn(work), None
        elif self._task.cancelling() and self._next is None:
            self._next = work
            self._task.add_done_callback(self._start_next)

    def _start_next(self, ended: asyncio.Task[None]) -> None:
        if ended is self._task and self._next is not None:
            self.start(self._next)

    def cancel(self) -> bool:
        """Returns whether that is possible."""
        task, self._task, self._next = self._task, None, None
        if task is not None:
            task.cancel()
        return True
