"""Room on a member's disk: how much there is, and a reserve for the worst.

A full disk is announced before it happens, at `DISK_FREE_LOW_BYTES`: the alarm that refuses puts has to be
written to every member's log, and that takes room, too. If the disk fills up faster than that, or by somebody
else's hand, the reserve (`Ballast`) is given up, so that the log can go on for the few records that
the alarm needs. Without a reserve a member that meets a full disk can only end its process.
"""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from etcray_storage.errors import StorageFullError
from etcray_storage.limits import BALLAST_BYTES, DISK_FREE_ENOUGH_BYTES, MIB

MAINTENANCE_FREE_BYTES_MIN: Final = 32 * MIB
"""What can wait (a checkpoint, a rewrite, a snapshot) leaves so much of the disk for what cannot."""

DISK_WARNING_PERCENT: Final = 80
DISK_FREE_WARNING_BYTES: Final = 2 * DISK_FREE_ENOUGH_BYTES
MEASURED_FILES_MAX: Final = 100_000
"""`directory_bytes` stops after so many files."""

BALLAST: Final = "BALLAST"
FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
"""What the system says when there is no room: none on the disk, none in the owner's quota."""


def free_bytes(path: Path) -> int:
    """What this process may still write on the filesystem of `path`."""
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize


def is_nearly_full(free: int, used: int) -> bool:
    """Whether something that takes `used` bytes is about to run out of the space that is `free`."""
    return free < DISK_FREE_WARNING_BYTES or used * 100 >= (used + free) * DISK_WARNING_PERCENT


def directory_bytes(directory: Path) -> int:
    """The size of all files below it, without reserves."""
    files = (Path(path, name) for path, _, names in os.walk(directory) for name in names if name != BALLAST)
    total = 0
    for file in islice(files, MEASURED_FILES_MAX):
        with suppress(OSError):  # it was just removed
            total += file.lstat().st_size
    return total


def check_free_space(path: Path, needed_bytes: int) -> None:
    """Look before something is written that can wait: it must not take the last room from the log. Raises
    StorageFullError."""
    free, needed = free_bytes(path), needed_bytes + MAINTENANCE_FREE_BYTES_MIN
    if free < needed:
        raise StorageFullError(
            f"no space left on device: {free // MIB} MiB are free for {path}, {needed // MIB + 1} are needed"
        )


class Ballast:
    """The reserve: a file whose blocks are allocated and hold nothing. Thread-safe."""

    def __init__(self, directory: Path, size_bytes: int = BALLAST_BYTES) -> None:
        self._path = directory / BALLAST
        self._size_bytes = size_bytes

    def make(self) -> bool:
        """Allocate it, if it is not there. False if there is no room, or the filesystem cannot
        allocate; any other failure raises OSError."""
        if self._path.exists():
            return True
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.posix_fallocate(descriptor, 0, self._size_bytes)
        except OSError as e:
            self._path.unlink(missing_ok=True)
            if e.errno in FULL or e.errno in (errno.EOPNOTSUPP, errno.EINVAL):
                return False
            raise
        finally:
            os.close(descriptor)
        return True

    def release(self) -> bool:
        """Give the room back to the disk. False if there was no reserve to give up."""
        try:
            self._path.unlink()
        except FileNotFoundError:
            return False
        return True
