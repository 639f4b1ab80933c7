"""Handshakes share the event loop with established connections."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from etcray.gateway.http.tls import HandshakeQueue

pytestmark = pytest.mark.slow

STEP_SECONDS = 0.001


def spend(seconds: float) -> None:
    """Of a core, however many others want it."""
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


@pytest.mark.parametrize(("is_busy", "least", "most"), [(True, 0.05, 0.4), (False, 0.7, 1.0)])
def test_a_flood_of_handshakes_gets_the_idle_time_and_at_least_a_tenth(
    is_busy: bool, least: float, most: float
) -> None:
    queue = HandshakeQueue()
    steps = 0

    class Stranger:
        def shake_hands(self) -> None:
            nonlocal steps
            steps += 1
            spend(STEP_SECONDS)
            queue.add(flood)

    flood: Any = Stranger()

    async def work() -> float:
        begun, end = time.thread_time(), time.monotonic() + 0.6
        for _ in range(100):
            queue.add(flood)
        while time.monotonic() < end:
            if is_busy:
                spend(0.0003)
            await asyncio.sleep(0 if is_busy else 0.1)
        return time.thread_time() - begun

    used = asyncio.run(work())
    assert least < steps * STEP_SECONDS / used < most
