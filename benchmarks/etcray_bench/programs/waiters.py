"""Many waiters on one semaphore, with a holder that dies. A watch checks what the store granted."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Final

from etcray import AsyncClient
from etcray.client import AsyncSemaphore, AsyncWatch
from etcray_bench.programs import require, victims

CLIENTS: Final = 10
WAITER_TTL_SECONDS: Final = 30
ARRIVALS_AT_ONCE: Final = 100
"""Waiters arrive in groups of this size. On a busy machine, all of them at once could delay the first
holder's renewals beyond its short TTL."""
HOLD_SECONDS: Final = 0.002
RUN_SECONDS_MAX: Final = 900.0
PREFIX: Final = f"/etcray/semaphores/{victims.JOB}/"


@dataclass(frozen=True)
class Report:
    waiters: int
    most_holders: int
    ttl: int
    returned_seconds: float
    grants_per_second: float

    def __str__(self) -> str:
        return (
            f"{self.waiters:,} waiters were all served in order of arrival, {self.grants_per_second:.0f} a "
            f"second; at most {self.most_holders} holders; the permit of a dead holder with a TTL of "
            f"{self.ttl} s was back after {self.returned_seconds:.2f} s"
        )


async def _audit(watch: AsyncWatch, waiters: int) -> int:
    """The most holders at any revision."""
    holders: set[bytes] = set()
    arrivals: list[int] = []
    served: list[int] = []
    most = 0
    async for event in watch:
        if event.is_delete:
            holders.discard(event.key)
        elif event.kv.key_text.startswith(PREFIX + "waiters/"):
            arrivals.append(event.kv.lease)
        elif event.kv.key_text.startswith(PREFIX + "holders/"):
            holders.add(event.key)
            most = max(most, len(holders))
            if arrivals:  # the first holders did not wait
                served.append(event.kv.lease)
            if len(served) == waiters:
                break
    require(served == arrivals, "a waiter was overtaken")
    return most


async def _entered(kv: AsyncClient) -> int:
    return (await kv.get_prefix(PREFIX + "waiters/", count_only=True)).count


async def run(endpoints: Sequence[str], waiters: int, permits: int, ttl: int) -> Report:
    """Raises ViolationError, or TimeoutError if a waiter starves."""
    inside: set[int] = set()
    served = asyncio.Event()

    async def use(number: int, semaphore: AsyncSemaphore) -> None:
        async with semaphore:
            served.set()
            inside.add(number)
            require(len(inside) <= permits, f"{len(inside)} tasks hold a permit")
            await asyncio.sleep(HOLD_SECONDS)
            inside.remove(number)

    async with asyncio.timeout(RUN_SECONDS_MAX), AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(AsyncClient(endpoints, 30)) for _ in range(CLIENTS)]
        semaphores = [kv.semaphore(victims.JOB, permits, WAITER_TTL_SECONDS) for kv in clients]
        watch = await stack.enter_async_context(clients[0].watch(PREFIX, prefix=True))
        pipe = asyncio.subprocess.PIPE
        command = victims.command("hold", ",".join(endpoints), permits, ttl)
        holder = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
        stack.push_async_callback(holder.communicate, b"\n")
        assert holder.stdout is not None
        require(await holder.stdout.readline(), "the first holder did not start")
        others = [await semaphores[0].acquire() for _ in range(permits - 1)]
        async with asyncio.TaskGroup() as tasks:
            audit = tasks.create_task(_audit(watch, waiters))
            for start in range(0, waiters, ARRIVALS_AT_ONCE):
                end = min(start + ARRIVALS_AT_ONCE, waiters)
                for number in range(start, end):
                    tasks.create_task(use(number, semaphores[number % CLIENTS]))
                while not served.is_set() and await _entered(clients[0]) < end:
                    await asyncio.sleep(0.02)
                require(
                    not served.is_set(), "a waiter was served early: did the first holder lose its lease?"
                )
            killed_at = time.monotonic()
            await holder.communicate(b"\n")
            await served.wait()
            returned_at = time.monotonic()
            for permit in others:
                await permit.release()
        rate = waiters / (time.monotonic() - returned_at)
    require(audit.result() <= permits, f"the store had {audit.result()} holders")
    return Report(waiters, audit.result(), ttl, returned_at - killed_at, rate)
