"""Making files and their names durable. Errors are those of `file_errors.failure`."""

from __future__ import annotations

import os
from pathlib import Path

from etcray_storage.file_errors import failure


def sync_directory(path: Path) -> None:
    """Make creations, renames and removals in this directory durable."""
    _sync(path, os.O_RDONLY | os.O_DIRECTORY)


def sync_file(path: Path) -> None:
    """Make a file's content durable. Never call it on a database that is open: closing the file
    would release DuckDB's lock."""
    _sync(path, os.O_RDONLY)


def write_at(descriptor: int, parts: list[bytes], offset: int) -> int:
    """One system call, which may write less than all. It is durable if the file was opened with O_DSYNC.
    Raises OSError."""
    if hasattr(os, "pwritev"):
        return os.pwritev(descriptor, parts, offset)
    return os.pwrite(descriptor, b"".join(parts), offset)


def _sync(path: Path, flags: int) -> None:
    try:
        fd = os.open(path, flags)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)
    except OSError as e:
        raise failure(f"sync {path}", e) from e
