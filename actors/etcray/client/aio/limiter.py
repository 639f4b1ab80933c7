"""The rate limiter for asyncio."""

from __future__ import annotations

from functools import partial
from typing import SupportsIndex

from etcray.client.aio import batching
from etcray.client.aio.caller import AsyncCaller
from etcray.client.aio.object_base import AsyncHandle
from etcray.client.core import steps
from etcray.client.objects import rate_limits
from etcray.client.objects.batches import Part
from etcray.client.objects.rate_limits import Admission, Limit
from etcray.support.durations import Seconds, to_seconds


class AsyncLimiter(AsyncHandle):
    """Admits at most `rate` units in any `per` seconds, for all processes together. Each `key`, such as a
    tenant, has that limit for itself. A call uses `cost` units."""

    def __init__(self, client: AsyncCaller, name: str, rate: int, per: Seconds) -> None:
        super().__init__(client, name, rate, per)
        self.name = name
        self._limit = Limit(steps.object_prefix("limiters", name), rate, to_seconds(per))

    async def acquire(
        self, key: str = "", *, cost: SupportsIndex = 1, timeout: Seconds | None = None
    ) -> None:
        """Wait for the call's turn. Raises RateLimitedError as soon as it is known that the turn is more
        than `timeout` seconds away."""
        await self._run(rate_limits.acquire(self._context, self._limit, key, cost, to_seconds(timeout)))

    async def try_acquire(self, key: str = "", *, cost: SupportsIndex = 1) -> Admission:
        """Ask without waiting. A refused call uses no units, and learns when to retry."""
        context, limit = self._context, self._limit
        part, name = Part(limit.units_of(cost)), (limit.key_of(key), limit.rate, limit.period_ms)
        together = partial(rate_limits.admit_parts, context, limit, key)
        alone = partial(rate_limits.try_acquire, context, limit, key, part.work)
        return await batching.share(self._client, name, together, part, alone)

    async def reset(self, key: str = "") -> None:
        """Forget the calls of one key. Other processes may go on refusing it for a second."""
        await self._run(rate_limits.reset(self._context, self._limit, key))

    async def delete(self) -> None:
        """Forget the calls of all keys."""
        await self._run(rate_limits.reset(self._context, self._limit, None))
