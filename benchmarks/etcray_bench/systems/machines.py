"""How busy the machines were during a measurement, and with what. Reports warn from these figures.

Ray nodes that run on one kernel, such as containers, are one machine: they share its cores.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import psutil

from etcray.support.processes import boot_id
from etcray_bench.processes import cpu_seconds

PREFIX: Final = "machine."
_CORES: Final = os.sched_getaffinity(0)
"""Read before an experiment pins this process."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """One machine's counters at one moment, over the cores that the experiment may use."""

    machine: str
    at: float
    cores: int
    busy_seconds: float
    interrupt_seconds: float
    """The part of `busy_seconds` that belongs to no process."""
    own_seconds: dict[str, float]
    """The CPU time of each of the experiment's processes, by its id. A sum would fall when one is killed."""
    workers: int
    """Members, gateways, histories and generators."""


def read_machine(own: Iterable[int], workers: int) -> Reading:
    """Read this machine's counters. `own` are the ids of the experiment's processes."""
    per_core = psutil.cpu_times(percpu=True)
    # Some containers number their cores from 0, whichever they are. The total is used then.
    ours = [per_core[core] for core in _CORES] if max(_CORES) < len(per_core) else [psutil.cpu_times()]
    interrupts = sum(times.irq + times.softirq for times in ours)
    return Reading(
        machine=boot_id() or os.uname().nodename,
        at=time.monotonic(),
        cores=len(_CORES),
        busy_seconds=interrupts + sum(times.user + times.nice + times.system + times.steal for times in ours),
        interrupt_seconds=interrupts,
        own_seconds={str(one): cpu_seconds(one, with_children=True) for one in own},
        workers=workers,
    )


def conditions(before: Sequence[Reading], after: Sequence[Reading]) -> dict[str, float]:
    """Figures for the time between two lists of readings from the same places; each is that of the worst
    machine. Empty without readings."""
    machines: dict[str, list[tuple[Reading, Reading]]] = {}
    for pair in zip(before, after, strict=True):
        machines.setdefault(pair[0].machine, []).append(pair)
    worst: dict[str, float] = {}
    for pairs in machines.values():
        first, last = max(pairs, key=lambda pair: pair[0].cores)
        seconds, busy = last.at - first.at, last.busy_seconds - first.busy_seconds
        own = sum(
            max(0.0, used - old.own_seconds.get(process, 0.0))
            for old, new in pairs
            for process, used in new.own_seconds.items()
        )
        figures = {
            "other_cores": (busy - (last.interrupt_seconds - first.interrupt_seconds) - own) / seconds,
            "busy_share": min(1.0, busy / seconds / first.cores),
            "shared_cores": float(sum(old.workers for old, _ in pairs) > first.cores),
        }
        worst |= {PREFIX + name: max(value, worst.get(PREFIX + name, 0.0)) for name, value in figures.items()}
    return worst
