"""The tables' current file, which can be replaced or reopened while reads continue.

A rewrite creates a new file. Reads of the old one finish, and the last of them closes it, because DuckDB
closes all connections of an instance together with the first.

After a checkpoint on a full disk, the file and its WAL are intact, but DuckDB invalidates the file and will
not open it twice. So new reads are blocked, running ones end, and the file is closed and reopened.

It is also reopened, if no long read is running, to speed up reads of large values: see `TableFile.is_stale`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Condition
from typing import Final, TypeVar

from etcray_storage.errors import StorageFullError
from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.rows import TablesClosedError
from etcray_storage.mvcc.tables.table_file import TableFile

T = TypeVar("T")

REFRESH_WAIT_SECONDS: Final = 0.05
"""A refresh waits this long for the reads under way, and otherwise leaves the file as it is."""
REOPEN_WAIT_SECONDS: Final = 1.0
"""A long read waits this long for a file that is being reopened."""


class CurrentFile:
    """`replace`, checkpoints, `refresh` and `close` require the tables' write lock."""

    def __init__(self, file: TableFile) -> None:
        self._file = file
        self._changed = Condition()
        """Notified when a read ends or the file is reopened. Its lock is held only to access the fields."""
        self._is_reopening = False
        self._is_closed = False
        self._long_readers = 0
        self.reopenings_when_full = 0
        """A reopening is counted before the connections are closed."""

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    @property
    def file(self) -> TableFile:
        """The current file. The caller must prevent its replacement."""
        return self._file

    def size_bytes(self) -> int:
        with self._changed:  # a rewrite removes the file only after it is replaced
            return self._file.size_bytes()

    def read(self, job: Callable[[Engine], T]) -> T:
        """A short read, beside any others. It waits while the file is reopened. Raises TablesClosedError."""
        while True:
            with self._changed:
                self._changed.wait_for(lambda: not self._is_reopening)
                if self._is_closed:
                    raise TablesClosedError
                file = self._file
                engine = file.idle.pop() if file.idle else file.new_cursor()
                file.readers += 1
            try:
                return job(engine)
            except StorageFullError:
                if engine.is_usable():
                    raise
            finally:
                with self._changed:
                    file.idle.append(engine)
                    self._end_read(file)
            with self._changed:
                while self._file is file and not self._is_closed:
                    self._changed.wait()

    def _end_read(self, file: TableFile) -> None:
        file.readers -= 1
        if file.is_retired and not file.readers:
            file.close(checkpoint=False)
        self._changed.notify_all()

    @contextmanager
    def reading(self) -> Iterator[Engine | None]:
        """A connection for a long read, which holds no lock. None if the tables are closed or temporarily
        unreadable; if that happens during the block, the block ends early without an error."""
        with self._changed:
            self._changed.wait_for(lambda: not self._is_reopening, REOPEN_WAIT_SECONDS)
            file = self._file
            engine = None if self._is_closed or self._is_reopening else file.new_cursor()
            file.readers += engine is not None
            self._long_readers += engine is not None
        if engine is None:
            yield None
            return
        try:
            yield engine
        except StorageFullError:
            if engine.is_usable():
                raise
        finally:
            engine.close()
            with self._changed:
                self._long_readers -= 1
                self._end_read(file)

    def replace(self, file: TableFile) -> None:
        """Switch to a new file."""
        with self._changed:
            old, self._file = self._file, file
            old.retire(checkpoint=False)

    def checkpoint(self) -> None:
        """Raises StorageFullError; the WAL stays then, and the file remains usable."""
        with self._reopening_if_full():
            self._file.checkpoint()

    @contextmanager
    def committing_by_checkpoint(self) -> Iterator[None]:
        """See `Engine.committing_by_checkpoint`. After a StorageFullError the file is usable."""
        with self._reopening_if_full(), self._file.writer.committing_by_checkpoint():
            yield
        if not self._file.wal_bytes():
            self._file.checkpointed()

    @contextmanager
    def _reopening_if_full(self) -> Iterator[None]:
        try:
            yield
        except StorageFullError:
            if not self._file.is_usable():
                self.reopenings_when_full += 1
                self._reopen(None)
            raise

    def refresh(self) -> None:
        """Reopen the file, unless a long read is under way. Nobody may use `file` meanwhile. Raises
        StorageFullError as `checkpoint` does."""
        if not self._is_closed and self._wait_for_readers():
            if self._file.wal_bytes():  # or reads would wait while it is replayed
                self.checkpoint()
            self._reopen(REFRESH_WAIT_SECONDS)

    def _wait_for_readers(self) -> bool:
        with self._changed:
            return self._changed.wait_for(lambda: not self._long_readers, REFRESH_WAIT_SECONDS)

    def _reopen(self, wait_seconds: float | None) -> None:
        try:
            with self._changed:
                self._is_reopening = True
                if not self._changed.wait_for(lambda: not self._file.readers, wait_seconds):
                    return
            self._file.close(checkpoint=False)
            self._file = self._file.opened_again()
        finally:
            with self._changed:
                self._is_reopening = False
                self._changed.notify_all()

    def drop_cache(self) -> bool:
        """Evict DuckDB's cache, so that reads come from disk. Does nothing and returns False during
        a read."""
        with self._changed:
            if self._is_closed or self._file.readers:
                return False
            self._file.writer.drop_cache()
            return True

    def close(self) -> None:
        with self._changed:
            if not self._is_closed:
                self._is_closed = True
                self._file.retire(checkpoint=True)
