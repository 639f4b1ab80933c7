"""One closed file of the log: a DuckDB database that never changes. README.md describes its tables.

There is no key and no index, nothing is updated or deleted, and there is no WAL: DuckDB's known replay bugs
involve these. A segment gives back the journal's rows byte for byte, so one checksum chain covers all files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.engine import Engine
from etcray_storage.log.columns import KINDS, EntryRow
from etcray_storage.log.journal import Journal
from etcray_storage.log.record import Row, encode_entries
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import Entry

SEGMENT_FORMAT_COLUMNS: Final = 2
"""The tables `entries` and `writes`. `migrations` converts segments of format 1."""

LOG_MEMORY_MIB: Final = 512
"""DuckDB's memory limit for reading a log."""

LOG_SEGMENT_BYTES: Final = 16 * MIB
"""A journal is closed once its payloads reach this size."""

LOG_SEGMENT_ROWS: Final = 4_096
"""A journal is also closed at this many rows."""

LOG_JOURNAL_SECONDS: Final = 50.0
"""A journal is converted to a segment when its first record is this old, which leaves ten seconds to finish
within a minute. Under load, compaction removes most journals earlier, and saves their conversion."""

LOG_CONVERT_BYTES_MAX: Final = 64 * MIB
"""One call of `Log.maintain` stops converting journals after this much: its thread has other work."""

LOG_FREE_BYTES_MIN: Final = 16 * MIB
"""A journal is converted only if this much disk space remains free afterwards."""

_FILE_NAME: Final = re.compile(r"log-(\d{12})\.duckdb")
SPARE_NAME: Final = "spare.duckdb"
_ENTRY_COLUMNS: Final = "sequence, index, term, kind, payload"


class SegmentDatabase:
    """The DuckDB instance to which segments are attached, opened on first use. For one thread at a time."""

    def __init__(self) -> None:
        self._engine: Engine | None = None

    def engine(self) -> Engine:
        if self._engine is None:
            self._engine = Engine.open(None, LOG_MEMORY_MIB, checkpoint_on_close=False)
        return self._engine

    def drop_cache(self) -> None:
        if self._engine is not None:
            self._engine.drop_cache()

    def close(self) -> None:
        if self._engine is not None:
            self._engine.close()


class Segment:
    """An attached segment. The caller owns the connection, and uses it from one thread at a time."""

    def __init__(self, engine: Engine, directory: Path, number: int) -> None:
        """`rows` is 0 until `scan` has run. Raises StorageCorruptError if DuckDB refuses the file."""
        self.number = number
        self.path = segment_path(directory, number)
        self.name = f"log_{number}"
        self.rows = 0
        self.bytes = 0
        """The total size of the payloads."""
        self._engine = engine
        engine.attach(self.path, self.name)

    @classmethod
    def attach_copy(cls, engine: Engine, directory: Path, journal: Journal) -> Segment:
        """The segment that was just written from this journal."""
        segment = cls(engine, directory, journal.number)
        segment.rows, segment.bytes = journal.rows, journal.bytes
        return segment

    def scan(self) -> Iterator[Row]:
        """All rows in the order in which they were appended."""
        writes = self._engine.query(f"SELECT rowid, * FROM {self.name}.writes")
        batches = self._engine.query_batches(f"SELECT {_ENTRY_COLUMNS} FROM {self.name}.entries")
        for _, row in self._joined(writes, chain.from_iterable(batches)):
            self.rows += 1
            self.bytes += len(row.payload)
            yield row
        self._forget_blocks()

    def _forget_blocks(self) -> None:
        """Segments are read once, in order, so DuckDB need not cache them up to its memory limit."""
        if self.bytes >= MIB:
            self._engine.drop_cache()

    def rows_between(self, first: int, last: int) -> Iterator[tuple[int, Row]]:
        """The rows that exist from position `first` to `last`, in order, with their positions."""
        if last >= self.rows - 1:
            self._forget_blocks()
        writes = self._writes_between(first, last)
        entries = self._entries_of(writes, _ENTRY_COLUMNS)
        return self._joined(writes, entries)

    def entry_rows(self, first: int, last: int, *, with_payload: bool) -> Iterator[tuple[int, EntryRow]]:
        """The entries of these rows, each with its row's position."""
        if last >= self.rows - 1:
            self._forget_blocks()
        writes = self._writes_between(first, last)
        positions = {sequence: position for position, sequence, *_ in writes}
        payload = "payload" if with_payload else "NULL"
        columns = f"sequence, index, term, epoch_ms(time), kind, origin, commands, size, {payload}"
        for found in self._entries_of(writes, columns):
            yield positions[found[0]], found[1:]

    def _writes_between(self, first: int, last: int) -> list[tuple[Any, ...]]:
        sql = f"SELECT rowid, * FROM {self.name}.writes WHERE rowid BETWEEN ? AND ?"
        return self._engine.query(sql, (first, last))

    def _entries_of(self, writes: list[tuple[Any, ...]], columns: str) -> list[tuple[Any, ...]]:
        if not writes:
            return []
        sql = f"SELECT {columns} FROM {self.name}.entries WHERE sequence BETWEEN ? AND ?"
        return self._engine.query(sql, (writes[0][1], writes[-1][1]))

    def _joined(
        self, writes: list[tuple[Any, ...]], entries: Iterable[tuple[Any, ...]]
    ) -> Iterator[tuple[int, Row]]:
        """Rebuild the journal's rows. A changed or missing entry gives a row that fails its checksum."""
        groups = groupby(entries, itemgetter(0))
        sequence, group = next(groups, (None, iter(())))
        for position, *numbers, header in writes:
            payload = header or b""
            if sequence == numbers[0]:
                payload = encode_entries([self._entry(*found[1:]) for found in group])
                sequence, group = next(groups, (None, iter(())))
            yield position, Row._make((*numbers, payload))
        if sequence is not None:
            raise StorageCorruptError(
                f"{self.path}: expected no further entries, found some of row {sequence}"
            )

    def _entry(self, index: Any, term: Any, kind: str, payload: bytes) -> Entry:
        if kind not in KINDS:
            raise StorageCorruptError(f"{self.path}: expected a kind of entry at {index}, found {kind!r}")
        return Entry(index, term, KINDS[kind], payload)

    def drop(self) -> None:
        """Detach and remove it. The caller syncs the directory."""
        self._engine.detach(self.name)
        remove_database(self.path)


def segment_path(directory: Path, number: int) -> Path:
    return directory / f"log-{number:012d}.duckdb"


def segment_numbers(directory: Path) -> set[int]:
    matches = (_FILE_NAME.fullmatch(path.name) for path in directory.iterdir())
    return {int(match[1]) for match in matches if match}


def remove_spare(directory: Path) -> None:
    """Remove what an unfinished segment left."""
    remove_database(directory / SPARE_NAME)


def remove_database(path: Path) -> None:
    """Remove a closed database file, with its WAL and checkpoint files. The database goes first: a WAL
    without its database is refused, but a database without its WAL would open with data missing."""
    path.unlink(missing_ok=True)
    for sibling in sorted(path.parent.glob(f"{path.name}.*")):
        if re.fullmatch(r"(\.(wal|checkpoint|recovery))+", sibling.name.removeprefix(path.name)):
            sibling.unlink()
