"""How many CPUs this process may use. `os.cpu_count` counts those of the machine, also in a container."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def usable_cpus(root: Path = Path("/")) -> int:
    """The CPUs of the affinity mask, which reflects a cpuset, or the lowest quota of the process's cgroup and
    its ancestors, rounded up, if that is less."""
    allowed = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return math.ceil(min([allowed, *map(_quota, _cgroups(root))]))


def _cgroups(root: Path) -> Iterator[Path]:
    """The visible directories of the cgroups, v1 or v2, whose CPU quota applies to this process."""
    try:
        groups = (root / "proc/self/cgroup").read_text(errors="surrogateescape").splitlines()
        mounts = (root / "proc/self/mountinfo").read_text(errors="surrogateescape").splitlines()
    except OSError:
        return
    paths = {}
    for line in groups:
        _, controllers, path = line.split(":", 2)
        if not controllers or "cpu" in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = Path(path)
    for line in mounts:
        fields = line.split(" ")
        (top, mount_point), (kind, _, options) = fields[3:5], fields[-3:]
        has_cpu = kind == "cgroup2" or "cpu" in options.split(",")
        if kind in paths and has_cpu and paths[kind].is_relative_to(top):
            below = paths[kind].relative_to(top)
            for directory in (below, *below.parents):
                yield root / mount_point.lstrip("/") / directory


def _quota(cgroup: Path) -> float:
    """Return the quota in CPUs; infinite if there is none, which v2 writes as `max` and v1 as -1."""
    for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
        with suppress(OSError, ValueError):
            quota, period = (int(word) for name in names for word in (cgroup / name).read_text().split())
            if quota > 0:
                return quota / period
    return math.inf
