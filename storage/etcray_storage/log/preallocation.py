"""Preallocation of the next journal: a file whose blocks have been written before.

Syncing appended bytes takes the file system two writes: the bytes, and the file's new size. Overwriting
existing bytes takes one. `fallocate` does not help, because the first use of each block is also recorded.

So the next journal is either an old journal that is no longer needed, or a file of zeros, written in steps.
Old rows after the new ones do not continue the checksum chain, and are ignored. The start of an old journal
is zeroed before reuse, so that an unused file has no rows.

A quiet log preallocates nothing. Files that a process leaves behind are removed at the next start.
"""

from __future__ import annotations

import os
import shutil
import threading
from pathlib import Path
from typing import Final

from etcray_storage.errors import StorageFullError
from etcray_storage.files.engine import translated
from etcray_storage.files.syncing import write_at
from etcray_storage.protocol.limits import DISK_FREE_ENOUGH_BYTES

_NAMES: Final = ("room", "room-2", "room-3")
"""There is at most one file of each name. One compaction under load frees up to three journals."""

STEP_BYTES: Final = 1024 * 1024
"""The bytes zeroed in one step, since appends share the disk."""

HEAD_BYTES: Final = 4096
"""The bytes zeroed at the start of a recycled journal."""


class PreallocatedFiles:
    """The files for the next journals. Any thread may call `grow` and `recycle`; only the appender may
    call `take`."""

    def __init__(self, directory: Path, size: int) -> None:
        """`size` is a journal's approximate size; 0 disables preallocation."""
        self._directory = directory
        self._paths = [directory / name for name in _NAMES]
        self._size = size
        self._making = threading.Lock()
        self._written = 0
        """The zeros in the first path, while it is not ready."""
        self._ready: list[Path] = []
        """The complete files. `take` needs no lock, because it frees a name only after renaming the file."""
        self._retired = ""
        """Journals up to this name are not reused."""

    @property
    def is_ready(self) -> bool:
        return bool(self._ready)

    def grow(self) -> None:
        """Durably write one more step of a file of zeros, unless a file is ready or the disk is full."""
        with self._making:
            if self._ready or not self._size:
                return
            path, step = self._paths[0], min(STEP_BYTES, self._size - self._written)
            try:
                with translated(f"write {path}"):
                    self._zero(path, self._written, step)
            except StorageFullError:
                path.unlink(missing_ok=True)
                self._written = 0
                return
            self._written += step
            if self._written >= self._size:
                self._written = 0
                self._ready.append(path)

    def recycle(self, journal: Path) -> None:
        """Keep a journal that is no longer needed for a later one, or remove it."""
        if not self._size or not self._making.acquire(blocking=False):
            journal.unlink()
            return
        try:
            free = self._free_paths()
            if not free or journal.stat().st_size < self._size or journal.name <= self._retired:
                journal.unlink()
                return
            with translated(f"write {journal}"):
                self._zero(journal, 0, HEAD_BYTES)
                journal.replace(free[0])
            self._ready.append(free[0])
        finally:
            self._making.release()

    def _free_paths(self) -> list[Path]:
        """A nearly full disk keeps only one file."""
        taken = self._ready + self._paths[: bool(self._written)]
        if taken and shutil.disk_usage(self._directory).free < DISK_FREE_ENOUGH_BYTES:
            return []
        return [path for path in self._paths if path not in taken]

    def discard(self, journal: Path) -> None:
        """Remove the files, which may hold old rows, and never recycle this journal or an earlier one. Only
        the appender may call it."""
        with self._making, translated(f"remove unused files in {self._directory}"):
            self._retired, self._written, self._ready = journal.name, 0, []
            remove_preallocated(self._directory)

    def take(self, journal: Path) -> int:
        """Rename a file to `journal` and return its size; 0 if there is none. The caller syncs the
        directory."""
        if not self._ready:
            return 0
        with translated(f"create {journal}"):
            size = self._ready[0].stat().st_size
            self._ready[0].rename(journal)
        del self._ready[0]
        return size

    @staticmethod
    def _zero(path: Path, start: int, size: int) -> None:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_DSYNC, 0o600)
        try:
            write_at(descriptor, [bytes(size)], start)
        finally:
            os.close(descriptor)


def remove_preallocated(directory: Path) -> None:
    for name in _NAMES:
        (directory / name).unlink(missing_ok=True)
