"""The wrapper around DuckDB for a member's files.

The rest of storage relies on these rules and workarounds:

- One `Engine` is one connection; threads do not share one. `cursor()` opens another connection to the same
  instance for another thread.
- Memory and threads are bounded, because several members share a machine; DuckDB's defaults are 80 % of the
  memory and all cores for each instance. Nothing is spilled to the disk, which may be full just when a member
  has to start. The WAL's content stays in memory until the next checkpoint.
- The memory limit bounds DuckDB's cache, and fails no statement. A read that needs more is repeated with a
  higher limit. A write cannot be repeated, since DuckDB invalidates a file whose checkpoint failed, so the
  limit is lifted during writes. Callers bound their size.
- Checkpoints happen only on request, never at DuckDB's own threshold, which would stall a commit for 85 ms.
- A checkpoint leaves row groups as they are, and begins a new one. DuckDB would merge small ones until they
  are full; but it reads and writes 2,048 values at once, so their size in bytes matters too.
- A failed statement aborts its transaction, and a COMMIT of an aborted transaction *succeeds* while rolling
  back. So `transaction` rolls back explicitly on any exception, and only a commit whose every statement
  returned counts as durable.
- After an I/O error the files' state is unknown: it becomes `StorageFatalError`, and the process must exit. A
  full disk (`StorageFullError`) can be waited out, and damage (`StorageCorruptError`) cannot. `file_errors`
  recognizes DuckDB's messages for them.
- Files are written in the format of the oldest DuckDB that `pyproject.toml` allows, so that a DuckDB upgrade
  can be rolled back.
- DuckDB never syncs a directory. Call `syncing.sync_directory` after creating, renaming or removing a file.
- DuckDB's lock on a file is lost when the process opens and closes that file by other means. So never open a
  live database file; the data directory's own lock file is what excludes other processes.
"""

from __future__ import annotations

import ctypes
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Condition
from typing import Any, Final, TypeVar

import duckdb
import pyarrow as pa

from etcray_storage.errors import StorageMemoryError
from etcray_storage.files.file_errors import failure, is_damage, is_full, refusal
from etcray_storage.support.hidden_packages import hidden

Row = tuple[Any, ...]
_Batch = TypeVar("_Batch", list[Row], pa.RecordBatch)

_PURGED_AT_ONCE_BYTES: Final = 1 << 30


def _reuse_freed_memory() -> None:
    """Where the process runs with jemalloc, let large free regions decay like small ones.

    Its first arena returns every free region of 8 MiB to the system at once, whatever `oversize_threshold`
    says, so `MALLOC_CONF` cannot change this. Copying large values then costs a page fault for every 4 KiB: a
    third of a leader's CPU time."""
    mallctl = getattr(ctypes.CDLL(None), "mallctl", None)
    if mallctl is not None:
        size = ctypes.c_size_t(_PURGED_AT_ONCE_BYTES)
        length = ctypes.c_size_t(ctypes.sizeof(size))
        mallctl(b"arena.0.oversize_threshold", None, None, ctypes.byref(size), length)


def configure_arrow() -> None:
    """Reduce Arrow's memory use in a long-lived process with many threads.

    Arrow uses the system's allocator, because its own keeps memory that one thread allocated and another
    freed: 545 MiB on a leader after 1,000,000 puts. If that allocator is jemalloc, it is also tuned for large
    values.

    Arrow is also kept from importing pandas, which it would do for its first array, at a cost of 0.3 s of CPU
    and tens of MiB in each member. Other code may still import pandas.
    """
    pa.set_memory_pool(pa.system_memory_pool())
    _reuse_freed_memory()
    with hidden("pandas"):
        pa.array([0])


MEMORY_LIMIT_MIB: Final = 80
"""The limit of an idle instance. DuckDB fills it with blocks that the operating system caches anyway, so it
is low, and raised for statements that need more."""

MEMORY_LIMIT_MIB_MAX: Final = 1 << 24
"""This is more than any machine has. If a read fails at this limit, the system refused the memory."""

