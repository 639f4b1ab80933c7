"""Preallocation of the next journal: a file whose blocks have been written before.

Syncing appended bytes takes the file system two writes: the bytes, and the file's new size. Overwriting
existing bytes takes one. `fallocate` does not help, because the first use of each block is also recorded.

So the next journal is either an old journal that is no longer needed, or a file of zeros, written in steps.
Old rows after the new ones do not continue the checksum chain, and are ignored. The start of an old journal
is zeroed before reuse, so that an unused file has no rows.

A quiet log preallocates nothing. A file that a process leaves behind is removed at the next start.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray_storage.engine import translated
from etcray_storage.errors import StorageFullError
from etcray_storage.files.syncing import write_at

_NAME: Final = "room"

STEP_BYTES: Final = 1024 * 1024
"""The bytes zeroed in one step, since appends share the disk."""

HEAD_BYTES: Final = 4096
"""The bytes zeroed at the start of a recycled journal."""


class PreallocatedFile:
    """The one preallocated file. Any thread may call `grow` and `recycle`; only the appender may
    call `take`."""

    def __init__(self, directory: Path, size: int) -> None:
        """`size` is a journal's approximate size; 0 disables preallocation."""
        self._path = directory / _NAME
        self._size = size
        self._making = threading.Lock()
        self._written = 0
        self._retired = ""
        """Journals up to this name are not reused."""
        self.is_ready = False
        """Whether the file is complete. Only `take` and `discard` reset it."""

    def grow(self) -> None:
        """Durably write one more step of the file, unless it is complete or the disk is full."""
        with self._making:
            if self.is_ready or not self._size:
                return
            step = min(STEP_BYTES, self._size - self._written)
            try:
                with translated(f"write {self._path}"):
                    self._zero(self._path, self._written, step)
            except StorageFullError:
                self._path.unlink(missing_ok=True)
                self._written = 0
                return
            self._written += step
            self.is_ready = self._written >= self._size

    def recycle(self, journal: Path) -> None:
        """Keep a journal that is no longer needed as the preallocated file, or remove it."""
        if not self._size or self.is_ready or not self._making.acquire(blocking=False):
            journal.unlink()
            return
        try:
            if journal.stat().st_size < self._size or journal.name <= self._retired:
                journal.unlink()
                return
            with translated(f"write {journal}"):
                self._zero(journal, 0, HEAD_BYTES)
                journal.replace(self._path)
            self._written, self.is_ready = 0, True
        finally:
            self._making.release()

    def discard(self, journal: Path) -> None:
        """Remove the file, which may hold old rows, and never recycle this journal or an earlier one. Only
        the appender may call it."""
        with self._making, translated(f"remove {self._path}"):
            self._retired, self._written, self.is_ready = journal.name, 0, False
            self._path.unlink(missing_ok=True)

    def take(self, journal: Path) -> int:
        """Rename the file to `journal` and return its size; 0 if there is none. The caller syncs the
        directory."""
        if not self.is_ready:
            return 0
        with translated(f"create {journal}"):
            size = self._path.stat().st_size
            self._path.rename(journal)
        self._written, self.is_ready = 0, False
        return size

    @staticmethod
    def _zero(path: Path, start: int, size: int) -> None:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_DSYNC, 0o600)
        try:
            write_at(descriptor, [bytes(size)], start)
        finally:
            os.close(descriptor)


def remove_preallocated(directory: Path) -> None:
    """Remove the preallocated file of an earlier process."""
    with suppress(FileNotFoundError):
        (directory / _NAME).unlink()
