"""This process's CPU, memory and file usage, as Linux reports it."""

from __future__ import annotations

import os
import resource
import threading
import time
from contextlib import suppress
from functools import cache
from typing import Final

import msgspec

_TICKS: Final = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


class ProcessUsage(msgspec.Struct, frozen=True, array_like=True, gc=False):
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


class ThreadUsage:
    """Lets any thread read the usage of the thread that has created this object."""

    def __init__(self) -> None:
        self._clock = time.pthread_getcpuclockid(threading.get_ident())
        self._id = threading.get_native_id()

    def used(self) -> tuple[float, int]:
        """The CPU seconds so far, and the bytes read and written. What is not available is 0: the thread may
        have ended, and not every kernel counts bytes."""
        cpu_seconds, io_bytes = 0.0, 0
        with suppress(OSError):
            cpu_seconds = time.clock_gettime(self._clock)
            with open(f"/proc/self/task/{self._id}/io", "rb") as file:
                io_bytes = sum(int(line.split()[1]) for line in file if line.startswith((b"rchar", b"wchar")))
        return cpu_seconds, io_bytes


class _Local(threading.local):
    def __init__(self) -> None:
        self.usage = ThreadUsage()


_LOCAL: Final = _Local()


def this_thread() -> ThreadUsage:
    return _LOCAL.usage
