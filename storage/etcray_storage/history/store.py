"""The history store: its parts, its tail and its manifest."""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec
import pyarrow as pa

from etcray_storage.errors import (
    DataDirectoryError,
    DataDirectoryInUseError,
    StorageCorruptError,
    StorageFullError,
)
from etcray_storage.files.engine import translated
from etcray_storage.files.locks import open_lock_file, take_lock
from etcray_storage.files.syncing import sync_directory
from etcray_storage.history import horizons
from etcray_storage.history.base import BaseBuilder
from etcray_storage.history.dropping import Merging, Replacement, sweep, wanted_horizons
from etcray_storage.history.erasures import Erasure, at_position, redacted
from etcray_storage.history.growth import growth_in_a_week
from etcray_storage.history.horizons import Horizons
from etcray_storage.history.imports import Mark, imported, marks_in_part
from etcray_storage.history.manifest import FORMAT, NAME, PARTS, Manifest, Part, read_manifest, write_manifest
from etcray_storage.history.merge import in_groups_by_key
from etcray_storage.history.parts import remove_unlisted, why_damaged, write_part
from etcray_storage.history.retention import STEPS, Retention, gaps_after_cut
from etcray_storage.history.rows import ROWS_SCHEMA, Compaction, Gap, HistoryBatch
from etcray_storage.history.spill import SPILL, remove_spill_files
from etcray_storage.history.tail import Tail, above
from etcray_storage.history.times import StretchCache
from etcray_storage.history.uptime import Uptime
from etcray_storage.lineage import Ancestor, Lineage
from etcray_storage.protocol.limits import HISTORY_TAIL_BYTES_MAX, HISTORY_TAIL_ROWS_MAX
from etcray_storage.revisions.timeline import Stretch, Timeline, timeline_of

HISTORY_COMPACTIONS_MAX: Final = 10_000
"""The history remembers this many of the newest compactions."""


COPIED_TAIL_PART: Final = 1 / 8
"""A tail above this fraction of its limit is sealed before the history is copied."""

LOCK: Final = "LOCK"
_NUMBER: Final = "[0-9]" * 8
"""A glob for the sequence number in a file name."""


class StoreStatus(msgspec.Struct, frozen=True):
    position: int
    first_revision: int
    """The oldest revision whose state is known. Later ones are known except for `gaps`."""
    rows: int
    parts: int
    part_bytes: int
    tail_rows: int
    gaps: list[Gap]
    damage: list[str]
    imports: list[Gap]


class Snapshot:
    """The history at one instant. Its part files stay until `release`, whatever retention does."""

    def __init__(self, store: HistoryStore, manifest: Manifest, tail: Tail, marks: list[Mark]) -> None:
        self._store: HistoryStore | None = store
        self.sealed: Final = manifest.parts
        self.names: Final = tuple(part.name for part in manifest.parts)
        self.parts: Final = [str(store.directory / PARTS / name) for name in self.names]
        self.tail: Final = tuple(tail.tables)
        self.epoch: Final = manifest.sequence
        """Two snapshots of one epoch differ only in rows at the end of the tail."""
        self.position: Final = tail.position
        self.gaps: Final = list(manifest.gaps)
        self.horizons: Final = manifest.horizons
        self.swept: Final = manifest.swept
        self.imports: Final = imported([*marks, *tail.marks])
        self.lineage: Final = Lineage(manifest.cluster_id, store.ancestors)
        self.forgets: Final = store.retention != Retention() or any(part.base for part in manifest.parts[:1])
        self.compactions: Final = [*manifest.compactions, *tail.compactions]
        self.erasures: Final = manifest.erasures
        self.is_erasing: Final = manifest.is_erasing
        self.may_spill = False
        """Whether the snapshot's reader may copy values to temporary files."""
        self._stretches: Final = store.stretches

    def stretches(self) -> list[Stretch]:
        """The times of its revisions. The store's first call reads all parts."""
        return self._stretches.get(self.sealed, self.parts, self.epoch, self.tail)

    def timeline(self, now_ms: int) -> Timeline:
        return timeline_of(self.stretches(), now_ms, self.lineage.ancestors)

    def release(self) -> None:
        """Unpin the files. Idempotent."""
        store, self._store = self._store, None
        if store is not None:
            store.unpin(self)