LONG_WRITE_SECONDS: Final = 0.5
"""Scans wait for a write that takes longer, since the cache is unlimited meanwhile."""

LIFT_WAIT_SECONDS: Final = 30.0
LIFT_RETRY_SECONDS: Final = 0.005
"""Lifting the memory limit is tried for this long, and this often, while reads hold all memory."""

BATCH_ROWS: Final = 64
"""The default number of rows that are converted to Python objects at once."""

WIDE_BATCH_ROWS: Final = 128
"""This many of the largest keys or values fit into an Arrow array, which holds 2 GiB."""

ROW_GROUP_ROWS: Final = 122_880
"""This is DuckDB's default."""

STORAGE_VERSION: Final = "v2.0.0"
"""The DuckDB storage version in which files are written."""

_COMMON_SETTINGS: Final = (
    "SET python_enable_replacements = false",
    "SET autoinstall_known_extensions = false",
    "SET autoload_known_extensions = false",
    "SET temp_directory = ''",
    "SET max_vacuum_tasks = 0",
)

_COMMIT_TO_WAL: Final = (
    "SET wal_autocheckpoint = '1TB'",
    "SET auto_checkpoint_skip_wal_threshold = 1000000000000",
)
_COMMIT_BY_CHECKPOINT: Final = ("SET wal_autocheckpoint = '1B'", "SET auto_checkpoint_skip_wal_threshold = 0")

_SETTINGS: Final = (*_COMMIT_TO_WAL, *_COMMON_SETTINGS)

NO_WAL: Final = "RECOVERY_MODE 'no_wal_writes'"
"""An option of `attach`: only checkpoints write to the file."""

_NO_LIMIT: Final = "-1"
_UNSYNCED: Final = "SET fsync_mode = 'NONE'"
_SCRATCH_SETTINGS: Final = (_UNSYNCED, *_COMMON_SETTINGS)

# A write or sync that fails inside a commit comes as a TransactionException, "Failed to commit: ...".
_STORAGE_FAILURES: Final = (
    duckdb.IOException,
    duckdb.FatalException,
    duckdb.InternalException,
    duckdb.TransactionException,
)


class _Memory:
    """The memory limit of one instance, shared by its connections."""

    def __init__(self, base_mib: int | None) -> None:
        self.changed = Condition()
        """Guards the fields. Notified when the last write has ended."""
        self.base_mib = base_mib or MEMORY_LIMIT_MIB_MAX
        self.granted_mib = 0
        """Memory above the base that running reads were granted."""
        self.writes = int(base_mib is None)
        """The number of active `Engine.writing` blocks; one more if the instance never has a limit."""
        self.writing_since = 0.0


