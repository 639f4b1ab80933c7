"""How many CPUs this process may use. `os.cpu_count` counts those of the machine, also in a container."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from pathlib import Path

from etcray.support.cgroups import cgroups


def usable_cpus(root: Path = Path("/")) -> int:
    """The CPUs of the affinity mask, which reflects a cpuset, or the lowest quota of the process's cgroup and
    its ancestors, rounded up, if that is less."""
    allowed = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return math.ceil(min([allowed, *map(_quota, cgroups(root, "cpu"))]))


def _quota(cgroup: Path) -> float:
    """Return the quota in CPUs; infinite if there is none, which v2 writes as `max` and v1 as -1."""
    for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
        with suppress(OSError, ValueError):
            quota, period = (int(word) for name in names for word in (cgroup / name).read_text().split())
            if quota > 0:
                return quota / period
    return math.inf
