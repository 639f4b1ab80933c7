# Made from aio/limiter.py by .build/blocking_client.py: edit that, and run this.
"""The rate limiter for threads."""

from __future__ import annotations

from functools import partial
from typing import SupportsIndex

from etcray.client.core import steps
from etcray.client.generated import batching
from etcray.client.generated.caller import Caller
from etcray.client.generated.object_base import Handle
from etcray.client.objects import rate_limits
from etcray.client.objects.batches import Part
from etcray.client.objects.rate_limits import Admission, Limit
from etcray.support.durations import Seconds, to_seconds


class Limiter(Handle):
    """Admits at most `rate` units in any `per` seconds, for all processes together. Each `key`, such as a
    tenant, has that limit for itself. A call uses `cost` units."""

    def __init__(self, client: Caller, name: str, rate: int, per: Seconds) -> None:
        super().__init__(client, name, rate, per)
        self.name = name
        self._limit = Limit(steps.object_prefix("limiters", name), rate, to_seconds(per))

    def acquire(self, key: str = "", *, cost: SupportsIndex = 1, timeout: Seconds | None = None) -> None:
        """Wait for the call's turn. Raises RateLimitedError as soon as it is known that the turn is more
        than `timeout` seconds away."""
        self._run(rate_limits.acquire(self._context, self._limit, key, cost, to_seconds(timeout)))

    def try_acquire(self, key: str = "", *, cost: SupportsIndex = 1) -> Admission:
        """Ask without waiting. A refused call uses no units, and learns when to retry."""
        context, limit = self._context, self._limit
        part, name = Part(limit.units_of(cost)), (limit.key_of(key), limit.rate, limit.period_ms)
        together = partial(rate_limits.admit_parts, context, limit, key)
        alone = partial(rate_limits.try_acquire, context, limit, key, part.work)
        return batching.share(self._client, name, together, part, alone)

    def reset(self, key: str = "") -> None:
        """Forget the calls of one key. Other processes may go on refusing it for a second."""
        self._run(rate_limits.reset(self._context, self._limit, key))

    def delete(self) -> None:
        """Forget the calls of all keys."""
        self._run(rate_limits.reset(self._context, self._limit, None))
