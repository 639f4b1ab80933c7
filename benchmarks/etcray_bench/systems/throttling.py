"""Emulates small machines on one: a CPU quota for each process of a role, or a core that only one role uses.

Quotas are cgroups, as with `docker run --cpus`, and need root. Pinning needs no privileges.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import Final

import psutil

from etcray_bench.errors import LaboratoryError
from etcray_bench.results.records import Variables

CGROUPS: Final = Path("/sys/fs/cgroup")
PERIOD_SECONDS: Final = 0.1
"""A process that has used its quota waits for the next period. This is the kernel's default."""
QUOTA_MIN: Final = 0.01

QUOTAS: Final = {"leader_cpu": "leader", "follower_cpu": "followers", "gateway_cpu": "gateway"}
"""The role that each variable limits, in cores for each process. 0: no limit."""
_CORES: Final = (*QUOTAS, "cluster_cpu")
"""All processes of the cluster share the quota `cluster_cpu`."""
PINNED: Final = ("none", *QUOTAS.values())
VARIABLES: Final[Mapping[str, type]] = {**dict.fromkeys(_CORES, float), "pinned": str}


def check(variables: Variables) -> None:
    """Raises LaboratoryError for an invalid value."""
    for name in _CORES:
        cores = float(variables.get(name, 0.0))
        if cores and not QUOTA_MIN <= cores <= 1_024:
            raise LaboratoryError(f"{name} must be 0 (no limit) or from {QUOTA_MIN} to 1,024 cores")
    if variables.get("cluster_cpu") and any(map(variables.get, QUOTAS)):
        raise LaboratoryError("cluster_cpu cannot be combined with the quota of a role")
    if variables.get("pinned", "none") not in PINNED:
        raise LaboratoryError(f"pinned must be one of {', '.join(PINNED)}")


@contextmanager
def limited(processes: Mapping[str, Sequence[int]], variables: Variables) -> Iterator[None]:
    """Apply the CPU quotas and pinning during the block. `processes` lists local process ids by role; this
    process counts as the load generator. Raises LaboratoryError."""
    check(variables)
    with ExitStack() as undo:
        for name, role in QUOTAS.items():
            if cores := float(variables.get(name, 0.0)):
                for process in processes.get(role, ()):
                    _throttle([process], cores, undo)
        if cores := float(variables.get("cluster_cpu", 0.0)):
            _throttle(sorted({*chain(*processes.values())} - {os.getpid()}), cores, undo)
        if (pinned := variables.get("pinned", "none")) != "none":
            allowed = os.sched_getaffinity(0)
            if len(allowed) < 2:
                raise LaboratoryError("pinned needs at least two cores")
            own = {max(allowed)}
            for role, members in {**processes, "generator": [os.getpid()]}.items():
                for process in members:
                    undo.callback(_pin, process, allowed)
                    _pin(process, own if role == pinned else allowed - own)
        yield


@contextmanager
def starved(process: int, cores: float) -> Iterator[Callable[[], bool]]:
    """A fault like those of `injection`: the process shares a quota with a busy loop, so that it has to wait
    even if it needs little. It has an effect once the kernel has throttled them. Raises LaboratoryError."""
    with ExitStack() as undo:
        group = _throttle([process], cores, undo)
        loop = undo.enter_context(subprocess.Popen(["sh", "-c", "while kill -0 $PPID; do :; done"]))
        undo.callback(loop.kill)
        os.setpriority(os.PRIO_PROCESS, loop.pid, 19)  # the process goes first while there is quota left
        (group / "cgroup.procs").write_text(str(loop.pid))
        yield lambda: "nr_throttled 0\n" not in (group / "cpu.stat").read_text()


def _pin(process: int, cores: set[int]) -> None:
    with suppress(psutil.NoSuchProcess):
        for thread in psutil.Process(process).threads():
            with suppress(ProcessLookupError):
                os.sched_setaffinity(thread.id, cores)


def _throttle(processes: Sequence[int], cores: float, undo: ExitStack) -> Path:
    period = round(PERIOD_SECONDS * 1e6)
    quota = round(cores * period)
    try:
        is_v1, home = _cgroup_of(processes[0])
        # In v2, a cgroup that has processes cannot give controllers to its children.
        parent = home if is_v1 or home == CGROUPS else home.parent
        group = parent / f"etcray-{processes[0]}"
        group.mkdir()
        undo.callback(_release, group, home)
        if is_v1:
            (group / "cpu.cfs_period_us").write_text(str(period))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        else:
            (group / "cpu.max").write_text(f"{quota} {period}")
        for process in processes:
            (group / "cgroup.procs").write_text(str(process))
    except OSError as error:
        raise LaboratoryError(f"a CPU quota needs root and the cgroup controller cpu: {error}") from error
    return group


def _cgroup_of(process: int) -> tuple[bool, Path]:
    """Whether the CPU controller is of cgroup v1, and the process's directory in it."""
    unified = ""
    for line in Path(f"/proc/{process}/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if "cpu" in controllers.split(","):
            return True, CGROUPS / "cpu" / path.lstrip("/")
        if not controllers:
            unified = path
    return False, CGROUPS / unified.lstrip("/")


def _release(group: Path, home: Path) -> None:
    for process in (group / "cgroup.procs").read_text().split():
        with suppress(ProcessLookupError):
            (home / "cgroup.procs").write_text(process)
    group.rmdir()