class HistoryStore:
    """A history directory. `append`, `seal`, `begin_base`, `verify`, `clear` and `close` belong to one
    thread; `forget`, `snapshot`, `status` and `Snapshot.release` may be called from any.

    After a StorageFatalError the store must be closed and reopened. A StorageFullError changes nothing, and
    the call may be retried.
    """

    def __init__(self, directory: Path, lock: int, manifest: Manifest, tail: Tail, damage: list[str]) -> None:
        self.directory: Final = directory
        self.retention = Retention()
        self.ancestors: tuple[Ancestor, ...] = ()
        """The ancestors come from the cluster's spec, which survives the loss of this directory."""
        self.damage = damage
        """Descriptions of damaged files that were dropped. Their rows are fetched again from the members."""
        self._lock_file = lock
        self._manifest = manifest
        self._tail = tail
        self._marks = {part: marks_in_part(directory / PARTS / part.name, part) for part in manifest.parts}
        self._now_ms: Callable[[], int] = lambda: 0
        self._uptime: Final = Uptime(directory)
        self._merging: Final = Merging(directory)
        self.stretches: Final = StretchCache()
        self.forgetting = threading.RLock()
        """This lock is held while parts are written again. It is taken before `changing`."""
        self.changing = threading.RLock()
        """This lock is held while the tail or the manifest is written."""
        self._mutex = threading.Lock()
        """This lock is held to publish a change of manifest or tail, to copy both, and to access the three
        fields below."""
        self._snapshots: set[Snapshot] = set()
        self._pins: Counter[str] = Counter()
        """The number of snapshots that use each part."""
        self._doomed: set[str] = set()
        """Parts that no manifest names and a snapshot still uses."""

    # --- opening ------------------------------------------------------------------------------
    @classmethod
    def open(
        cls, directory: Path, cluster_id: str, retention: Retention, now_ms: Callable[[], int]
    ) -> HistoryStore:
        """Open or create it. Damage is no error: see `damage`.

        Raises DataDirectoryInUseError while another process has it, DataDirectoryError if it is another
        cluster's, of a newer format, or cannot be written.
        """
        try:
            (directory / PARTS).mkdir(parents=True, exist_ok=True)
            lock = open_lock_file(directory / LOCK)
        except OSError as e:
            raise DataDirectoryError(
                f"{directory} cannot be used: {e.strerror}; give another directory, or make it writable"
            ) from e
        try:
            if not take_lock(lock):
                raise DataDirectoryInUseError(
                    f"another process uses the history in {directory}: stop it first"
                )
            store = cls._open_locked(directory, cluster_id, lock)
        except BaseException:
            os.close(lock)
            raise
        store.retention = retention
        store._now_ms = now_ms
        return store

    @classmethod
    def _open_locked(cls, directory: Path, cluster_id: str, lock: int) -> HistoryStore:
        with translated(f"clean {directory / SPILL}"):
            remove_spill_files(directory)
        damage: list[str] = []
        try:
            manifest = read_manifest(directory, cluster_id)
        except StorageCorruptError as e:
            damage.append(str(e))
            manifest = None
        if manifest is None:
            if not damage and any((directory / PARTS).glob(f"{_NUMBER}-*.parquet")):
                damage.append(f"{directory / NAME} is missing: the history is rebuilt from the members")
            manifest = Manifest(FORMAT, cluster_id, sequence=0)
            return cls._begin_anew(directory, lock, manifest, damage)
        intact = _intact(directory, manifest, damage, thorough=False)
        if len(intact) < len(manifest.parts):
            return cls._begin_anew(directory, lock, _cut(manifest, intact), damage)
        try:
            tail = Tail.open(directory / manifest.tail_name, manifest.sealed_through)
        except StorageCorruptError as e:
            return cls._begin_anew(directory, lock, manifest, [*damage, str(e)])
        remove_unlisted(directory, manifest)
        return cls(directory, lock, manifest, tail, damage)

    @classmethod
    def _begin_anew(cls, directory: Path, lock: int, manifest: Manifest, damage: list[str]) -> HistoryStore:
        """Start a new tail after the parts of this manifest."""
        manifest = msgspec.structs.replace(
            manifest,
            sequence=_free_sequence(directory, manifest),
            erasures=at_position(manifest.erasures, manifest.sealed_through),
        )
        tail = Tail.create(directory / manifest.tail_name, manifest.sealed_through)
        write_manifest(directory, manifest)
        remove_unlisted(directory, manifest)
        return cls(directory, lock, manifest, tail, damage)

    # --- following ----------------------------------------------------------------------------
    @property
    def position(self) -> int:
        """The store is complete through this revision, except for gaps. A new store is at 1, etcd's empty
        first revision."""
        return self._tail.position

    def append(self, batch: HistoryBatch) -> int:
        """Store a batch, first sealing the tail if it is large. Returns the number of new rows; repeated
        revisions are skipped, so a batch may be sent again. It survives a process crash. A power loss may
        lose the last seconds of rows that the members still have."""
        with self.changing:
            if self._tail.rows >= HISTORY_TAIL_ROWS_MAX or self._tail.bytes >= HISTORY_TAIL_BYTES_MAX:
                self.seal()
            return self._append(batch)

    def _append(self, batch: HistoryBatch) -> int:
        position = self._tail.position
        assert batch.after_revision <= position, (
            f"a batch after {batch.after_revision} leaves out what follows {position}"
        )
        assert batch.rows.schema.equals(ROWS_SCHEMA), f"rows of another shape: {batch.rows.schema}"
        rows = batch.rows if batch.after_revision == position else above(batch.rows, position)
        known = {noted.revision for noted in (*self._manifest.compactions, *self._tail.compactions)}
        compactions = [noted for noted in batch.compactions if noted.revision not in known]
        through = max(batch.through_revision, position)
        if through == position and not compactions:
            return 0
        rows = redacted(rows, self._manifest.erasures)
        if rows.nbytes > HISTORY_TAIL_BYTES_MAX:
            self._append_as_part(rows, through, compactions)
            return int(rows.num_rows)
        with self._mutex:
            self._tail.append(rows, through, compactions)
        if compactions or position < max(known, default=0):
            self._tail.sync()  # the members may have dropped some of these rows
        return int(rows.num_rows)

    def _append_as_part(self, rows: pa.Table, through: int, compactions: Sequence[Compaction]) -> None:
        """Write a huge batch, such as the deletion of all keys, directly as a part, because every query
        worker holds the tail in memory."""
        self.seal()
        manifest, first = self._manifest, self._manifest.sealed_through + 1
        name = f"{manifest.sequence:08}-{first}-{through}.parquet"
        part = write_part(in_groups_by_key([rows]), self.directory, name, first, through)
        assert part is not None, "a large batch without rows"
        noted = (*manifest.compactions, *self._tail.compactions, *compactions)
        try:
            self.commit((*manifest.parts, part), manifest.gaps, through, compactions=noted)
        except StorageFullError:
            (self.directory / PARTS / name).unlink()
            raise

    def seal(self) -> None:
        """Turn the tail into a part, and begin a new tail."""
        with self.changing:
            part = self.write_tail()
            if part is None:
                return
            try:
                self.commit((*self._manifest.parts, part), self._manifest.gaps, self._tail.position)
            except StorageFullError:
                (self.directory / PARTS / part.name).unlink()
                raise

    def write_tail(self) -> Part | None:
        """Write the tail's rows as a part that is not yet in the manifest. None if there are no rows."""
        first, last = self._manifest.sealed_through + 1, self._tail.position
        if not self._tail.rows:
            return None
        name = f"{self._manifest.sequence:08}-{first}-{last}.parquet"
        return write_part(in_groups_by_key(self._tail.tables), self.directory, name, first, last)

    def commit(
        self,
        parts: tuple[Part, ...],
        gaps: tuple[Gap, ...],
        position: int,
        *,
        erasures: tuple[Erasure, ...] | None = None,
        compactions: Sequence[Compaction] = (),
        new_horizons: Horizons | None = None,
    ) -> None:
        """Atomically make these parts and an empty tail the history. Erasures and compactions stay unless
        they are given. `new_horizons` are those of parts that replace the store's own.

        1. A crash before the manifest is replaced leaves files that it does not name; the next start
           removes them, and the old tail has all rows. 2. A crash after it leaves the old tail, which is
           removed in the same way. The new tail is complete before the manifest names it.
        """
        old = self._tail
        noted = tuple(compactions or (*self._manifest.compactions, *old.compactions))[
            -HISTORY_COMPACTIONS_MAX:
        ]
        erasures = at_position(self._manifest.erasures if erasures is None else erasures, position)
        manifest = msgspec.structs.replace(
            self._manifest,
            sequence=self._manifest.sequence + 1,
            parts=parts,
            gaps=gaps,
            compactions=noted,
            erasures=erasures,
            swept=horizons.cut_at(self._manifest.swept, position),
        )
        if new_horizons is not None or not parts:
            manifest = msgspec.structs.replace(manifest, horizons=new_horizons or (), swept=())
        tail = Tail.create(self.directory / manifest.tail_name, position)
        try:
            self._replace(manifest, tail)
        except StorageFullError:
            tail.remove()
            raise
        old.remove()
        self._remove_doomed()

    def amend(self, *, erasures: tuple[Erasure, ...], parts: tuple[Part, ...] | None = None) -> None:
        """Atomically replace the erasures, and the parts by others with the same rows. The caller holds
        `changing`."""
        parts = self._manifest.parts if parts is None else parts
        self._replace(msgspec.structs.replace(self._manifest, parts=parts, erasures=erasures), self._tail)
        self._remove_doomed()

    @property
    def is_erasing(self) -> bool:
        return self._manifest.is_erasing

    @property
    def replaced_parts(self) -> list[str]:
        """Files that are no longer part of the history, but that a snapshot still reads."""
        with self._mutex:
            return sorted(self._doomed)

    @property
    def files_in_use(self) -> list[str]:
        """Paths that may still hold erased values, until the queries and backups that began before the
        erasure have ended."""
        with self._mutex:
            spills = any(one.may_spill and one.erasures != self._manifest.erasures for one in self._snapshots)
        parts = [str(self.directory / PARTS / name) for name in self.replaced_parts]
        return parts + [str(self.directory / SPILL)] * spills

    def _replace(self, manifest: Manifest, tail: Tail) -> None:
        parts, known = self.directory / PARTS, self._marks
        marks = {
            one: known[one] if one in known else marks_in_part(parts / one.name, one)
            for one in manifest.parts
        }
        write_manifest(self.directory, manifest)
        with self._mutex:
            self._marks = marks
            self._doomed |= {part.name for part in self._manifest.parts}
            self._doomed -= {part.name for part in manifest.parts}
            self._manifest, self._tail = manifest, tail

    # --- bases and retention ------------------------------------------------------------------
    def needs_base(self, compact_revision: int) -> bool:
        """Whether a member that is compacted at this revision cannot continue the history."""
        return compact_revision > self.position

    def begin_base(self, compact_revision: int) -> BaseBuilder:
        """Restart after a gap, at a revision that a member still has."""
        assert self.needs_base(compact_revision), f"a base at {compact_revision} for position {self.position}"
        return BaseBuilder(self, compact_revision)

    def forget(
        self, is_cancelled: Callable[[], bool] = lambda: False, retention: Retention | None = None
    ) -> bool:
        """Take a step of retention. Returns True if another is due at once. Appends continue meanwhile.
        Raises StorageFullError, or StorageCorruptError if a part is damaged; `verify` finds it."""
        with self.forgetting:
            limits, now_ms = retention or self.retention, self._now_ms()
            uptime = self._uptime.until(now_ms)
            if limits == Retention():
                return False
            self._seal_if(lambda: self._tail_exceeds(limits.bytes))
            with self._pinned() as snapshot:
                wanted = wanted_horizons(snapshot, snapshot.swept, limits, now_ms, uptime)
            if wanted != snapshot.swept:
                self._seal_if(lambda: horizons.latest(wanted) > self._manifest.sealed_through)
                reached = self._sweep(wanted, is_cancelled)
                if reached != snapshot.swept and (reached != wanted or limits.bytes is not None):
                    return True
            self._merge(is_cancelled)
            return False

    @contextmanager
    def _pinned(self) -> Iterator[Snapshot]:
        snapshot = self.snapshot()
        try:
            yield snapshot
        finally:
            snapshot.release()

    def _seal_if(self, is_due: Callable[[], bool]) -> None:
        with self.changing, suppress(StorageFullError):  # dropping may be what makes the space
            if is_due():
                self.seal()

    def _tail_exceeds(self, limit: int | None) -> bool:
        """Whether the tail has a notable share in an excess over this limit of bytes."""
        if limit is None:
            return False
        with translated(f"read {self._tail.path}"):
            own = self._tail.path.stat().st_size
        size = own + sum(part.bytes for part in self._manifest.parts)
        return size > limit and own > size / STEPS

    def _sweep(self, wanted: Horizons, is_cancelled: Callable[[], bool]) -> Horizons:
        """Returns the horizons that are swept afterwards."""
        with self._pinned() as snapshot:
            if snapshot.sealed:
                done = sweep(self.directory, snapshot.sealed, snapshot.swept, wanted, is_cancelled)
                self._put_in_place(done, snapshot.sealed, is_cancelled)
        return self._manifest.swept

    def _merge(self, is_cancelled: Callable[[], bool]) -> None:
        """Each merge leaves fewer parts, so the loop ends."""
        with suppress(StorageFullError):
            while not is_cancelled():
                with self._pinned() as snapshot:
                    done = self._merging.merged(snapshot.sealed, snapshot.swept, is_cancelled)
                    if done is None:
                        return
                    self._put_in_place(done, snapshot.sealed, is_cancelled)

    def _put_in_place(
        self, done: Replacement, read: tuple[Part, ...], is_cancelled: Callable[[], bool]
    ) -> None:
        """Atomically replace the parts, unless one that was `read` has been dropped as damaged meanwhile."""
        with self.changing:
            if is_cancelled() or self._manifest.parts[: len(read)] != read:
                done.discard(self.directory)
                return
            try:
                self._replace(_after(self._manifest, done), self._tail)
            except StorageFullError:
                done.discard(self.directory)
                raise

    def clear(self) -> None:
        """Drop all revisions, also on a full disk. The position goes back to 1; the erasures stay."""
        with self.forgetting, self.changing:
            try:
                self.commit((), (), 1)
            except StorageFullError:
                # After a crash in between, the next start finds the parts missing, and begins anew too.
                with translated("remove old parts"):
                    for part in self._manifest.parts:
                        (self.directory / PARTS / part.name).unlink(missing_ok=True)
                self.commit((), (), 1)

    # --- reading ------------------------------------------------------------------------------
    def snapshot(self) -> Snapshot:
        """The current history, without disk access. Call its `release` when done."""
        with self._mutex:
            snapshot = Snapshot(self, self._manifest, self._tail, self._sealed_marks())
            self._pins.update(snapshot.names)
            self._snapshots.add(snapshot)
            return snapshot

    def _sealed_marks(self) -> list[Mark]:
        return [mark for of_part in self._marks.values() for mark in of_part]

    def snapshot_to_copy(self) -> Snapshot:
        """Take a snapshot for a caller that copies repeatedly. A large tail is sealed first, so most rows are
        copied only once, in a part."""
        with self.changing:
            tail = self._tail
            if (
                max(tail.rows / HISTORY_TAIL_ROWS_MAX, tail.bytes / HISTORY_TAIL_BYTES_MAX)
                >= COPIED_TAIL_PART
            ):
                self.seal()
            return self.snapshot()

    def unpin(self, snapshot: Snapshot) -> None:
        """A snapshot calls this when it is released."""
        with self._mutex:
            self._pins.subtract(snapshot.names)
            self._snapshots.discard(snapshot)
        self._remove_doomed()

    def status(self) -> StoreStatus:
        with self._mutex:
            manifest, tail = self._manifest, self._tail
            gaps = list(manifest.gaps)
            return StoreStatus(
                position=tail.position,
                first_revision=gaps[0].last + 1 if gaps and gaps[0].first == 1 else 1,
                rows=sum(part.rows for part in manifest.parts) + tail.rows,
                parts=len(manifest.parts),
                part_bytes=sum(part.bytes for part in manifest.parts),
                tail_rows=tail.rows,
                gaps=gaps,
                damage=list(self.damage),
                imports=imported([*self._sealed_marks(), *tail.marks]),
            )

    def expected_growth(self) -> int:
        """The bytes that the store will gain within a week, if it goes on as it has lately."""
        return growth_in_a_week(self._manifest.parts, self.retention, self._now_ms())

    def verify(self) -> list[str]:
        """Check every part's checksum. The first damaged part and all later ones are dropped: the position
        goes back, and the rows are fetched again."""
        damage: list[str] = []
        with self.changing:
            intact = _intact(self.directory, self._manifest, damage, thorough=True)
            if damage:
                cut = _cut(self._manifest, intact)
                self.commit(cut.parts, cut.gaps, cut.sealed_through)
                self.damage += damage
        return damage

    def close(self) -> None:
        self._tail.close()
        os.close(self._lock_file)

    @property
    def manifest(self) -> Manifest:
        return self._manifest

    def _remove_doomed(self) -> None:
        with self._mutex:
            free = {name for name in self._doomed if self._pins[name] <= 0}
        with translated("remove old parts"):
            for name in free:
                (self.directory / PARTS / name).unlink(missing_ok=True)
        if free:
            sync_directory(self.directory / PARTS)
            with self._mutex:
                self._doomed -= free


