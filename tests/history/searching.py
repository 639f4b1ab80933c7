"""Searching all files for a secret: their bytes, and what Parquet and DuckDB files decode to."""

import shutil
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as parquet

ATTEMPTS = 50


def secret(name):
    """Repetitive, so that every compression hides it from a search of the bytes."""
    return f"canary-{name}-".encode() * 20


def files_with(wanted, root):
    """Paths relative to the root. Files may be in use, and may disappear meanwhile."""
    found = []
    for path in sorted(Path(root).rglob("*")):
        with suppress(FileNotFoundError):
            if path.is_file() and _holds(path, wanted):
                found.append(str(path.relative_to(root)))
    return found


def _holds(path, wanted):
    """The copy of a database that is being written may be torn, or may not match its WAL."""
    for _ in range(ATTEMPTS - 1):
        with suppress(duckdb.Error):
            return _copy_holds(path, wanted)
        time.sleep(0.1)
    return _copy_holds(path, wanted)


def _copy_holds(path, wanted):
    content = path.read_bytes()
    if wanted in content:
        return True
    if content.startswith(b"PAR1") and content[4:].endswith(b"PAR1"):  # a new file has only the first
        return _has(parquet.read_table(pa.BufferReader(content)), wanted)
    if content[8:12] == b"DUCK":
        with tempfile.TemporaryDirectory() as scratch:
            copy = Path(scratch, "copy.duckdb")
            copy.write_bytes(content)
            with suppress(FileNotFoundError):
                shutil.copy(f"{path}.wal", f"{copy}.wal")
            with duckdb.connect(copy) as database:
                names = [name for (name,) in database.sql("SHOW TABLES").fetchall()]
                return any(_has(database.sql(f'FROM "{name}"').to_arrow_table(), wanted) for name in names)
    return False


def _has(table, wanted):
    cells = (cell for column in table.columns for cell in column.to_pylist())
    return any(wanted in (cell if isinstance(cell, bytes) else str(cell).encode()) for cell in cells)
