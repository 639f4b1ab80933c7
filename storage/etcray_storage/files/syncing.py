"""Makes files and their names durable. Errors are those of `file_errors.failure`, unless noted."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from etcray_storage.files.file_errors import failure

WRITEBACK_BYTES: Final = 4 * 1024 * 1024


def sync_directory(path: Path) -> None:
    """Make creations, renames and removals in this directory durable."""
    _sync(path, os.O_RDONLY | os.O_DIRECTORY)


def sync_file(path: Path) -> None:
    """Make a file's content durable. Never call it on a database that is open: closing the file
    would release DuckDB's lock."""
    _sync(path, os.O_RDONLY)


class Writeback:
    """Starts writing a large file to disk while it grows. Left to the final sync, gigabytes would reach the
    disk at once, and delay the Raft log's syncs."""

    def __init__(self) -> None:
        self._started = 0

    def keep_up(self, descriptor: int, size: int) -> None:
        """Report the file's current size. Does not block, and makes nothing durable."""
        if size - self._started >= WRITEBACK_BYTES and hasattr(os, "posix_fadvise"):
            # On Linux this starts writing dirty pages, and leaves them cached.
            os.posix_fadvise(descriptor, self._started, size - self._started, os.POSIX_FADV_DONTNEED)
            self._started = size


def write_at(descriptor: int, parts: list[bytes], offset: int) -> int:
    """Write with one system call, which may write only a part. The write is durable if the file was opened
    with O_DSYNC. Raises OSError."""
    if hasattr(os, "pwritev"):
        return os.pwritev(descriptor, parts, offset)
    return os.pwrite(descriptor, b"".join(parts), offset)


def fsync_path(path: Path | str, flags: int = os.O_RDONLY) -> None:
    """Sync a file or a directory. Raises OSError."""
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _sync(path: Path, flags: int) -> None:
    try:
        fsync_path(path, flags)
    except OSError as e:
        raise failure(f"sync {path}", e) from e
