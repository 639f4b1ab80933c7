"""Converts a closed journal to a segment.

The segment is written under a temporary name, synced, and then renamed to `log-<number>.duckdb`. So a file of
that name that DuckDB refuses is damaged, never just unfinished, and the journal beside it is not needed.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec
import pyarrow as pa

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.engine import NO_WAL, Engine
from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.log.columns import ENTRY_SCHEMA, arrow_table, entry_row
from etcray_storage.log.journal import Journal
from etcray_storage.log.record import Row, decode_entries
from etcray_storage.log.segment import SPARE_NAME, remove_database, segment_path
from etcray_storage.protocol.limits import KIB, MIB

_PIECE_BYTES: Final = 1 * MIB
"""Read from the journal at once, so that the intermediate copies reuse their memory."""

_KEPT_SECONDS: Final = 2.0

_SMALL_JOURNAL_BYTES: Final = 1 * MIB
_SMALL_BLOCK_BYTES: Final = 16 * KIB
_BLOCK_BYTES: Final = 256 * KIB
"""DuckDB's block size for a segment. Large blocks are faster, but small journals get small blocks: a segment
of ten entries would take 524 KiB instead of 44."""

_ENTRIES_SCHEMA: Final = ENTRY_SCHEMA.append(pa.field("sequence", pa.uint64()))
_WRITES_SCHEMA: Final = pa.schema(
    [*((name, pa.uint64()) for name in Row._fields[:-1]), ("header", pa.binary())]
)

# Trying to compress payloads would take four times as long as all the rest.
_CREATE_ENTRIES: Final = """CREATE TABLE spare.entries (index BIGINT, term BIGINT, time TIMESTAMPTZ,
    kind VARCHAR, origin VARCHAR, commands INTEGER, size INTEGER,
    payload BLOB USING COMPRESSION uncompressed, sequence UBIGINT)"""
_CREATE_WRITES: Final = """CREATE TABLE spare.writes (sequence UBIGINT, term UBIGINT, vote UBIGINT,
    commit UBIGINT, first_index UBIGINT, last_index UBIGINT, checksum UBIGINT, header BLOB)"""


class SegmentWriter:
    """The writer has its own DuckDB instance, so that readers never wait for it. One thread at a time may use
    it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._engine: Engine | None = None
        """The instance is kept between segments, because a new one, with new memory, doubles the cost of a
        segment."""
        self._used_at = 0.0

    def write(self, journal: Journal) -> None:
        """The segment is durable when this returns. Raises StorageFullError, and StorageCorruptError for a
        damaged journal."""
        spare = self._directory / SPARE_NAME
        remove_database(spare)
        try:
            self._fill(spare, journal)
            sync_file(spare)
        except BaseException:
            self.release()
            remove_database(spare)
            raise
        spare.rename(segment_path(self._directory, journal.number))
        sync_directory(self._directory)
        self._used_at = time.monotonic()

    def release_if_unused(self) -> None:
        """Release the DuckDB instance once it has been idle for `_KEPT_SECONDS`. It is not released at every
        pause, because large records arrive with pauses and still fill a journal in a second."""
        if time.monotonic() - self._used_at >= _KEPT_SECONDS:
            self.release()

    def release(self) -> None:
        """Free the instance and its memory until the next `write`."""
        engine, self._engine = self._engine, None
        if engine is not None:
            engine.close()

    def _fill(self, spare: Path, journal: Journal) -> None:
        if self._engine is None:
            self._engine = Engine.open(None, None, scratch=True)  # it holds one journal at most
        engine = self._engine
        block_bytes = _SMALL_BLOCK_BYTES if journal.bytes < _SMALL_JOURNAL_BYTES else _BLOCK_BYTES
        engine.attach(spare, "spare", options=(f"BLOCK_SIZE {block_bytes}", NO_WAL))
        _insert_columns(engine, journal)
        engine.execute("CHECKPOINT spare")  # detaching does it too, but does not report a failure
        engine.detach("spare")


def _insert_columns(engine: Engine, journal: Journal) -> None:
    writes: list[tuple[object, ...]] = []
    pieces: list[pa.Table] = []
    for rows in _pieces(journal):
        entries: list[tuple[object, ...]] = []
        for row in rows:
            is_header = not writes
            writes.append((*row[:-1], row.payload if is_header else None))
            if row.payload and not is_header:
                try:
                    entries += [(*entry_row(entry), row.sequence) for entry in decode_entries(row.payload)]
                except msgspec.DecodeError as e:
                    raise _damaged(journal, f"entries in row {row.sequence}", str(e)) from e
        pieces.append(arrow_table(entries, _ENTRIES_SCHEMA))
    engine.execute(_CREATE_ENTRIES)
    engine.insert("spare.entries", pa.concat_tables(pieces))
    engine.execute(_CREATE_WRITES)
    engine.insert("spare.writes", arrow_table(writes, _WRITES_SCHEMA))


def _pieces(journal: Journal) -> Iterator[list[Row]]:
    """Checksums are copied, not verified: recovery and the scrubber find the same damage in the segment."""
    first = 0
    while first < journal.rows:
        last = journal.last_within(first, _PIECE_BYTES)
        rows = [row for _, row in journal.rows_between(first, last)]
        if len(rows) <= last - first:
            raise _damaged(journal, f"{journal.rows} rows", str(first + len(rows)))
        yield rows
        first = last + 1


def _damaged(journal: Journal, expected: str, found: str) -> StorageCorruptError:
    return StorageCorruptError(
        f"{journal.path}: expected {expected}, found {found}: rebuild this member from its peers"
    )
