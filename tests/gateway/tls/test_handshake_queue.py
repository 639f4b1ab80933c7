"""Handshakes share the event loop with established connections. The time is virtual."""

from __future__ import annotations

import asyncio
from contextlib import closing
from types import SimpleNamespace

import pytest

from etcray.gateway.http import tls
from tests.benchmarks.load.stand_in import Loop

STEP_SECONDS = 0.001
SECONDS = 1.0


@pytest.mark.parametrize(("is_busy", "least", "most"), [(True, 0.08, 0.11), (False, 0.6, 0.7)])
def test_a_flood_of_handshakes_gets_most_of_an_idle_loop_and_a_tenth_of_a_busy_one(
    is_busy, least, most, monkeypatch
):
    loop, queue, used, steps = Loop(), tls.HandshakeQueue(), 0.0, 0
    monkeypatch.setattr(tls, "time", SimpleNamespace(monotonic=loop.time, thread_time=lambda: used))

    def spend(seconds):
        nonlocal used
        used += seconds
        loop.clock.now += seconds

    def shake_hands():
        nonlocal steps
        steps += 1
        spend(STEP_SECONDS)
        queue.add(stranger)

    stranger = SimpleNamespace(shake_hands=shake_hands)

    async def work():
        end = loop.time() + SECONDS
        for _ in range(100):
            queue.add(stranger)
        while loop.time() < end:
            if is_busy:
                spend(STEP_SECONDS / 10)
            await asyncio.sleep(0 if is_busy else 0.1)

    with closing(loop):
        loop.run_until_complete(work())
    assert least < steps * STEP_SECONDS / SECONDS < most
