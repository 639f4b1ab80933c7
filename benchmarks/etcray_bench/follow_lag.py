"""How far `--follow` is behind etcd: `python -m etcray_bench.follow_lag [WRITES_PER_SECOND [SECONDS]]`.

It starts the first etcd on PATH with one member, and a copy with three. The lag of a write is the time from
etcd's response until a watcher of the copy has its event.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from etcray import Cluster
from etcray.client import AsyncClient
from etcray_bench.etcd import EtcdCluster

WRITERS: Final = 64
KEYS: Final = 10_000
VALUE: Final = b"x" * 256
CATCH_UP_SECONDS_MAX: Final = 120


async def measure(source_endpoint: str, copy_endpoint: str, rate: int, seconds: int) -> None:
    written: dict[int, float] = {}
    seen: dict[int, float] = {}
    async with (
        AsyncClient(source_endpoint, 60) as source,
        AsyncClient(copy_endpoint, 60) as copy,
        copy.watch("", prefix=True) as watch,
    ):
        await source.put("first", VALUE)
        await anext(watch)
        begun = time.monotonic()

        async def write(first: int) -> None:
            for number in range(first, rate * seconds, WRITERS):
                await asyncio.sleep(begun + number / rate - time.monotonic())
                result = await source.put(f"/k/{number % KEYS}", VALUE)
                written[result.revision] = time.monotonic()

        async def read() -> None:
            while len(seen) < rate * seconds:
                event = await anext(watch)
                seen[event.revision] = time.monotonic()

        async with asyncio.timeout(seconds + CATCH_UP_SECONDS_MAX):
            await asyncio.gather(read(), *map(write, range(WRITERS)))
    lags = sorted(seen[revision] - at for revision, at in written.items())
    print(f"{len(written) / (max(written.values()) - begun):.0f} writes a second")
    median, p99 = lags[len(lags) // 2], lags[len(lags) * 99 // 100]
    print(f"lag: median {median:.2f} s, p99 {p99:.2f} s, max {lags[-1]:.2f} s")


def main() -> None:
    given = [int(word) for word in sys.argv[1:3]]
    rate, seconds = [*given, *(1_000, 30)[len(given) :]]
    with (
        tempfile.TemporaryDirectory() as directory,
        EtcdCluster(Path(directory, "etcd"), members=1) as etcd,
        Cluster.launch(
            name="follow-lag",
            nodes=3,
            data_dir=f"{directory}/copy",
            listen="127.0.0.1:0",
            follow=etcd.endpoints[0],
        ) as cluster,
    ):
        asyncio.run(measure(etcd.endpoints[0], cluster.endpoints[0], rate, seconds))


if __name__ == "__main__":
    main()