class Engine:
    """One connection to one DuckDB instance. Not thread-safe: use `cursor()` for another thread."""

    def __init__(self, connection: duckdb.DuckDBPyConnection, memory: _Memory) -> None:
        self._connection = connection
        self._memory = memory
        self._parsed: dict[str, duckdb.Statement] = {}

    @classmethod
    def open(
        cls,
        path: Path | None,
        memory_limit_mib: int | None = MEMORY_LIMIT_MIB,
        scratch: bool = False,
        checkpoint_on_close: bool = True,
        row_group_rows: int = ROW_GROUP_ROWS,
    ) -> Engine:
        """Open or create the database at `path`; None opens one in memory, to attach others to.

        `memory_limit_mib` may be None for an instance that only writes. `scratch` is for a file that is built
        in bulk and used only once complete: it has no WAL, and its builder calls `sync_file` after `close`.
        Without `checkpoint_on_close`, neither closing nor detaching rewrites a file, so a suspect one stays
        as it was. `row_group_rows`, a multiple of 2,048, applies to new row groups only.

        Raises StorageCorruptError for a damaged file, StorageBusyError for one that another process has open,
        or another error of `file_errors.refusal`.
        """
        config: dict[str, str | bool | int | float | list[str]] = {
            "threads": 1,
            "memory_limit": _NO_LIMIT if memory_limit_mib is None else f"{memory_limit_mib}MiB",
            "preserve_insertion_order": True,
            "storage_compatibility_version": STORAGE_VERSION,
        }
        with translated(f"open {path}"):
            try:
                connection = duckdb.connect(config=config)
            except duckdb.Error as e:
                if path is None:
                    raise
                raise refusal(path, e) from e
            for setting in _SCRATCH_SETTINGS if scratch else _SETTINGS:
                connection.execute(setting)
            if not checkpoint_on_close:
                connection.execute("SET checkpoint_on_detach = 'DISABLED'")
                connection.execute("PRAGMA disable_checkpoint_on_shutdown")
        engine = cls(connection, _Memory(memory_limit_mib))
        if path is not None:
            try:
                with engine.writing():
                    # Only ATTACH accepts a row group size.
                    engine.attach(path, "file", row_group_rows, [NO_WAL] if scratch else [])
                    engine.execute("USE file")
                    engine.detach("memory")  # so that cursors find the file's tables, too
            except BaseException:
                engine.close()
                raise
        return engine

    def cursor(self) -> Engine:
        """Another connection to the same instance."""
        return Engine(self._connection.cursor(), self._memory)

    def attach(
        self, path: Path, name: str, row_group_rows: int = ROW_GROUP_ROWS, options: Sequence[str] = ()
    ) -> None:
        """Open or create another database file in this instance, as `name`. Raises as `open` does."""
        listed = ", ".join((f"ROW_GROUP_SIZE {row_group_rows:d}", *options))
        try:
            with self.writing():  # it replays the WAL
                self._connection.execute(f"ATTACH {_quoted(path)} AS {name} ({listed})")
        except duckdb.Error as e:
            raise refusal(path, e) from e

    def detach(self, name: str) -> None:
        """Close an attached database. No other connection may be in a statement on it."""
        self.execute(f"DETACH {name}")

    def execute(self, sql: str, parameters: Sequence[object] = ()) -> None:
        """Run a statement and discard its result. Outside `transaction` it commits durably before
        it returns."""
        with translated(sql), self.writing():
            self._connection.execute(sql, parameters)

    def query(self, sql: str, parameters: Sequence[object] = ()) -> list[Row]:
        """Run a statement that changes no table, and fetch everything (an open result would own the
        connection)."""
        return self._fetch_all(sql, lambda: self._connection.execute(sql, parameters).fetchall())

    def query_often(self, sql: str, parameters: Sequence[object]) -> list[Row]:
        """This works like `query`, but caches the parsed statement, which saves a quarter of the cost of
        reading one row."""

        def fetch() -> list[Row]:
            if sql not in self._parsed:
                (self._parsed[sql],) = self._connection.extract_statements(sql)
            return self._connection.execute(self._parsed[sql], parameters).fetchall()

        return self._fetch_all(sql, fetch)

    def _fetch_all(self, sql: str, fetch: Callable[[], list[Row]]) -> list[Row]:
        with translated(sql):
            return [row for rows in self._with_enough_memory(lambda: iter([fetch()])) for row in rows]

    def query_batches(
        self, sql: str, parameters: Sequence[object] = (), rows_per_batch: int = BATCH_ROWS
    ) -> Iterator[list[Row]]:
        """Fetch a query's rows in batches; the connection is busy until the end. The row order must be
        deterministic: see `_with_enough_memory`."""

        def read() -> Iterator[list[Row]]:
            result = self._connection.execute(sql, parameters)
            while rows := result.fetchmany(rows_per_batch):
                yield rows

        with translated(sql):
            yield from self._with_enough_memory(read)

    def stream(self, sql: str, rows_per_batch: int) -> Generator[pa.RecordBatch, None, None]:
        """This works like `query_batches`, but yields Arrow batches. Once a batch is too large for Arrow, the
        rest have only WIDE_BATCH_ROWS rows."""

        def read() -> Iterator[pa.RecordBatch]:
            with self._connection.sql(sql).to_arrow_reader(rows_per_batch) as reader:
                yield from reader

        given = 0
        with translated(sql):
            try:
                for batch in self._with_enough_memory(read):
                    given += len(batch)
                    yield batch
                return
            except (duckdb.Error, OSError) as e:
                if "arrow_large_buffer_size" not in str(e):
                    raise
            rows_per_batch = WIDE_BATCH_ROWS
            yield from _beyond(self._with_enough_memory(read), given)

    def _with_enough_memory(self, read: Callable[[], Iterator[_Batch]]) -> Iterator[_Batch]:
        """Where the memory limit is too low for a statement, read on with a higher one.

        DuckDB reads 2,048 values of a column at once. Values are laid out so that they fit, but long keys
        are not, nor are the values in files of earlier versions."""
        memory_mib = self._memory.base_mib
        given = 0
        with ExitStack() as grants:
            while True:
                try:
                    for batch in _beyond(read(), given):
                        given += len(batch)
                        yield batch
                    return
                except (duckdb.Error, OSError) as e:
                    if not _is_out_of_memory(e) or memory_mib * 2 > MEMORY_LIMIT_MIB_MAX:
                        raise
                grants.enter_context(self._more_memory(memory_mib))
                memory_mib *= 2

    @contextmanager
    def _more_memory(self, more_mib: int) -> Iterator[None]:
        """Raise the instance's limit by this much for the block, beside what other reads were granted."""
        memory = self._memory
        with memory.changed:
            self._lift_limit()
            memory.granted_mib += more_mib
            self._limit_memory()
        try:
            yield
        finally:
            with memory.changed:
                memory.granted_mib -= more_mib
                self._limit_memory()

    @contextmanager
    def writing(self) -> Iterator[None]:
        """The instance has no memory limit during this block. Every method that may write uses it. Changing
        the limit takes time, so put one block around several of their calls."""
        memory = self._memory
        with memory.changed:
            self._lift_limit()
            memory.writes += 1
            if memory.writes == 1:
                memory.writing_since = time.monotonic()
        try:
            yield
        finally:
            with memory.changed:
                memory.writes -= 1
                if not memory.writes:
                    self._limit_memory()
                    memory.changed.notify_all()

    def wait_for_long_write(self) -> None:
        """A scan calls this between two of its statements; see LONG_WRITE_SECONDS."""
        memory = self._memory
        with memory.changed:
            if memory.writes and time.monotonic() - memory.writing_since > LONG_WRITE_SECONDS:
                memory.changed.wait()

    def _lift_limit(self) -> None:
        """Even this statement needs 2 KiB within the old limit, so it may have to wait until a read frees
        some. Call under the memory's lock. Raises StorageMemoryError after LIFT_WAIT_SECONDS."""
        memory, deadline = self._memory, time.monotonic() + LIFT_WAIT_SECONDS
        while not memory.writes:
            try:
                self._connection.execute(f"SET memory_limit = '{_NO_LIMIT}'")
                return
            except duckdb.OutOfMemoryException as e:
                if time.monotonic() >= deadline:
                    raise failure("lift the memory limit", e, StorageMemoryError) from e
            except duckdb.Error:  # an invalidated instance: the next statement will report it
                return
            memory.changed.wait(LIFT_RETRY_SECONDS)

    def _limit_memory(self) -> None:
        """Set the limit to the granted amount, or higher if more cannot be evicted, such as the WAL's rows.
        Call under the memory's lock."""
        memory = self._memory
        limit_mib = memory.base_mib + memory.granted_mib
        with suppress(duckdb.Error):  # the instance is closed or invalidated
            while not memory.writes:  # ends when the limit exceeds what is in use
                with suppress(duckdb.OutOfMemoryException):
                    self._connection.execute(f"SET memory_limit = '{limit_mib}MiB'")
                    return
                limit_mib *= 2

    def append(self, table: str, rows: Sequence[Row]) -> None:
        """Append a few rows. Up to about 100 rows this costs half of `insert`, beyond it twice."""
        with translated(f"append to {table}"), self.writing():
            appender = self._connection.appender(table)
            appender.append_rows(rows)
            appender.flush()

    def insert(self, table: str, rows: pa.Table | pa.RecordBatchReader, columns: str = "*") -> None:
        """Append Arrow rows to a table. `columns` selects from them the table's columns, in order."""
        with translated(f"insert into {table}"), self.writing():
            self._connection.register("arrow_rows", rows)
            try:
                self._connection.execute(f"INSERT INTO {table} SELECT {columns} FROM arrow_rows")
            except BaseException:
                with suppress(duckdb.Error):  # in an aborted transaction; the rollback unregisters, too
                    self._connection.unregister("arrow_rows")
                raise
            self._connection.unregister("arrow_rows")

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Commit at the end of the block, or roll back on an exception. Until then DuckDB holds about three
        copies of the written data in memory."""
        with self.writing():
            self.execute("BEGIN TRANSACTION")
            try:
                yield
            except BaseException:
                with suppress(duckdb.Error):  # already invalid? The exception in flight says why
                    self._connection.execute("ROLLBACK")
                raise
            self.execute("COMMIT")

    @contextmanager
    def committing_by_checkpoint(self) -> Iterator[None]:
        """Commits in this block are made durable by a checkpoint instead of the WAL, which halves the CPU
        time of a large one. DuckDB uses the WAL after all if it cannot checkpoint just then. After a
        StorageFullError, see `is_usable`."""
        for setting in _COMMIT_BY_CHECKPOINT:
            self.execute(setting)
        try:
            yield
        finally:
            with suppress(duckdb.Error):  # the file is invalidated
                for setting in _COMMIT_TO_WAL:
                    self._connection.execute(setting)

    def drop_cache(self) -> None:
        """Evict all clean blocks of the whole instance, so that they are read from disk again.

        No other connection may be running a statement, since it would find no memory.
        """
        with translated("drop the cache"):
            try:
                with suppress(duckdb.OutOfMemoryException):
                    self._connection.execute("SET memory_limit = '1KiB'")  # less than a block: none may stay
            finally:
                with self._memory.changed:
                    self._limit_memory()

    def is_usable(self) -> bool:
        """False if DuckDB has invalidated the file, as after a checkpoint on a full disk. The file is intact,
        and must be reopened."""
        try:
            self._connection.execute("USE file")
        except (duckdb.FatalException, duckdb.IOException):
            return False
        return True

    def interrupt(self) -> None:
        """Stop the statement that another thread runs on this connection."""
        self._connection.interrupt()

    def close(self) -> None:
        self._connection.close()


def _beyond(batches: Iterator[_Batch], count: int) -> Iterator[_Batch]:
    """Skip the first `count` rows."""
    for batch in batches:
        known = min(count, len(batch))
        count -= known
        if known < len(batch):
            yield batch[known:]


def _is_out_of_memory(error: Exception) -> bool:
    """Arrow's reader reports a lack of memory as an OSError."""
    return isinstance(error, duckdb.OutOfMemoryException) or (
        isinstance(error, OSError) and "Out of Memory" in str(error)
    )


def _quoted(path: Path) -> str:
    return "'" + str(path).replace("'", "''") + "'"


@contextmanager
def translated(what: str) -> Iterator[None]:
    """Translate DuckDB's and the operating system's file and memory errors to those of `errors`. After a
    StorageFullError in a checkpoint, see `Engine.is_usable`."""
    try:
        yield
    except (duckdb.Error, OSError) as e:
        if _is_out_of_memory(e):
            raise failure(what, e, StorageMemoryError) from e
        if is_full(e) or is_damage(e) or isinstance(e, (*_STORAGE_FAILURES, OSError)):
            raise failure(what, e) from e
        raise


def peek(path: Path, query: str) -> list[tuple[Any, ...]]:
    """Queries a file without changing it. Returns no rows if it is in use or unreadable."""
    try:
        with duckdb.connect(str(path), read_only=True) as connection:
            return connection.execute(query).fetchall()
    except duckdb.Error:
        return []
