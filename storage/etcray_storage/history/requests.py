"""The audit log: the newest client requests, up to a size limit.

It is independent of the history's revisions. Batches from the gateways are kept in memory and in an
append-only file, until there are enough for a Parquet file. The oldest Parquet file is removed when the limit
is exceeded. A power loss may lose the newest requests.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.parquet as parquet

from etcray_storage.files.atomic import replacing
from etcray_storage.files.engine import translated
from etcray_storage.files.syncing import sync_file
from etcray_storage.history.rows import REQUESTS_SCHEMA, Requests
from etcray_storage.protocol.limits import MIB

REQUESTS: Final = "requests"
"""The name of its directory, inside the history's."""
HISTORY_REQUESTS_FILE_BYTES: Final = 16 * MIB
"""Requests are sealed into a file at this size, or at a quarter of the limit if that is less."""
TABLES_MAX: Final = 64
"""More in-memory tables than this are concatenated, because each adds to a query's cost."""
_TAIL: Final = "tail.arrow"
_NUMBER: Final = "[0-9]" * 10
"""The name of a sealed file. Files with other names are the user's, and are neither read nor removed."""


class RequestLog:
    """One process at a time may use the log, from any of its threads."""

    def __init__(self, directory: Path, bytes_max: int) -> None:
        """Open the log in a history's directory, with the requests of earlier processes. Raises
        OperatingError."""
        self._directory: Final = directory / REQUESTS
        self._bytes_max: Final = bytes_max
        self._file_bytes: Final = min(HISTORY_REQUESTS_FILE_BYTES, bytes_max // 4)
        self._lock: Final = threading.Lock()
        self._is_whole = False
        """Whether the append-only file is intact. False during a write, and therefore after a failed one."""
        self._leaving: list[Path] = []
        """Dropped files that running queries may still read. They are removed when the next files are
        dropped."""
        with translated(f"open {self._directory}"):
            self._directory.mkdir(mode=0o700, exist_ok=True)
            for unfinished in self._directory.glob(f"{_NUMBER}.new"):
                unfinished.unlink()
            self._files = sorted(self._directory.glob(f"{_NUMBER}.parquet"))
            self._tables = [pa.Table.from_batches([batch]) for batch in _batches(self._directory / _TAIL)]
            self._begin()

    def append(self, rows: pa.Table) -> None:
        """Raises OperatingError if the disk is full; the rows are then lost."""
        with self._lock, translated(f"write to {self._directory}"):
            if not self._is_whole:
                self._begin()
            self._is_whole = False
            self._writer.write_table(rows)
            self._file.flush()
            self._tables.append(rows)
            if len(self._tables) > TABLES_MAX:
                self._tables = [pa.concat_tables(self._tables).combine_chunks()]
            if sum(table.nbytes for table in self._tables) >= self._file_bytes:
                self._seal()
            self._is_whole = True

    def snapshot(self) -> Requests:
        with self._lock:
            tables = [REQUESTS_SCHEMA.empty_table(), *self._tables]
            return Requests([str(path) for path in self._files], pa.concat_tables(tables))

    def close(self) -> None:
        """This is idempotent."""
        with suppress(OSError):
            self._writer.close()
            self._file.close()

    def _begin(self) -> None:
        """Start a new append-only file with the rows that are in memory."""
        path = self._directory / _TAIL
        temporary = path.with_suffix(".new")
        with replacing(path, temporary, durable=False):
            self._file = temporary.open("wb")
            os.fchmod(self._file.fileno(), 0o600)
            self._writer = pa.ipc.new_stream(self._file, REQUESTS_SCHEMA)
            for table in self._tables:
                self._writer.write_table(table)
            self._file.flush()
        self._is_whole = True

    def _seal(self) -> None:
        number = int(self._files[-1].stem) + 1 if self._files else 1
        path = self._directory / f"{number:010}.parquet"
        temporary = path.with_suffix(".new")
        with replacing(path, temporary, durable=False):
            parquet.write_table(pa.concat_tables(self._tables), temporary, compression="zstd")
            os.chmod(temporary, 0o400)
            sync_file(temporary)
        self._files.append(path)
        self._tables = []
        self.close()
        self._begin()
        for leaving in self._leaving:
            leaving.unlink()
        self._leaving = []
        while sum(file.stat().st_size for file in self._files) > self._bytes_max - self._file_bytes:
            self._leaving.append(self._files.pop(0))


def _batches(path: Path) -> Iterator[pa.RecordBatch]:
    """The complete batches in a file that may end with a torn write."""
    with suppress(OSError, pa.ArrowInvalid), pa.OSFile(str(path)) as file:
        yield from pa.ipc.open_stream(file)
