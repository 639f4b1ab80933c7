"""A timeout clock that skips process pauses.

A whole machine can pause: a VM is migrated or snapshotted, a container is throttled, a laptop sleeps. On
resume the system clock has jumped, and timeouts expire although the peer had no chance to reply, nor the
caller to receive the reply. Timeouts on peers therefore use this clock, which counts a jump as one tick.
etcd's members count timer ticks for the same reason.

While a timeout is pending, the clock must be read more than once per tick. A longer gap then means that the
process was paused or too busy, which is the same for a timeout. In a starved process the clock runs slow but
never stops: each read advances it by up to a tick, so a dead peer times out after a bounded number of reads.

Safety must not depend on this or any other clock, because one process can pause while the others run. A
client tracks the expiry of its own lease in real time.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

T = TypeVar("T")

TICK_SECONDS: Final = 0.1
"""The default tick, suitable for timeouts of a second or more."""


class TickClock:
    """A monotonic clock in seconds. Call it to read it. Thread-safe."""

    def __init__(self, monotonic: Callable[[], float], tick_seconds: float = TICK_SECONDS) -> None:
        """`monotonic` is the system's clock."""
        self.tick_seconds = tick_seconds
        """The owner may change it, right after a reading."""
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._read_at = monotonic()
        self._lost = 0.0
        """The total time skipped so far."""

    def __call__(self) -> float:
        with self._lock:
            now = self._monotonic()
            gap, self._read_at = now - self._read_at, now
            if gap > self.tick_seconds:
                self._lost += gap - self.tick_seconds
            return now - self._lost

    def wait(self, attempt: Callable[[float], bool], seconds: float) -> bool:
        """Call `attempt(timeout)` until it returns True. Returns False after `seconds` on this clock."""
        deadline = self() + seconds
        left = seconds
        while not attempt(min(left, self.tick_seconds / 2)):
            left = deadline - self()
            if left <= 0:
                return False
        return True

    async def within(self, seconds: float, call: Awaitable[T]) -> T:
        """Await `call`. After `seconds` on this clock, cancel it and raise TimeoutError."""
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
    """Unix time in milliseconds. Use it for timestamps, never for timeouts."""
    return time.time_ns() // 1_000_000
