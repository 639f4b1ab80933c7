"""Plain puts and gets of asyncio callers, in turns with another version of etcray.

Each version has a process that runs this file, with its own cluster of three members. So the file uses only
what every release offers. The process reads the name of an operation, measures it, and prints the result.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from etcray import Cluster
from etcray.client import AsyncClient

OPERATIONS: Final = ("put", "get")
VALUE: Final = b"x" * 256
WARMUP_SECONDS: Final = 0.3
RESULT: Final = "result "
"""Begins the line of a result, since Ray may print too."""


class Measured(NamedTuple):
    rate: float
    cpu_us: float
    """The CPU time of the callers' process, for each call."""


def compare(callers: int, seconds: float, turns: int, before: Path | None = None) -> Iterator[str]:
    """`before` is a checkout of another version."""
    paths = {"etcray": [path or os.getcwd() for path in sys.path]}
    if before is not None:
        paths["before"] = [str(before.absolute() / root) for root in ("actors", "storage")]
    with ExitStack() as stack:
        processes = {}
        for name, path in paths.items():
            command = [sys.executable, "-P", __file__, str(callers), str(seconds)]
            environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path)}
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environment, text=True)
            processes[name] = stack.enter_context(process)
            _ask(process, OPERATIONS[0])  # its cluster has started, and has the keys
        for operation in OPERATIONS:
            results: dict[str, list[Measured]] = {name: [] for name in processes}
            for turn in range(turns):
                for name in reversed(processes) if turn % 2 else processes:
                    results[name].append(_ask(processes[name], operation))
            yield from _summary(operation, results)


def _ask(process: subprocess.Popen[str], operation: str) -> Measured:
    assert process.stdin is not None
    assert process.stdout is not None
    print(operation, file=process.stdin, flush=True)
    for line in process.stdout:
        if line.startswith(RESULT):
            return Measured(*json.loads(line.removeprefix(RESULT)))
    raise RuntimeError("the process of the callers has ended without a result")


def _summary(operation: str, results: dict[str, list[Measured]]) -> Iterator[str]:
    for name, turns in results.items():
        rate, cpu_us = median(one.rate for one in turns), median(one.cpu_us for one in turns)
        yield f"{operation}, {name}: {rate:,.0f}/s, with {cpu_us:.0f} µs of the callers' CPU for each"
    if "before" in results:
        ratios = [new.rate / old.rate for new, old in zip(results["etcray"], results["before"], strict=True)]
        yield f"{operation}, ratio: {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


async def _call_for(client: AsyncClient, operation: str, callers: int, seconds: float) -> Measured:
    async def call(key: str) -> int:
        count = 0
        while not count or time.perf_counter() < began + seconds:
            if operation == "put":
                await client.put(key, VALUE)
            elif (found := await client.get(key)) is None or found.value != VALUE:
                raise ValueError(f"{key} has the wrong value: {found}")
            count += 1
        return count

    began, cpu_before = time.perf_counter(), time.process_time()
    total = sum(await asyncio.gather(*(call(f"calls/{number}") for number in range(callers))))
    return Measured(total / (time.perf_counter() - began), 1e6 * (time.process_time() - cpu_before) / total)


async def _measure(endpoints: list[str], operation: str, callers: int, seconds: float) -> Measured:
    async with AsyncClient(endpoints, timeout=30) as client:
        await _call_for(client, operation, callers, WARMUP_SECONDS)
        measured = await _call_for(client, operation, callers, seconds)
        await client.sql("SELECT 1")  # the history must not catch up during the other version's turn
    return measured


def _serve(callers: int, seconds: float) -> None:
    # In the working directory: /tmp is often in memory, where syncing costs nothing.
    with (
        tempfile.TemporaryDirectory(prefix=".etcray-programs-", dir=".") as directory,
        Cluster.launch(
            3, 1, name=f"calls-{os.getpid()}", data_dir=directory, listen="127.0.0.1:0"
        ) as cluster,
    ):
        for line in sys.stdin:
            measured = asyncio.run(_measure(list(cluster.endpoints), line.strip(), callers, seconds))
            print(RESULT + json.dumps(measured), flush=True)


if __name__ == "__main__":
    _serve(int(sys.argv[1]), float(sys.argv[2]))
