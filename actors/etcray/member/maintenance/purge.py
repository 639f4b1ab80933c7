"""Removes erased values from a member's own files, once they are compacted.

An erasure is in the replicated state, so every member learns of it, however late. When the store is compacted
at the erasure's revision, the member rewrites its tables and drops its old log files, as a defragmentation
does. In a store with erasures or redactions, a defragmentation that had to keep something is finished too.

The tables show from which revision they are complete. The log shows no revisions, so `purge.json` records how
far it was dropped, and what a defragmentation has asked for. Without that file, the log is dropped once more.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.files.atomic import replace_file
from etcray_storage.files.file_errors import failure
from etcray_storage.protocol.control import ErasureRecord

FILE: Final = "purge.json"
FORMAT: Final = 1


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    format: int = FORMAT
    defragmented: int = 1
    """The compact revision at the last defragmentation."""
    log_dropped: int = 1
    """The log's files have no value that was written up to this revision."""


class Purge:
    """What a member has yet to remove. Thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE
        self._lock = threading.Lock()
        self.progress = _read(self._path)

    def due(self, erasures: Sequence[ErasureRecord], compact_revision: int) -> int:
        """The revision at which the files must be free of compacted values. Every file is so at 1."""
        if not erasures:
            return 1
        compacted = (one.revision for one in erasures if one.revision <= compact_revision)
        return max(1, min(self.progress.defragmented, compact_revision), *compacted)

    def record(self, *, defragmented: int = 1, log_dropped: int = 1) -> None:
        """Raises StorageFullError or StorageFatalError."""
        with self._lock:
            old = self.progress
            new = Progress(
                defragmented=max(old.defragmented, defragmented),
                log_dropped=max(old.log_dropped, log_dropped),
            )
            if new == old:
                return
            try:
                temporary = self._path.with_name(f"{FILE}.tmp")
                replace_file(self._path, msgspec.json.encode(new), temporary, durable=True)
            except OSError as error:
                raise failure(f"write {self._path}", error) from error
            self.progress = new


def needed_compaction(erasures: Sequence[ErasureRecord], compact_revision: int, revision: int) -> int:
    """The revision at which the store must be compacted before erased values can go; 0 if it is."""
    waiting = (one for one in erasures if one.kind == "erase" and one.values)
    return max((one.revision for one in waiting if compact_revision < one.revision <= revision), default=0)


def _read(path: Path) -> Progress:
    try:
        found = msgspec.json.decode(path.read_bytes(), type=Progress)
    except (OSError, msgspec.DecodeError):
        return Progress()
    return found if found.format == FORMAT else Progress()
