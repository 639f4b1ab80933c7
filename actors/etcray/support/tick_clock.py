# etcray: compiled
"""A clock for patience: time that nobody could have used does not count.

A machine may stand still, and all that runs on it: a virtual machine that is moved or saved, a container
that has used up its share, a laptop that sleeps. When it goes on, the system's clock has jumped. Whoever
waits then finds that his time-out has passed, although the other side had no chance to answer in time, nor
he to hear it. So whoever is patient with others goes by this clock, on which a jump is a single tick. etcd's
members count the ticks of a timer, to the same end.

The clock has to be read more often than once a tick by whoever keeps time, as long as somebody is waited
for. A longer gap then means that the process did not run, or had no time for this, which is the same to who
waits. Under a process that is starved the clock runs slow, but it never stands: each look at it is worth up
to a tick, so whoever is gone is given up after so many looks.

Nothing that has to be true may depend on it, as on any other clock: a process may stand still alone. What a
client believes about its own lease goes by real time.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

T = TypeVar("T")

TICK_SECONDS: Final = 0.1
"""For patience of a second or more."""


class TickClock:
    """Seconds, monotonic. Call it for a reading, from any thread."""

    def __init__(self, monotonic: Callable[[], float], tick_seconds: float = TICK_SECONDS) -> None:
        """`monotonic` is the system's clock."""
        self.tick_seconds: Final = tick_seconds
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._read_at = monotonic()
        self._lost = 0.0
        """What the system's clock has jumped over so far."""

    def __call__(self) -> float:
        with self._lock:
            now = self._monotonic()
            gap, self._read_at = now - self._read_at, now
            if gap > self.tick_seconds:
                self._lost += gap - self.tick_seconds
            return now - self._lost

    def wait(self, attempt: Callable[[float], bool], seconds: float) -> bool:
        """Have `attempt` wait for something, for as long as it is told, until it says that it has it. False
        if so many seconds of this clock were not enough."""
        deadline = self() + seconds
        left = seconds
        while not attempt(min(left, self.tick_seconds / 2)):
            left = deadline - self()
            if left <= 0:
                return False
        return True

    async def within(self, seconds: float, call: Awaitable[T]) -> T:
        """What the call returns. Raises TimeoutError, and cancels it, if so many seconds of this clock were
        not enough."""
        task = asyncio.ensure_future(call)
        deadline = self() + seconds
        try:
            while not task.done():
                left = deadline - self()
                if left <= 0:
                    raise TimeoutError
                await asyncio.wait((task,), timeout=min(left, self.tick_seconds / 2))
            return task.result()
        finally:
            task.cancel()


def wall_ms() -> int:
    """The time of day, in milliseconds since 1970: for records, never for patience."""
    return time.time_ns() // 1_000_000
