# etcray: pure
"""Limits the rate of the supervisor's routine calls to gateways, so that it does not grow with their number.

Three kinds of call have a `Pace` each: creating a gateway, polling its status, and sending it the other
gateways' URLs. Calls that a failover waits for are never delayed: a member's death and new address, and the
active copy of the history.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, TypeVar

GATEWAY_CALLS_PER_SECOND: Final = 32
"""The rate limit for each kind of call. Up to 16 gateways are polled twice a second, and 1,000 every 31
seconds."""

T = TypeVar("T")


class Pace:
    """A token bucket that holds the calls of one second."""

    def __init__(self, per_second: int = GATEWAY_CALLS_PER_SECOND) -> None:
        self._rate = per_second
        self._tokens = 0.0
        self._filled_at = -inf

    def take(self, due: Iterable[T], now: float, since: Callable[[T], float]) -> list[T]:
        """The items that may be served now. Those that have waited longest go first, so none starves."""
        self._tokens = min(self._rate, self._tokens + (now - self._filled_at) * self._rate)
        self._filled_at = now
        taken = heapq.nsmallest(int(self._tokens), due, key=since)
        self._tokens -= len(taken)
        return taken
