"""How busy the machines were during a measurement, and with what. Reports warn from these figures.

Ray nodes that run on one kernel, such as containers, are one machine: they share its cores.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from etcray.support.processes import boot_id, stat_fields

PREFIX: Final = "machine."
_CORES: Final = os.sched_getaffinity(0)
"""Read before an experiment pins this process."""
_TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """One machine's counters at one moment, over the cores that the experiment may use."""

    machine: str
    at: float
    cores: int
    busy_seconds: float
    interrupt_seconds: float
    """The part of `busy_seconds` that belongs to no process."""
    own_seconds: float
    """CPU time of the experiment's processes."""
    workers: int
    """Members, gateways, histories and generators."""


def read_machine(own: Iterable[int], workers: int) -> Reading:
    """`own` are the ids of the experiment's processes."""
    cores = {f"cpu{number}" for number in _CORES}
    rows = [line.split() for line in Path("/proc/stat").read_text().splitlines() if line.startswith("cpu")]
    # Some containers number the cores in /proc/stat from 0, whichever they are: the first row is the total.
    ours = [row for row in rows if row[0] in cores]
    columns = zip(
        *(map(int, row[1:9]) for row in (ours if len(ours) == len(cores) else rows[:1])), strict=True
    )
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(sum, columns)
    return Reading(
        machine=boot_id() or os.uname().nodename,
        at=time.monotonic(),
        cores=len(cores),
        busy_seconds=(user + nice + system + irq + softirq + steal) / _TICKS_PER_SECOND,
        interrupt_seconds=(irq + softirq) / _TICKS_PER_SECOND,
        # With the children that have ended and were waited for.
        own_seconds=sum(sum(map(int, stat_fields(one)[11:15])) for one in set(own)) / _TICKS_PER_SECOND,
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
        own = sum(max(0.0, new.own_seconds - old.own_seconds) for old, new in pairs)
        figures = {
            "other_cores": (busy - (last.interrupt_seconds - first.interrupt_seconds) - own) / seconds,
            "busy_share": min(1.0, busy / seconds / first.cores),
            "shared_cores": float(sum(old.workers for old, _ in pairs) > first.cores),
        }
        worst |= {PREFIX + name: max(value, worst.get(PREFIX + name, 0.0)) for name, value in figures.items()}
    return worst
