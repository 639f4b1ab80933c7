"""This process's CPU, memory and file usage, as Linux reports it."""

from __future__ import annotations

import os
import resource
import time
from functools import cache
from typing import Final

import msgspec

_TICKS: Final = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


class ProcessUsage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A snapshot of a process's resource usage."""

    resident_bytes: int
    virtual_bytes: int
    cpu_seconds: float
    started_at: float
    """The start time, in seconds since 1970."""
    open_files: int
    open_files_max: int


def own_usage() -> ProcessUsage:
    with open("/proc/self/stat", "rb") as file:
        # Skip the program's name, which may contain any character. `fields[0]` is field 3 of proc(5).
        fields = file.read().rpartition(b") ")[2].split()
    return ProcessUsage(
        resident_bytes=int(fields[21]) * _PAGE_BYTES,
        virtual_bytes=int(fields[20]),
        cpu_seconds=(int(fields[11]) + int(fields[12])) / _TICKS,
        started_at=_started_at(int(fields[19])),
        open_files=len(os.listdir("/proc/self/fd")) - 1,  # the listing itself opens one
        open_files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    )


@cache
def _started_at(ticks: int) -> float:
    """Cached, because a wall clock adjustment would change the result and look like a restart."""
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / _TICKS
