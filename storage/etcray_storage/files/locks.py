"""Advisory locks between processes (flock), on a file or a directory.

A lock belongs to an open descriptor: closing that, or the end of the process, releases it. A lock file is
never removed, since two processes could then lock two files of the same name. All functions raise OSError.
"""

from __future__ import annotations

import fcntl
import os
from pathlib import Path


def open_lock_file(path: Path) -> int:
    """Open the file, creating it with mode 0600. It is not locked yet."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)


def take_lock(descriptor: int, *, shared: bool = False, wait: bool = False) -> bool:
    """Without `wait`, return False if another descriptor holds a conflicting lock."""
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))
    except BlockingIOError:
        return False
    return True


def record_holder(descriptor: int) -> None:
    """Write this process's ID into a lock file that it holds, for the error messages of others."""
    os.ftruncate(descriptor, 0)
    os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)


def read_holder(descriptor: int) -> str:
    """The process ID that `record_holder` wrote, or "unknown"."""
    return os.pread(descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
