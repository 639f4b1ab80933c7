"""The database file in use and the connections to it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from etcray_storage.errors import OperatingError
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.engine import MEMORY_LIMIT_MIB, Engine
from etcray_storage.files.syncing import sync_directory
from etcray_storage.mvcc.tables.generations import generation_path, wal_path
from etcray_storage.mvcc.tables.layout import (
    LARGE_BYTES_MIN,
    SLOW_BYTES_MIN,
    choose_compression,
    compresses_all,
    large_values_bytes,
)
from etcray_storage.protocol.limits import FLUSH_ROWS


class TableFile:
    """One open generation. `writer` requires the tables' write lock; every other job takes its own cursor."""

    def __init__(self, directory: Path, number: int, memory_limit_mib: int = MEMORY_LIMIT_MIB) -> None:
        self.number = number
        self.path = generation_path(directory, number)
        self.memory_limit_mib = memory_limit_mib
        self._root = Engine.open(self.path, memory_limit_mib, row_group_rows=FLUSH_ROWS)
        self.writer = self._root.cursor()
        self.idle: list[Engine] = []
        """Connections that short reads reuse; changed under the tables' read lock."""
        self._large_bytes = self.wal_bytes()
        """The large bytes written since the last checkpoint (see `layout`); an inherited WAL counts
        in full."""
        choose_compression(self.writer, self._large_bytes)
        self.compresses_all = compresses_all(self.writer)
        self.is_stale = False
        """A checkpoint has written large values since the file was opened. DuckDB 2.0 reads such a row group
        2,048 values at a time, until it has loaded it from the file: 25 ms for one value instead of 1 ms."""
        self.readers = 0
        """Reads under way on connections of their own; changed under the tables' read lock."""
        self.is_retired = False
        """Once this is set, no new read may begin, and the last reader closes the file."""

    def new_cursor(self) -> Engine:
        """A new connection, which the caller closes."""
        return self._root.cursor()

    @contextmanager
    def cursor(self) -> Iterator[Engine]:
        engine = self.new_cursor()
        try:
            yield engine
        finally:
            engine.close()

    def size_bytes(self) -> int:
        return _bytes_of(self.path) + self.wal_bytes()

    def wal_bytes(self) -> int:
        return _bytes_of(wal_path(self.path))

    def will_write(self, large_bytes: int) -> None:
        """Choose the compression for the rows since the last checkpoint, including the ones about to be
        written."""
        self._large_bytes += large_bytes
        choose_compression(self.writer, self._large_bytes)

    @property
    def has_slow_values(self) -> bool:
        """Whether many large values are compressed, so that reading one of them is slow."""
        if not self.compresses_all:
            return False
        with self.cursor() as engine:
            return large_values_bytes(engine) >= SLOW_BYTES_MIN

    def checkpoint(self) -> None:
        """No write may run meanwhile. After a StorageFullError the file is intact, but may have to be
        reopened: see `is_usable`."""
        check_free_space(self.path.parent, self.wal_bytes())
        with self.cursor() as engine:
            engine.execute("CHECKPOINT")
        self.checkpointed()
        sync_directory(self.path.parent)

    def checkpointed(self) -> None:
        """Note that the WAL is empty."""
        self.is_stale |= self._large_bytes >= LARGE_BYTES_MIN
        self._large_bytes = 0

    def is_usable(self) -> bool:
        """See `Engine.is_usable`."""
        with self.cursor() as engine:
            return engine.is_usable()

    def opened_again(self) -> TableFile:
        """Open the same file again, after this instance was closed."""
        return TableFile(self.path.parent, self.number, self.memory_limit_mib)

    def retire(self, checkpoint: bool) -> None:
        """Close it, now or when its last reader is done."""
        if self.readers:
            self.is_retired = True
        else:
            self.close(checkpoint)

    def close(self, checkpoint: bool = True) -> None:
        """If there is no room for a checkpoint, the WAL stays, and is read again at the next start."""
        with suppress(OperatingError):  # the file may be invalidated
            if checkpoint and self.wal_bytes():
                self.checkpoint()
        with suppress(OperatingError):
            self._root.execute("PRAGMA disable_checkpoint_on_shutdown")
        for engine in (*self.idle, self.writer, self._root):
            engine.close()


def _bytes_of(path: Path) -> int:
    """A file's size; 0 if it is missing, since a checkpoint, rewrite or snapshot may remove it at
    any moment."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
