"""The write-ahead buffer of the log: a plain file that rows are appended to.

A row is stored as its length (4 bytes, network order) and its encoding (`record`). One synced write makes it
durable, for a fraction of the CPU of a DuckDB commit. A journal that stays is converted to a `segment`.

A file may be longer than its rows: see `preallocation`. A crash during a write leaves a partial row at the
end, which the checksum chain detects. The high-water mark tells whether an acknowledged row is missing.
"""

from __future__ import annotations

import os
import re
import struct
from array import array
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.files.engine import translated
from etcray_storage.files.syncing import write_at
from etcray_storage.log.preallocation import PreallocatedFiles
from etcray_storage.log.record import (
    ROW_BYTES_MIN,
    Checksum,
    Row,
    decode_header,
    decode_row,
    encode_numbers,
    row_checksum,
)

_FILE_NAME: Final = re.compile(r"log-(\d{12})\.journal")
_LENGTH: Final = struct.Struct(">I")


class Journal:
    """One journal file, with rows addressed by position. One thread at a time appends, and any may read. The
    caller must not close the file meanwhile."""

    def __init__(self, directory: Path, number: int, descriptor: int) -> None:
        self.number = number
        self.path = journal_path(directory, number)
        self.bytes = 0
        """The total size of the payloads."""
        self.used_since: float | None = None
        """When the log's maintenance first saw this journal closed or with a record, by the monotonic clock.
        It is converted to a segment some time after that."""
        self._descriptor = descriptor
        self._starts = array("q", [0])
        """Where each row begins, and where the next one will."""
        self._preallocated_end = 0
        """Up to here the file has blocks that were written before."""

    @classmethod
    def create(
        cls, directory: Path, number: int, preallocated: PreallocatedFiles, *, is_synced: bool
    ) -> Journal:
        """Create an empty journal, from a preallocated file if there is one. The caller syncs the directory
        once there is a row: until then the file may be lost."""
        path = journal_path(directory, number)
        preallocated_end = preallocated.take(path)
        flags = 0 if preallocated_end else os.O_CREAT | os.O_EXCL
        with translated(f"create {path}"):
            journal = cls(directory, number, os.open(path, _open_flags(is_synced) | flags, 0o600))
        journal._preallocated_end = preallocated_end
        return journal

    @classmethod
    def open(cls, directory: Path, number: int, *, is_synced: bool) -> Journal:
        """Open an existing journal. Its rows are known only after `scan`. Raises OSError."""
        return cls(directory, number, os.open(journal_path(directory, number), _open_flags(is_synced)))

    @property
    def rows(self) -> int:
        """The position that the next row will have."""
        return len(self._starts) - 1

    @property
    def is_outgrown(self) -> bool:
        """Whether the preallocated blocks are used up, so that each row extends the file."""
        return self._starts[-1] >= self._preallocated_end

    def append(self, row: Row) -> None:
        """Add a row, which is durable when this returns. After StorageFullError, the file has the same rows
        as before."""
        length = ROW_BYTES_MIN + len(row.payload)
        start = self._starts[-1]
        try:
            self._write([_LENGTH.pack(length) + encode_numbers(row), row.payload], start)
        except OSError:
            with translated(f"write {self.path}"):
                self.trim()  # a failure here is fatal, unlike a full disk
                raise
        self._starts.append(start + _LENGTH.size + length)
        self.bytes += len(row.payload)

    def _write(self, parts: list[bytes], start: int) -> None:
        written = write_at(self._descriptor, parts, start)
        size = sum(map(len, parts))
        while written < size:  # a short write: the next attempt raises the reason
            rest = b"".join(parts)[written:]
            written += write_at(self._descriptor, [rest], start + written)

    def scan(self) -> Iterator[Row]:
        """Yield the rows of an existing file in order, and record their positions. The scan ends at the first
        row that is incomplete or does not continue the checksum chain."""
        size = os.fstat(self._descriptor).st_size
        checksum: Checksum | None = None
        while (row := self._read_next(size)) is not None:
            if checksum is None:
                with suppress(msgspec.DecodeError):
                    checksum = decode_header(row.payload).previous_checksum
            if checksum is None or row_checksum(checksum, row) != row.checksum:
                return
            checksum = row.checksum
            self._starts.append(self._starts[-1] + _LENGTH.size + ROW_BYTES_MIN + len(row.payload))
            self.bytes += len(row.payload)
            yield row

    def _read_next(self, size: int) -> Row | None:
        start = self._starts[-1] + _LENGTH.size
        if start > size:
            return None
        (length,) = _LENGTH.unpack(os.pread(self._descriptor, _LENGTH.size, start - _LENGTH.size))
        if length < ROW_BYTES_MIN or start + length > size:
            return None
        return decode_row(os.pread(self._descriptor, length, start))

    def trim(self) -> None:
        """Truncate the file after its last complete row."""
        os.ftruncate(self._descriptor, self._starts[-1])
        os.fsync(self._descriptor)
        self._preallocated_end = 0

    def rows_between(self, first: int, last: int) -> Iterator[tuple[int, Row]]:
        """The existing rows from position `first` to `last`, in order, with their positions."""
        start = self._starts[first]
        content = os.pread(self._descriptor, self._starts[last + 1] - start, start)
        for position in range(first, last + 1):
            begin, end = self._starts[position] - start, self._starts[position + 1] - start
            length = end - begin - _LENGTH.size
            if end > len(content) or _LENGTH.unpack_from(content, begin) != (length,):
                return
            yield position, decode_row(content[end - length : end])

    def last_within(self, first: int, bytes_max: int) -> int:
        """The last position for which the rows from `first` on fit `bytes_max`; at least `first`."""
        return max(first, bisect_right(self._starts, self._starts[first] + bytes_max) - 2)

    def drop_cache(self) -> None:
        """Evict the file from the page cache."""
        os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        os.close(self._descriptor)

    def drop(self, preallocated: PreallocatedFiles) -> None:
        """Close the journal, and reuse or remove its file. The caller syncs the directory."""
        self.close()
        preallocated.recycle(self.path)


def _open_flags(is_synced: bool) -> int:
    """With O_DSYNC a write and its sync are one system call: between two, another thread may take the GIL."""
    return os.O_RDWR | os.O_CLOEXEC | (os.O_DSYNC if is_synced else 0)


def journal_path(directory: Path, number: int) -> Path:
    return directory / f"log-{number:012d}.journal"


def journal_numbers(directory: Path) -> set[int]:
    matches = (_FILE_NAME.fullmatch(path.name) for path in directory.iterdir())
    return {int(match[1]) for match in matches if match}
