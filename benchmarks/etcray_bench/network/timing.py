"""Computes when a message arrives. It reads no clock: the prediction uses the same rules in simulated
time."""

from __future__ import annotations

import random
from typing import Final

from etcray_bench.network.description import Path

RETRANSMIT_SECONDS_MIN: Final = 0.2
"""Linux retransmits after a round trip and this much, and doubles that with each further loss."""
RETRANSMISSIONS_MAX: Final = 6


class Direction:
    """One direction of one connection. Messages arrive in the order in which they were sent."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._busy_until = 0.0
        """When earlier messages will have been transmitted, at the path's bandwidth."""
        self._last_arrival = 0.0

    def arrival(self, path: Path, now: float, size: int) -> float:
        self._busy_until = max(now, self._busy_until) + size / path.bytes_per_second
        delay = max(0.0, path.delay + self._rng.uniform(-path.jitter, path.jitter))
        for attempt in range(RETRANSMISSIONS_MAX):
            if self._rng.random() >= path.loss:
                break
            delay += (2 * path.delay + RETRANSMIT_SECONDS_MIN) * 2**attempt
        self._last_arrival = max(self._last_arrival, self._busy_until + delay)
        return self._last_arrival
