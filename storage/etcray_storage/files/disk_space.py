"""Free space on a member's disk, and a ballast file for emergencies.

NOSPACE is raised before the disk is full, at `DISK_FREE_LOW_BYTES`, because the alarm itself must be written
to every member's log. If the disk fills faster than that, perhaps by another program, the `Ballast` is
released to make space for those records. Without it, a member on a full disk can only exit.
"""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from etcray_storage.errors import StorageFullError
from etcray_storage.protocol.limits import BALLAST_BYTES, DISK_FREE_ENOUGH_BYTES, MIB

MAINTENANCE_FREE_BYTES_MIN: Final = 32 * MIB
"""Deferrable work (a checkpoint, a rewrite, a snapshot) leaves this much space free for the log."""

DISK_WARNING_PERCENT: Final = 80
DISK_FREE_WARNING_BYTES: Final = 2 * DISK_FREE_ENOUGH_BYTES
MEASURED_FILES_MAX: Final = 100_000
"""`directory_bytes` stops after so many files."""

BALLAST: Final = "BALLAST"
FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
"""The error numbers for a full disk and an exceeded disk quota."""


def free_bytes(path: Path) -> int:
    """The bytes that this process may still write on the file system of `path`."""
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize


def is_nearly_full(free: int, used: int) -> bool:
    """Whether a disk with this much free and used space deserves a warning."""
    return free < DISK_FREE_WARNING_BYTES or used * 100 >= (used + free) * DISK_WARNING_PERCENT


def directory_bytes(directory: Path) -> int:
    """The size of all files below the directory, except ballast files."""
    files = (Path(path, name) for path, _, names in os.walk(directory) for name in names if name != BALLAST)
    total = 0
    for file in islice(files, MEASURED_FILES_MAX):
        with suppress(OSError):  # it was just removed
            total += file.lstat().st_size
    return total


def check_free_space(path: Path, needed_bytes: int) -> None:
    """Call before a deferrable write, which must not take the log's last space. Raises StorageFullError."""
    free, needed = free_bytes(path), needed_bytes + MAINTENANCE_FREE_BYTES_MIN
    if free < needed:
        raise StorageFullError(
            f"no space left on device: {free // MIB} MiB are free for {path}, {needed // MIB + 1} are needed"
        )


class Ballast:
    """A file that reserves disk space, and holds no data. Thread-safe."""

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
        """Delete the ballast. False if there was none."""
        try:
            self._path.unlink()
        except FileNotFoundError:
            return False
        return True
