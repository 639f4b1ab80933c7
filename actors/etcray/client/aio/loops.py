"""State that belongs to one event loop, for a client that several loops use, in turn or at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

T = TypeVar("T")
Tasks = list[asyncio.Task[Any]]


class PerLoop(Generic[T]):
    """One value for each loop, made on first use. `end(value)` runs in that loop, when it shuts down as
    `asyncio.run` does, and after `close`; so it may run twice. It returns the tasks that it has cancelled.
    It is no coroutine, because a task that starts during the shutdown may never finish."""

    def __init__(self, make: Callable[[], T], end: Callable[[T], Tasks]) -> None:
        self._make, self._end = make, end
        self._entries: dict[asyncio.AbstractEventLoop, tuple[T, AsyncGenerator[None, None]]] = {}
        self._closed: list[tuple[asyncio.AbstractEventLoop, AsyncGenerator[None, None]]] = []
        """Keeps the generators of other loops after `close`: the finalizer of one would start a task."""

    def current(self) -> T:
        loop = asyncio.get_running_loop()
        if (entry := self._entries.get(loop)) is not None:
            return entry[0]
        for other in list(self._entries):
            if other.is_closed():
                self._entries.pop(other, None)
        value = self._make()
        ending = _ending(value, self._end)
        with suppress(StopIteration):
            ending.asend(None).send(None)
        self._entries[loop] = value, ending
        return value

    def items(self) -> list[tuple[asyncio.AbstractEventLoop, T]]:
        return [(loop, value) for loop, (value, _) in self._entries.copy().items()]

    def close(self) -> Awaitable[None]:
        """From this call on, `current` makes new values. The result waits only for the running loop's."""
        entries, self._entries = self._entries, {}
        own = entries.pop(asyncio.get_running_loop(), None)
        kept = [*self._closed, *((loop, ending) for loop, (_, ending) in entries.items())]
        self._closed = [(loop, ending) for loop, ending in kept if not loop.is_closed()]
        for loop, (value, _) in entries.items():
            call_in(loop, partial(self._end, value))
        return asyncio.sleep(0) if own is None else own[1].aclose()


async def _ending(value: T, end: Callable[[T], Tasks]) -> AsyncGenerator[None, None]:
    """A loop has no callback for its shutdown, but it closes the generators that were started in it."""
    try:
        yield
    finally:
        if tasks := end(value):
            await asyncio.wait(tasks)
        await asyncio.sleep(0)  # lets the loop close the sockets


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def call_in(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Call it now if this is the loop's thread, or else soon in that thread; never if the loop is closed."""
    if loop is running_loop():
        function()
    else:
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(function)
