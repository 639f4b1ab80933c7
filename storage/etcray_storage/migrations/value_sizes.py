"""Adds the table `value_sizes` (see `mvcc.tables.layout`), or the rows that it lacks.

Releases without that table ignore it: they append revisions without sizes, and their rewrites drop it. The
file is changed in place, because a copy may not fit on the disk. The sizes are added in one transaction.
Creating the table takes one checkpoint, which a power loss endangers no more than a running member's.
"""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa

from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.mvcc.columns import CHUNK_ROWS
from etcray_storage.mvcc.tables.generations import clean, newest_generation, wal_path
from etcray_storage.mvcc.tables.layout import VALUE_SIZE, count_rows
from etcray_storage.mvcc.tables.schema import CREATE_SIZES, read_meta
from etcray_storage.mvcc.tables.table_file import TableFile


def add_value_sizes(directory: Path) -> None:
    """Reads each value without a size once. The sizes are durable when this returns. Raises as `Tables.open`
    does."""
    if not directory.exists() or not (number := newest_generation(directory)):
        return
    clean(directory)
    file = TableFile(directory, number)
    try:
        read_meta(file.writer)  # refuses a newer format
        _complete(file)
    finally:
        file.close(checkpoint=False)
    if (wal := wal_path(file.path)).exists():
        sync_file(wal)  # an interrupted run may have written its commit without syncing it
    sync_directory(directory)


def _complete(file: TableFile) -> None:
    engine = file.writer
    lacks_table = not engine.query("SELECT 1 FROM duckdb_tables() WHERE table_name = 'value_sizes'")
    if lacks_table:
        engine.execute(CREATE_SIZES)
    revisions, known = count_rows(engine)
    if lacks_table or known == 0 < revisions:
        file.checkpoint()  # no WAL holds both the creation of a table and its rows: see `schema`
    if known < revisions:
        with file.cursor() as source:
            sql = f"SELECT {VALUE_SIZE}::INTEGER FROM revisions WHERE rowid >= {known}"
            sizes = pa.Table.from_batches(source.stream(sql, CHUNK_ROWS))
        engine.insert("value_sizes", sizes)
