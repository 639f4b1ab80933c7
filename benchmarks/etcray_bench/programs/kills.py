"""Items go through `Cluster.map` or a queue while processes are killed with SIGKILL, and are counted."""

from __future__ import annotations

import os
import subprocess
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from typing import Final

import psutil

from etcray import Client, Cluster
from etcray.client import UnavailableError
from etcray.support.processes import descendants
from etcray_bench import failures
from etcray_bench.programs import require, victims

KINDS: Final = ("map", "queue")
TARGETS: Final = ("worker", "leader", "driver", "gateway")
STALL_SECONDS_MAX: Final = 180.0
POLL_SECONDS: Final = 0.1
PAGE_KEYS: Final = 10_000


@dataclass(frozen=True)
class Report:
    kind: str
    items: int
    kills: Counter[str]
    seconds: float

    def __str__(self) -> str:
        kills = ", ".join(f"{target} {count}" for target, count in self.kills.items())
        return (
            f"{self.kind}: {self.items:,} items in {self.seconds:.0f} s with {self.kills.total()} kills "
            f"({kills}); 0 lost, 0 committed twice"
        )


def run(cluster: Cluster, directory: Path, kind: str, items: int, kills: int) -> Report:
    """The cluster must run in this process's own Ray. Raises ViolationError."""
    gate, started, killed = directory / f"{kind}.gate", time.monotonic(), Counter[str]()
    gate.touch()
    command = victims.command(kind, cluster.name, items, gate)
    driver = subprocess.Popen(command)
    try:
        with cluster.client(timeout=1) as kv:
            done = 0
            for number, target in enumerate(islice(cycle(TARGETS), kills), 1):
                # Let the job run at full speed until halfway between this kill and the next. Each kill waits
                # until the job has made progress since the last one.
                os.truncate(gate, items * (2 * number + 1) // (2 * kills + 4))
                wanted, deadline = (
                    max(done + 1, items * number // (kills + 2)),
                    time.monotonic() + STALL_SECONDS_MAX,
                )
                while (done := _committed(kv, kind)) < wanted or not (
                    victim := driver.pid if target == "driver" else process_of(cluster, target, kind)
                ):
                    require(driver.poll() is None, f"the driver ended before kill {number}, at {done} items")
                    require(time.monotonic() < deadline, f"stalled at {done} items, before kill {number}")
                    time.sleep(POLL_SECONDS)
                require(done < items, f"the job was finished before kill {number}")
                failures.kill(victim)
                killed[target] += 1
                if target == "driver":
                    driver.wait()
                    driver = subprocess.Popen(command)
        os.truncate(gate, items)
        require(driver.wait(STALL_SECONDS_MAX) == 0, "the driver failed")
    finally:
        driver.kill()
        driver.wait()
    report = Report(kind, items, killed, time.monotonic() - started)
    with cluster.client(timeout=STALL_SECONDS_MAX) as kv:
        _check(kv, kind, items, has_history=cluster.status().history is not None)
    return report


def _committed(kv: Client, kind: str) -> int:
    try:
        return kv.get_prefix(victims.OUTPUT[kind], count_only=True).count
    except UnavailableError:
        return 0


def process_of(cluster: Cluster, target: str, kind: str = "") -> int:
    """Return the ID of the target, a descendant of this process, or 0 if there is none to kill right now."""
    ours = descendants(os.getpid())
    if target == "worker":
        for process in ours:
            with suppress(psutil.Error):
                if " ".join(psutil.Process(process).cmdline()).startswith(victims.TASK_TITLE[kind]):
                    return process
        return 0
    status = cluster.status()
    actors = (*status.members, *status.gateways)
    if not status.ready or not all(one.phase == "serving" and one.process_id in ours for one in actors):
        return 0
    if target == "gateway":
        return status.gateways[0].process_id
    return next((member.process_id for member in status.members if member.id == status.leader), 0)


def _check(kv: Client, kind: str, items: int, *, has_history: bool) -> None:
    prefix = victims.OUTPUT[kind]
    for start in range(0, items, PAGE_KEYS):
        end = min(start + PAGE_KEYS, items)
        page = kv.range(f"{prefix}{start:010}", f"{prefix}{end:010}")
        require([int(pair.value) for pair in page] == [n * n for n in range(start, end)], "results are lost")
        require(all(pair.version == 1 for pair in page), "a result was committed twice")
    require(kind != "queue" or kv.queue(victims.JOB).stats().unfinished == 0, "items are left in the queue")
    if has_history:
        query = "SELECT count(*), count(DISTINCT key) FROM history WHERE starts_with(key_text, ?)"
        audit = kv.sql(query, [prefix]).fetchall()
        require(audit == [(items, items)], f"the history has other writes and keys than {items}: {audit}")
