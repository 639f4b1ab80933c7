"""Many clients add to one counter, while leaders and gateways are killed with SIGKILL."""

from __future__ import annotations

import asyncio
from itertools import cycle, islice
from typing import Final

from etcray import AsyncClient, Cluster
from etcray_bench import failures
from etcray_bench.programs import require
from etcray_bench.programs.kills import POLL_SECONDS, STALL_SECONDS_MAX, process_of

TIMEOUT_SECONDS: Final = 30.0


async def run(cluster: Cluster, adders: int, kills: int) -> str:
    """The cluster must run in this process's own Ray. Raises ViolationError."""
    endpoints, is_done = cluster.endpoints, False
    results: list[int] = []

    async def add() -> None:
        async with AsyncClient(endpoints, TIMEOUT_SECONDS) as kv:
            while not is_done:
                results.append(await kv.counter("adders").add())

    async def next_victim(target: str) -> int:
        enough = len(results) + 2 * adders
        async with asyncio.timeout(STALL_SECONDS_MAX):
            while len(results) < enough or not (found := process_of(cluster, target)):
                await asyncio.sleep(POLL_SECONDS)
        return found

    async with AsyncClient(endpoints, TIMEOUT_SECONDS) as kv:
        await kv.counter("adders").delete()
        async with asyncio.TaskGroup() as group:
            for _ in range(adders):
                group.create_task(add())
            for target in islice(cycle(("leader", "gateway")), kills):
                failures.kill(await next_victim(target))
            await next_victim("leader")  # waits until the cluster has healed
            is_done = True
        total = await kv.counter("adders").get()
    require(total == len(results), f"{len(results)} additions gave {total}")
    require(sorted(results) == list(range(1, total + 1)), "two additions returned the same value")
    return (
        f"{adders} adders, {kills} kills: {total:,} additions, each counted once and with a value of its own"
    )
