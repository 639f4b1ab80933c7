"""A member's MVCC tables on disk: flushed in bulk, read for what memory lacks, and loaded at start.

Threads and locks:

- `stage` is called under the state lock; `write` by a flush; `rows`, `events` and `hash_kv` by any thread;
  `maintain`, `export_snapshot` and a `verifier`'s steps by a maintenance thread; `open`, `load`, `load_items`
  and `close` by the owner.
- Lock order: maintenance, write, the current file's. `stage` takes only the staged list's lock, so the state
  lock never waits for the disk.

Between apply and `stage`, new rows are only in the store's own columns, where the store finds them.
`take_flush` and `stage` are called together under the state lock, so no read falls in between.

A staged row must be found at any moment:

1. `rows` checks the staged list, then the disk. `write` commits, then removes rows from the list.
2. A row that `rows` did not find on the list was committed before, so the following query sees it. Checking
   the disk first would leave a gap.
3. A rewrite switches files while writes are stopped. The new file holds every row of the old one, except
   compacted rows that may no longer be read.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from threading import Lock
from typing import Final, TypeVar

from etcray_storage import errors
from etcray_storage.errors import OperatingError, StorageCorruptError, StorageFatalError, StorageFullError
from etcray_storage.files import atomic
from etcray_storage.files.disk_space import check_free_space, free_bytes
from etcray_storage.files.engine import MEMORY_LIMIT_MIB, Engine
from etcray_storage.files.syncing import sync_directory
from etcray_storage.mvcc.columns import CHUNK_ROWS
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.memory.key_index import reference_of
from etcray_storage.mvcc.rows import LoadedRows, Point, RevisionRow, StateItem, TablesClosedError
from etcray_storage.mvcc.tables import schema
from etcray_storage.mvcc.tables.current_file import CurrentFile
from etcray_storage.mvcc.tables.events import EventRows, in_range, take_piece
from etcray_storage.mvcc.tables.feed import FeedRows, feed_staged, read_feed
from etcray_storage.mvcc.tables.generations import (
    Builder,
    clean,
    newest_generation,
    publish,
    remove_generation,
    work_directory,
)
from etcray_storage.mvcc.tables.kv_hash import KvHash, hash_revisions
from etcray_storage.mvcc.tables.layout import count_rows
from etcray_storage.mvcc.tables.loading import NewestValues, loaded_rows, newest_rows
from etcray_storage.mvcc.tables.lookup import read_references, read_rows
from etcray_storage.mvcc.tables.rewrite import Rewrite
from etcray_storage.mvcc.tables.schema import Meta
from etcray_storage.mvcc.tables.snapshots.export import write_snapshot
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD, Space, quota_needs_compression
from etcray_storage.mvcc.tables.staged import first_of, insert_staged, large_bytes_of, rows_between
from etcray_storage.mvcc.tables.table_file import TableFile
from etcray_storage.mvcc.tables.verification import FindDifference, Verifier
from etcray_storage.protocol.limits import CACHE_BYTES, DISK_FREE_LOW_BYTES, KIB, MIB
from etcray_storage.protocol.types import Index, Membership, Term

TABLES_WAL_BYTES: Final = 32 * MIB
"""The tables are checkpointed once their WAL has this size, and before it would become larger: about 0.2 s of
work, and about as long to replay at the next start. DuckDB has it in memory until then."""
SKIP_WAL_BYTES: Final = 16 * MIB
"""A write with so many bytes of large values is committed by a checkpoint, which would follow it anyway."""
COUNTED_AT_OPEN_BYTES: Final = 16 * MIB
"""Larger tables are counted in the background, so that a member starts sooner: it takes about a second for a
million rows."""

_EMPTY_BYTES: Final = 12 * KIB
"""What DuckDB needs for a file without rows."""
EVENTS_BATCH_ROWS: Final = 64
"""Rows fetched at once: a piece may end after any of them."""

T = TypeVar("T")


class Tables:
    """Made by `open` or `open_installed`. Implements `rows.ValueReader`."""

    def __init__(self, directory: Path, file: TableFile) -> None:
        self._directory = directory
        self._current = CurrentFile(file)
        self._meta = schema.read_meta(file.writer)
        """What is on disk. Replaced as a whole after each commit, under the write lock."""
        self._complete_from = schema.read_complete_from(file.writer)
        """This advances before the file is swapped for one with fewer rows."""
        self._staged: tuple[Flush, ...] = ()
        """The flushes are ordered by applied index, and all are newer than `_meta`. The tuple is replaced and
        never changed, so that a reader needs no lock."""
        self._staged_lock = Lock()
        self._write_lock = Lock()
        self._maintenance_lock = Lock()
        ((newest,),) = file.writer.query("SELECT coalesce(max(main), 0) FROM revisions")
        if newest > self._meta.revision:
            raise StorageCorruptError(
                f"{file.path} holds revision {newest}, its meta row says {self._meta.revision}: "
                "rebuild this member from its peers"
            )
        revisions, sizes = count_rows(file.writer)
        if revisions != sizes:
            raise StorageCorruptError(
                f"{file.path} holds {revisions} revisions, but the sizes of {sizes}: "
                "rebuild this member from its peers"
            )
        self._space = Space(file.writer, self._meta)
        if self.size_bytes <= COUNTED_AT_OPEN_BYTES:
            self._space.count(file.writer)

    @classmethod
    def open(cls, directory: Path, memory_limit_mib: int = MEMORY_LIMIT_MIB) -> Tables:
        """Open the newest complete generation, or create the first. What a crash left is removed.

        Raises StorageCorruptError for a file that cannot be read, DataDirectoryError for one of a
        newer version. The caller holds the data directory's lock, and has run `migrations`.
        """
        directory.mkdir(parents=True, exist_ok=True)
        clean(directory)
        number = newest_generation(directory)
        if number == 0:
            builder = Builder(directory, "new")
            schema.insert_meta(builder.engine, schema.EMPTY)
            number = publish(builder.finish(), directory)
        file = TableFile(directory, number, memory_limit_mib)
        try:
            return cls(directory, file)
        except BaseException:
            file.close(checkpoint=False)
            raise

    @classmethod
    def open_installed(cls, directory: Path, prepared: Path) -> Tables:
        """Replace the tables in `directory`, which are closed by now, by those of a `StreamReceiver`."""
        publish(prepared, directory)
        return cls.open(directory)

    # --- what is on disk ------------------------------------------------------------------------

    @property
    def applied_index(self) -> Index:
        return self._meta.applied_index

    @property
    def applied_term(self) -> Term:
        return self._meta.applied_term

    @property
    def revision(self) -> int:
        return self._meta.revision

    @property
    def compact_revision(self) -> int:
        return self._meta.compact_revision

    @property
    def membership(self) -> Membership:
        return self._meta.membership

    @property
    def size_bytes(self) -> int:
        """The size of the file and its WAL."""
        return self._current.size_bytes()

    @property
    def live_bytes(self) -> int:
        """The uncompressed size of all that is not compacted: see `space`."""
        return self._space.live_bytes

    @property
    def size_in_use_bytes(self) -> int:
        """What the quota counts: `live_bytes`, or the size on disk if compression makes that smaller. Never
        0, which an API would leave out."""
        return min(max(self.live_bytes, _EMPTY_BYTES), self.size_bytes)

    def bootstrap(self, membership: Membership) -> None:
        """Store the founders of a cluster, before its first entry."""
        with self._write_lock:
            assert self.applied_index == 0, f"bootstrap at applied index {self.applied_index}"
            meta = self._meta._replace(membership=membership)
            schema.insert_meta(self._file.writer, meta)
            sync_directory(self._directory)
            self._meta = meta

    def skip_to(self, revision: int) -> None:
        """Raise the revision, and mark it compacted. A state machine has to be loaded again afterwards."""
        with self._write_lock:
            assert revision > self.revision, f"skip from revision {self.revision} to {revision}"
            assert not self._staged, "skip before staged rows are written"
            meta = self._meta._replace(revision=revision, compact_revision=revision)
            schema.insert_meta(self._file.writer, meta)
            sync_directory(self._directory)
            self._meta = meta

    @property
    def _file(self) -> TableFile:
        """The current file; for the owner, or under the write or maintenance lock."""
        return self._current.file

    def load(self, cache_bytes: int = CACHE_BYTES) -> Iterator[LoadedRows]:
        """Every revision on disk, with no more values than a cache of this size holds."""
        last = 0
        with self._file.cursor() as engine, self._file.cursor() as of_values:
            newest = NewestValues(newest_rows(of_values, self.revision, cache_bytes))
            for batch in engine.stream(schema.WITHOUT_VALUES, CHUNK_ROWS):
                rows = loaded_rows(batch, newest)
                if rows.mains and rows.mains[0] < last:
                    raise StorageCorruptError(
                        f"{self.name} holds revision {rows.mains[0]} after {last}: "
                        "rebuild this member from its peers"
                    )
                last = rows.mains[-1] if rows.mains else last
                yield rows

    def load_items(self) -> list[StateItem]:
        """The newest value of each (part, key), without the removed, in the order of their writing."""
        with self._file.cursor() as engine:
            batches = engine.query_batches(schema.current_items(engine, self.applied_index))
            return [StateItem(part, key, value) for batch in batches for part, key, value, _, _ in batch]

    # --- flushing -------------------------------------------------------------------------------

    def stage(self, flush: Flush) -> None:
        """Take over a flush: from now on `rows` finds its rows. The caller must not change it."""
        newest = self._staged[-1] if self._staged else None
        applied = newest.applied_index if newest else self.applied_index
        revision = newest.revision if newest else self.revision
        assert flush.applied_index >= applied, f"flush of {flush.applied_index} staged after {applied}"
        if flush.rows:
            first, last = flush.rows.main(0), flush.rows.main(len(flush.rows) - 1)
            assert revision < first <= last <= flush.revision, (
                f"flush of revision {flush.revision} after {revision} has rows {first} to {last}"
            )
        with self._staged_lock:
            self._staged = (*self._staged, flush)

    @property
    def staged_rows(self) -> int:
        """How many rows `write` would store."""
        return sum(len(flush.rows) for flush in self._staged)

    @property
    def staged_bytes(self) -> int:
        """The approximate size of the staged rows."""
        return sum(flush.rows.size for flush in self._staged)

    def write(self) -> bool:
        """Store everything staged, durably, in few transactions. False if there was nothing.

        On StorageFullError what is not stored stays staged: a later call tries again. On StorageFatalError
        the process has to end.
        """
        is_anything = False
        with self._write_lock:
            while staged := first_of(self._staged, TABLES_WAL_BYTES):
                size_bytes, wal_bytes = sum(flush.rows.size for flush in staged), self._file.wal_bytes()
                if wal_bytes and wal_bytes + size_bytes > TABLES_WAL_BYTES:
                    self._current.checkpoint()
                self._write(staged)
                is_anything = True
        return is_anything

    def _write(self, staged: Sequence[Flush]) -> None:
        newest = staged[-1]
        meta = Meta(*newest[:4], newest.membership)
        engine = self._file.writer
        large_bytes = large_bytes_of(staged)
        with engine.writing():
            self._file.will_write(large_bytes)
            with self._committing(large_bytes), engine.transaction():
                insert_staged(engine, staged)
                for flush in staged:
                    schema.insert_items(engine, flush.items, flush.applied_index)
                schema.insert_meta(engine, meta)
        # The first commit after a checkpoint creates the WAL's file; its name must last, too.
        sync_directory(self._directory)
        self._space.wrote(staged)
        self._meta = meta
        with self._staged_lock:
            self._staged = self._staged[len(staged) :]

    @contextmanager
    def _committing(self, large_bytes: int) -> Iterator[None]:
        """Many large values skip the WAL, unless the disk is nearly full."""
        if large_bytes < SKIP_WAL_BYTES or free_bytes(self._directory) < DISK_FREE_LOW_BYTES + large_bytes:
            yield
            return
        try:
            with self._current.committing_by_checkpoint():
                yield
        except StorageFullError as e:
            if schema.read_meta(self._file.writer) != self._meta:
                raise StorageFatalError(f"a write that failed has changed {self.name}: {e}") from e
            raise

    # --- reading --------------------------------------------------------------------------------

    def rows(self, points: list[Point]) -> list[RevisionRow]:
        """The rows at these points, in the same order, wherever they are.

        Raises COMPACTED for a missing one at or below the compact revision, which a reader outside
        of the state lock can meet; above it, StorageCorruptError: the key index knows what exists.
        """
        return self._find(points, lambda row: row, read_rows)

    def references(self, points: list[Point]) -> list[bytes]:
        """This works like `rows`, but returns references (see `pair`) and reads no value."""
        return self._find(points, reference_of, read_references)

    def _find(
        self,
        points: list[Point],
        of_row: Callable[[RevisionRow], T],
        read: Callable[[Engine, set[Point]], dict[Point, T]],
    ) -> list[T]:
        found: dict[Point, T] = {}
        for flush in self._staged:  # before the disk: see the module's docstring
            found.update((point, of_row(row)) for point, row in flush.rows.find(points).items())
        missing = set(points) - found.keys()
        if missing:
            found |= self._current.read(lambda engine: read(engine, missing))
        for _, main in sorted(missing - found.keys()):
            if main <= self.compact_revision:
                raise errors.error_by_number(errors.COMPACTED.number)
            raise StorageCorruptError(
                f"revision {main} is not in {self.name}: rebuild this member from its peers"
            )
        return [found[point] for point in points]

    def events(
        self, key: bytes, range_end: bytes, first: int, last: int, *, revisions_max: int, bytes_max: int
    ) -> EventRows | None:
        """The first piece of the events of a key range in the revisions `first` to `last`, which must be
        staged or written. Compacted rows may be missing, so the caller checks afterwards that `first` is
        still readable.

        None if the tables are closed, because an installed snapshot has replaced them.
        """
        staged = [flush for flush in self._staged if flush.rows]  # before the disk: as in `rows`
        on_disk = min(last, staged[0].rows.main(0) - 1) if staged else last
        with self.reading() as engine:
            if engine is None:
                return None
            rows = self._events_of(engine, staged, key, range_end, first, on_disk, last)
            with closing(rows):
                return take_piece(rows, last, revisions_max, bytes_max)

    def _events_of(
        self, engine: Engine, staged: list[Flush], key: bytes, range_end: bytes,
        first: int, on_disk: int, last: int,
    ) -> Generator[RevisionRow, None, None]:  # fmt: skip
        if first <= on_disk:
            sql, parameters = schema.events_of(key, range_end, first, on_disk)
            for batch in engine.query_batches(sql, parameters, EVENTS_BATCH_ROWS):
                yield from map(RevisionRow._make, batch)
        for row in rows_between(staged, first, last):
            if in_range(row.key, key, range_end):
                yield row

    @property
    def complete_from(self) -> int:
        """The tables have every row from this revision on, and the older rows that a compaction at it leaves.
        Read it after the rows in question."""
        return self._complete_from

    def feed(self, after: int, last: int, bytes_max: int) -> FeedRows | None:
        """The first piece of the rows after revision `after`, as Arrow. It comes from the disk or from the
        staged flushes, never from both. `last` must be staged or written. Rows below `complete_from` may be
        missing. None if the tables are closed, as with `events`."""
        assert after < last, f"nothing follows {after} up to {last}"
        staged = [flush for flush in self._staged if flush.rows]  # before the disk: as in `rows`
        on_disk = min(last, staged[0].rows.main(0) - 1) if staged else last
        if after >= on_disk:
            return feed_staged(staged, after + 1, last, bytes_max)
        with self.reading() as engine:
            return None if engine is None else read_feed(engine, after + 1, on_disk, bytes_max)

    def hash_kv(self, revision: int = 0) -> KvHash | None:
        """Hash the written rows at a revision; 0 is the newest. Takes about 2 s for a million rows, and
        blocks nothing else; run one at a time.

        Raises COMPACTED or FUTURE_REV. None if the tables are closed.
        """
        with self.reading() as engine:
            return None if engine is None else hash_revisions(engine, revision)

    def reading(self) -> AbstractContextManager[Engine | None]:
        """See `CurrentFile.reading`."""
        return self._current.reading()

    # --- maintenance ----------------------------------------------------------------------------

    def count_space(self) -> None:
        """Bring `live_bytes` up to date after `open` or a compaction, as `maintain` does. Writes nothing."""
        with self._maintaining(), self._file.cursor() as engine:
            self._space.count(engine)

    @contextmanager
    def _maintaining(self) -> Iterator[None]:
        """Hold the maintenance lock. Its holder does not count as a reader of the file, so a write on a full
        disk may reopen the file while the holder uses it. Raises TablesClosedError, StorageFullError."""
        with self._maintenance_lock:
            if self._current.is_closed:
                raise TablesClosedError
            reopenings = self._current.reopenings_when_full
            try:
                yield
            except OperatingError:
                raise
            except Exception as e:
                if self._current.reopenings_when_full == reopenings:
                    raise
                raise StorageFullError(f"no space left to write {self.name}") from e

    def maintain(
        self,
        force: bool = False,
        read_through: int = NOTHING_UNREAD,
        quota_bytes: int = 0,
        pinned: int = NOTHING_UNREAD,
    ) -> None:
        """Checkpoint or rewrite the tables if that is worthwhile; `force` rewrites them now. Compacted rows
        after `read_through` are kept for the history (see `space`), and the rows of revision `pinned` are
        always kept.

        Writes wait for a checkpoint (about 4 ms for each MiB of WAL) and for the end of a rewrite; reads wait
        only while the file is switched. On StorageFullError the old file stays in use.
        """
        if self._file.compresses_all:
            self.count_space()
        with self._maintaining():
            compress_all = self._file.compresses_all and quota_needs_compression(
                self.live_bytes, self.size_bytes - self._file.wal_bytes(), quota_bytes
            )
            is_required = force or (self._file.has_slow_values and not compress_all)
            read_through = max(min(read_through, pinned), self._complete_from)
            with self._file.cursor() as engine:
                compact_revision = self._space.rewrite_at(
                    engine, self.size_bytes, read_through, quota_bytes, is_required
                )
            if compact_revision is not None and compact_revision <= max(pinned, self._complete_from):
                self._rewrite(compact_revision, compress_all)
                if force:
                    self._space.defragmented(compact_revision)
            elif self._file.is_stale:
                with self._write_lock:
                    self._current.refresh()
            elif self._file.wal_bytes() >= TABLES_WAL_BYTES:
                with self._write_lock:
                    self._current.checkpoint()

    def _rewrite(self, compact_revision: int, compress_all: bool) -> None:
        old = self._file
        with old.cursor() as source:
            size_bytes = old.size_bytes() - old.wal_bytes()
            if old.compresses_all and not compress_all:
                size_bytes = max(size_bytes, self.live_bytes)
            left = 1.0 - self._space.garbage_share(source, compact_revision)
            check_free_space(self._directory, int(left * size_bytes))
            rewrite = Rewrite(self._directory, source, compact_revision, compress_all)
            try:
                rewrite.copy()
                with self._write_lock:
                    reached = rewrite.catch_up()
                    assert reached == self._meta, f"copied up to {reached}, written is {self._meta}"
                    source.close()
                    self._swap(rewrite.builder.finish(), compact_revision)
            except BaseException:
                rewrite.builder.abandon()
                raise
        remove_generation(self._directory, old.number)

    def _swap(self, building: Path, compact_revision: int) -> None:
        """Switch to the rewritten file. After the rename nothing may be written to the old one, so any
        failure here is fatal."""
        try:
            number = publish(building, self._directory)
            file = TableFile(self._directory, number, self._file.memory_limit_mib)
            self._space.rewritten(file.writer, self.applied_index, compact_revision)
        except Exception as e:
            raise StorageFatalError(f"rewritten tables cannot be taken into use: {e}") from e
        self._complete_from = max(compact_revision, 1)
        self._current.replace(file)

    def export_snapshot(self, directory: Path) -> Path:
        """Write what is on disk at this moment into one file in `directory`, while writes go on.

        `directory` is on the same filesystem as the tables: the file is built beside them, where the
        next `open` removes what a crash leaves, and renamed. Removing it is up to the caller.
        """
        directory.mkdir(parents=True, exist_ok=True)
        with (
            self._maintaining(),
            self._file.cursor() as engine,
            work_directory(self._directory, "export") as work,
        ):
            manifest = write_snapshot(engine, work / "snapshot.tar")
            path = directory / f"snapshot-{manifest.term}-{manifest.index}.tar"
            atomic.publish(work / "snapshot.tar", path)
        return path

    @property
    def name(self) -> str:
        """The file in use, for messages."""
        return str(self._file.path)

    def verifier(self, find_difference: FindDifference) -> Verifier:
        """A scrubber for these tables. The maintenance thread runs its steps."""
        return Verifier(self, find_difference)

    def drop_cache(self) -> bool:
        """See `CurrentFile.drop_cache`."""
        with self._maintenance_lock, self._write_lock:
            return self._current.drop_cache()

    def close(self) -> None:
        """Close the files. What is staged and not written is forgotten: the log still has it."""
        with self._maintenance_lock, self._write_lock:
            self._current.close()
