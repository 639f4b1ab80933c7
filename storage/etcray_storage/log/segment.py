"""One closed file of the log: a DuckDB database with a table of rows that never changes any more.

It is made of a journal's rows, all at once, under another name, synced, and only then renamed to
`log-<number>.duckdb`. So a file of that name that DuckDB refuses is damaged, never just unfinished, and the
journal beside it is not needed. There is no key and no index, nothing is updated or deleted, and there is no
WAL: DuckDB's known faults of replay live there.

Earlier versions appended to segments. They left the last one with a WAL, its rows spread over several tables,
and sometimes an empty one prepared behind it; they are read here as they are.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pyarrow as pa

from etcray_storage.engine import Engine
from etcray_storage.limits import KIB, MIB
from etcray_storage.log.journal import Journal
from etcray_storage.log.record import Row, decode_row, encode_row
from etcray_storage.syncing import sync_directory, sync_file

LOG_MEMORY_MIB: Final = 512
"""DuckDB's memory for a log: for the rows of the segment that is being written, and for those of a dozen
that an earlier version left unfinished."""

LOG_SEGMENT_BYTES: Final = 16 * MIB
"""A journal of the log is closed once its payloads reach this size, and becomes a segment. Its rows are in
memory for that, three times over."""

LOG_SEGMENT_ROWS: Final = 4_096
"""A journal is also closed after this many rows, so that the log of a quiet cluster moves into DuckDB,
too."""

LOG_CALM_BYTES: Final = 64 * KIB
"""If more than this was written between two looks, closed journals stay what they are. A segment takes 7 ms
of CPU for each MiB, which then belong to clients, and a busy log has often let go of a journal before it is
calm again."""

LOG_FREE_BYTES_MIN: Final = 16 * MIB
"""A journal stays one unless this much of the disk remains free beside its segment."""

_FILE_NAME: Final = re.compile(r"log-(\d{12})\.duckdb")
_SPARE: Final = "spare.duckdb"

ROWS_PER_TABLE: Final = 256
"""In segments of earlier versions; the last of their tables took all that were left over."""


class SegmentDatabase:
    """The instance of DuckDB to which segments are attached. It begins with the first of them: a log that is
    short, or new, does without. Belongs to one thread at a time."""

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
    """An attached segment. Its connection is the caller's, who lends it to one thread at a time."""

    def __init__(self, engine: Engine, directory: Path, number: int) -> None:
        self.number = number
        self.path = segment_path(directory, number)
        self.name = f"log_{number}"
        self.rows = 0
        self.bytes = 0
        """Sum of the payloads."""
        self._engine = engine
        self._tables = 1

    @classmethod
    def attach(cls, engine: Engine, directory: Path, number: int) -> Segment:
        """Its rows count once `scan` has seen them. Raises StorageCorruptError if DuckDB refuses the file."""
        segment = cls(engine, directory, number)
        engine.attach(segment.path, segment.name)
        return segment

    @classmethod
    def attach_copy(cls, engine: Engine, directory: Path, journal: Journal) -> Segment:
        """The one that `write_segment` has made of a journal."""
        segment = cls.attach(engine, directory, journal.number)
        segment.rows, segment.bytes = journal.rows, journal.bytes
        return segment

    def scan(self) -> Iterator[Row]:
        """All rows in the order in which they were appended."""
        ((tables,),) = self._engine.query(
            "SELECT count(*) FROM duckdb_tables() WHERE database_name = ?", (self.name,)
        )
        self._tables = max(int(tables), 1)  # without any, the query below says so
        for table in range(self._tables):
            for rows in self._engine.query_batches(
                f"SELECT record FROM {self._table(table)}", rows_per_batch=32
            ):
                for (stored,) in rows:
                    row = decode_row(stored)
                    self.rows += 1
                    self.bytes += len(row.payload)
                    yield row

    def rows_between(self, first: int, last: int) -> Iterator[tuple[int, Row]]:
        """The rows from position `first` to `last`, those of them that are there, in order, with their
        positions."""
        while first <= last:
            table = min(first // ROWS_PER_TABLE, self._tables - 1)
            start = table * ROWS_PER_TABLE
            end = last if table == self._tables - 1 else min(last, start + ROWS_PER_TABLE - 1)
            sql = f"SELECT rowid, record FROM {self._table(table)} WHERE rowid BETWEEN ? AND ?"
            for at, stored in self._engine.query(sql, (first - start, end - start)):
                yield start + at, decode_row(stored)
            first = end + 1

    def _table(self, number: int) -> str:
        return f"{self.name}.records_{number}" if number else f"{self.name}.records"

    def drop(self) -> None:
        """Detach and remove it. The caller syncs the directory."""
        self._engine.detach(self.name)
        remove_database(self.path)


def write_segment(directory: Path, journal: Journal) -> None:
    """Write a journal's rows into a file of their own, durably. The journal is not needed any more then."""
    spare = directory / _SPARE
    remove_database(spare)  # of an attempt that found no space
    engine = Engine.open(spare, LOG_MEMORY_MIB, scratch=True)
    try:
        records = [encode_row(row) for _, row in journal.rows_between(0, journal.rows - 1)]
        engine.execute("CREATE TABLE records (record BLOB)")
        engine.insert("records", pa.table({"record": pa.array(records, pa.binary())}))
        engine.execute("CHECKPOINT")  # closing does it as well, and says nothing if it fails
    finally:
        engine.close()
    sync_file(spare)
    spare.rename(segment_path(directory, journal.number))
    sync_directory(directory)


def segment_path(directory: Path, number: int) -> Path:
    return directory / f"log-{number:012d}.duckdb"


def segment_numbers(directory: Path) -> set[int]:
    matches = (_FILE_NAME.fullmatch(path.name) for path in directory.iterdir())
    return {int(match[1]) for match in matches if match}


def remove_spare(directory: Path) -> None:
    """Remove what an unfinished segment left."""
    remove_database(directory / _SPARE)


def remove_database(path: Path) -> None:
    """Remove a database file that nobody has open, and its WAL and checkpoint siblings. The database
    goes first: a WAL without its database is refused, a database without its WAL would be believed."""
    path.unlink(missing_ok=True)
    for sibling in sorted(path.parent.glob(f"{path.name}.*")):
        if re.fullmatch(r"(\.(wal|checkpoint|recovery))+", sibling.name.removeprefix(path.name)):
            sibling.unlink()
