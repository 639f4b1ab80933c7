"""What this process takes of its machine, by Linux's own books."""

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
    """At one moment."""

    resident_bytes: int
    virtual_bytes: int
    cpu_seconds: float
    started_at: float
    """Seconds since 1970."""
    open_files: int
    open_files_max: int


def own_usage() -> ProcessUsage:
    with open("/proc/self/stat", "rb") as file:
        # Behind the program's name, which may have anything in it; the first of these is field 3.
        fields = file.read().rpartition(b") ")[2].split()
    return ProcessUsage(
        resident_bytes=int(fields[21]) * _PAGE_BYTES,
        virtual_bytes=int(fields[20]),
        cpu_seconds=(int(fields[11]) + int(fields[12])) / _TICKS,
        started_at=_started_at(int(fields[19])),
        open_files=len(os.listdir("/proc/self/fd")) - 1,  # one of them was open for this list
        open_files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    )


@cache
def _started_at(ticks: int) -> float:
    """Once, because the wall clock may be set: then it would seem to be another process."""
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / _TICKS