def _intact(directory: Path, manifest: Manifest, damage: list[str], thorough: bool) -> tuple[Part, ...]:
    """The parts before the first damaged one."""
    for count, part in enumerate(manifest.parts):
        why = why_damaged(directory, part, thorough)
        if why:
            damage.append(why)
            return manifest.parts[:count]
    return manifest.parts


def _after(manifest: Manifest, done: Replacement) -> Manifest:
    """The manifest after a step of retention."""
    parts, gaps = [*done.new, *manifest.parts[len(done.old) :]], manifest.gaps
    if (floor := horizons.earliest(done.swept)) > horizons.earliest(manifest.swept):
        gaps = gaps_after_cut(gaps, floor)
    if parts and (manifest.parts[0].base or gaps != manifest.gaps):
        parts[0] = msgspec.structs.replace(parts[0], base=True)
    known = horizons.combined(max, manifest.horizons, done.swept)
    listed = known if horizons.latest(known) > floor else ()
    return msgspec.structs.replace(manifest, parts=tuple(parts), gaps=gaps, horizons=listed, swept=done.swept)


def _cut(manifest: Manifest, intact: tuple[Part, ...]) -> Manifest:
    """The manifest cut after these parts. A gap that extends past the cut is dropped whole, with its parts,
    because the deletions at its end would be missing. Horizons past the cut stay: the rows that are fetched
    again do not bring back the earlier ones that they replaced."""
    through = intact[-1].last_revision if intact else 1
    for gap in manifest.gaps:
        if gap.first <= through <= gap.last:
            intact = tuple(part for part in intact if part.last_revision < gap.first)
            through = intact[-1].last_revision if intact else 1
    gaps = tuple(gap for gap in manifest.gaps if gap.last < through)
    listed, swept = (manifest.horizons, horizons.cut_at(manifest.swept, through)) if intact else ((), ())
    return msgspec.structs.replace(manifest, parts=intact, gaps=gaps, horizons=listed, swept=swept)


def _free_sequence(directory: Path, manifest: Manifest) -> int:
    """A tail number that no file of the directory has."""
    taken = [int(path.name[5:13]) for path in directory.glob(f"tail-{_NUMBER}.*")]
    return max([manifest.sequence, *taken]) + 1
