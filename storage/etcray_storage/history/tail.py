"""The tail: the newest rows, in memory for queries and in a file for the next start.

The file has one frame per batch: a checksum, a header with the new position and compactions, and the Arrow
record batch as the member sent it. A batch therefore costs one write, far less than a DuckDB transaction.

Appends are not synced, because rows lost in a power failure are fetched again from the members. Compacted
rows may not be available again, so the file is synced when a compaction is recorded. A process crash loses
nothing.

The file is append-only. Sealing starts a new file, and the old one is removed once the manifest no longer
lists it.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as compute
from zlib_ng import zlib_ng as zlib

from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.files.engine import translated
from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.history.imports import marks_in
from etcray_storage.history.rows import ROWS_SCHEMA, Compaction

_SIZES: Final = struct.Struct("<IIQ")
"""The prefix of a frame: the checksum of the rest, and the sizes of header and rows."""


class _Head(msgspec.Struct, frozen=True, array_like=True):
    """The header of a frame."""

    position: int
    compactions: Sequence[Compaction] = ()


class Tail:
    """One tail file, open for appending. Not thread-safe."""

    def __init__(
        self, path: Path, position: int, tables: list[pa.Table], compactions: list[Compaction]
    ) -> None:
        self.path: Final = path
        self.position = position
        """The position in the file's last frame. It never decreases."""
        self.tables = tables
        """All rows of the file, in the order of their revisions. A query pays for each table."""
        self.rows: int = sum(table.num_rows for table in tables)
        self.bytes: int = sum(table.nbytes for table in tables)
        self.compactions = compactions
        self.marks = [mark for table in tables for mark in marks_in(table)]
        with translated(f"open {path}"):
            self._file: BinaryIO = path.open("ab")

    @classmethod
    def create(cls, path: Path, position: int) -> Tail:
        """Make a new file. Durable when this returns."""
        with translated(f"create {path}"):
            path.write_bytes(b"".join(_frame(_Head(position), ROWS_SCHEMA.empty_table())))
        sync_file(path)
        sync_directory(path.parent)
        return cls(path, position, [], [])

    @classmethod
    def open(cls, path: Path, sealed_through: int) -> Tail:
        """Read an existing file, and truncate a torn frame at its end. Raises StorageCorruptError if it has
        no complete frame, or does not continue the parts."""
        if not path.exists():
            raise StorageCorruptError(f"{path.name} is missing")
        with translated(f"read {path}"):
            content = path.read_bytes()
        position, end = 0, 0
        tables: list[pa.Table] = []
        compactions: list[Compaction] = []
        for head, rows, through in _frames(content):
            position, end = head.position, through
            compactions += head.compactions
            if rows.num_rows:
                tables.append(rows)
        if not end:
            raise StorageCorruptError(f"{path.name} cannot be read: its first frame is damaged")
        first = tables[0]["main"][0].as_py() if tables else position
        last = tables[-1]["main"][-1].as_py() if tables else position
        if position < sealed_through or (tables and not sealed_through < first <= last <= position):
            raise StorageCorruptError(
                f"{path.name} holds {first} to {last} for position {position}, "
                f"the parts end at {sealed_through}"
            )
        with translated(f"cut {path}"):
            os.truncate(path, end)
        joined = [pa.concat_tables(tables).combine_chunks()] if tables else []
        return cls(path, position, joined, compactions)

    def append(self, rows: pa.Table, position: int, compactions: Sequence[Compaction]) -> None:
        """The batch survives a process crash once this returns. If the disk is full, none of it is stored."""
        length = self.path.stat().st_size
        try:
            with translated(f"append to {self.path}"):
                self._file.writelines(_frame(_Head(position, compactions), rows))
                self._file.flush()
        except StorageFullError:
            self.close()
            with translated(f"cut {self.path}"):
                os.truncate(self.path, length)
                self._file = self.path.open("ab")
            raise
        self.position = position
        self.compactions += compactions
        if rows.num_rows:
            self.tables.append(rows)
            self.marks += marks_in(rows)
            self.rows += rows.num_rows
            self.bytes += rows.nbytes

    def sync(self) -> None:
        """Make the appended batches survive a power loss."""
        sync_file(self.path)

    def close(self) -> None:
        """This is idempotent. A full disk is ignored here, because the affected `append` has already
        failed."""
        with suppress(OSError):
            self._file.close()

    def remove(self) -> None:
        """Close and remove the file, once the manifest no longer lists it."""
        self.close()
        with translated(f"remove {self.path}"):
            self.path.unlink()


def above(table: pa.Table, revision: int) -> pa.Table:
    """The rows of later revisions."""
    return table.filter(compute.greater(table["main"], revision))


def _frame(head: _Head, rows: pa.Table) -> tuple[bytes, bytes, pa.Buffer]:
    encoded = msgspec.msgpack.encode(head)
    body = pa.py_buffer(b"")
    if rows.num_rows:
        (batch,) = rows.combine_chunks().to_batches()
        body = batch.serialize()
    checksum = zlib.crc32(body, zlib.crc32(encoded))
    return _SIZES.pack(checksum, len(encoded), body.size), encoded, body


def _frames(content: bytes) -> Iterator[tuple[_Head, pa.Table, int]]:
    """Yield each frame's header, rows and end offset, up to the first incomplete frame."""
    view, start = memoryview(content), 0
    while start + _SIZES.size <= len(content):
        checksum, head_bytes, body_bytes = _SIZES.unpack_from(content, start)
        begin = start + _SIZES.size
        middle, start = begin + head_bytes, begin + head_bytes + body_bytes
        if not head_bytes or start > len(content) or zlib.crc32(view[begin:start]) != checksum:
            return
        rows = ROWS_SCHEMA.empty_table()
        if body_bytes:
            batch = pa.ipc.read_record_batch(pa.py_buffer(view[middle:start]), ROWS_SCHEMA)
            rows = pa.Table.from_batches([batch])
        yield msgspec.msgpack.decode(view[begin:middle], type=_Head), rows, start
