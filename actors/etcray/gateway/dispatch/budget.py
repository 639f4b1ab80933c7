"""A semaphore for amounts, with an order of precedence."""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count


class Budget:
    """For one event loop. An amount above the capacity is granted when nothing else is taken."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.taken = 0
        self._waiting: list[tuple[float, int, int, asyncio.Future[None]]] = []
        """A heap of rank, order of arrival, amount and the waiter's future."""
        self._arrivals = count()

    @asynccontextmanager
    async def take(self, amount: int, rank: float = 0) -> AsyncIterator[None]:
        """Wait for the amount. The lowest rank goes first, and equal ranks in order of arrival."""
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        entry = (rank, next(self._arrivals), amount, granted)
        heapq.heappush(self._waiting, entry)
        try:
            self._grant()
            await granted
            yield
        finally:
            if granted.done() and not granted.cancelled():
                self.taken -= amount
            elif entry in self._waiting:
                self._waiting.remove(entry)
                heapq.heapify(self._waiting)
            self._grant()

    def _grant(self) -> None:
        while self._waiting:
            _, _, amount, granted = self._waiting[0]
            if not granted.cancelled():
                if self.taken and self.taken + amount > self.capacity:
                    return
                self.taken += amount
                granted.set_result(None)
            heapq.heappop(self._waiting)
