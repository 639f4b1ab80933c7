"""Turns log segments of format 1 back into journals, from which the log makes new segments in its own time.

Such a segment has the table `records`, with each row of its journal as one BLOB. The rows are copied byte for
byte, so the checksum chain and the high-water mark stay valid. The oldest segments continue in `records_1`,
`records_2` and so on, and may have a WAL or no rows.

One segment is converted at a time, so the disk needs space for one:

1. Its journal is written and synced. Every release discards a journal that has a segment, so a crash up to
   here changes nothing.
2. The segment is removed, which makes the journal count.
3. Its WAL is removed, but only once step 2 is durable: without its WAL the segment would lack rows.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.engine import Engine
from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.log.journal import Journal, journal_numbers, journal_path
from etcray_storage.log.preallocation import PreallocatedFiles
from etcray_storage.log.record import Row, decode_header, decode_row, row_checksum
from etcray_storage.log.recovery import file_numbers, open_directory, reading, remove_void_files
from etcray_storage.log.segment import SegmentDatabase, remove_database, segment_numbers, segment_path
from etcray_storage.support.progress import Job

_BATCH_ROWS: Final = 32


def convert_blob_segments(directory: Path, job: Job) -> None:
    """The result is durable when this returns. A damaged segment is left unchanged. Raises as `Log.open`
    does, or StorageFullError."""
    if not directory.exists() or not file_numbers(directory):
        return
    with closing(open_directory(directory)) as mark_file, closing(SegmentDatabase()) as database:
        remove_void_files(directory, mark_file.mark.first_segment)
        numbers = sorted(segment_numbers(directory))
        job.begin_share("converts its log", len(numbers))
        for done, number in enumerate(numbers, start=1):
            if _copy_if_blobs(database.engine(), directory, number):
                segment_path(directory, number).unlink()
                sync_directory(directory)
            job.reach(done)
        for number in journal_numbers(directory):
            remove_database(segment_path(directory, number))
        sync_directory(directory)
        # Releases that know only format 1 must refuse the directory, or they would take a segment for damage.
        mark_file.rewrite()


def _copy_if_blobs(engine: Engine, directory: Path, number: int) -> bool:
    """Write the journal of a segment of format 1. Returns False for any other segment."""
    path = segment_path(directory, number)
    with reading(path):
        engine.attach(path, "old")
        tables = engine.query("SELECT table_name FROM duckdb_tables() WHERE database_name = 'old'")
    has_blobs = ("records",) in tables
    if has_blobs:
        _write_journal(directory, number, _checked_rows(engine, path, len(tables)))
    engine.detach("old")
    return has_blobs


def _write_journal(directory: Path, number: int, rows: Iterator[Row]) -> None:
    path = journal_path(directory, number)
    try:
        journal = Journal.create(directory, number, PreallocatedFiles(directory, 0), is_synced=False)
        with closing(journal):
            for row in rows:
                journal.append(row)
        sync_file(path)
        sync_directory(directory)
    except BaseException:
        path.unlink(missing_ok=True)
        raise


def _checked_rows(engine: Engine, path: Path, tables: int) -> Iterator[Row]:
    """The checksums are verified here, because in a journal a damaged row would look like a torn write."""
    checksum = None
    with reading(path):
        for table in ("records", *(f"records_{number}" for number in range(1, tables))):
            for batch in engine.query_batches(f"SELECT record FROM old.{table}", rows_per_batch=_BATCH_ROWS):
                for (stored,) in batch:
                    row = decode_row(stored)
                    if checksum is None:
                        checksum = decode_header(row.payload).previous_checksum
                    checksum = row_checksum(checksum, row)
                    if row.checksum != checksum:
                        raise StorageCorruptError(
                            f"{path}: expected checksum {checksum:08x} of row {row.sequence} and those "
                            f"before it, found {row.checksum:08x}"
                        )
                    yield row
