"""Space accounting: how much of the tables is live, and when a rewrite is worth its work.

Live data is counted exactly, in uncompressed bytes: key, value and `ROW_BYTES` for every revision that can
still be read, and for every current item (leases, users, sessions). The count follows from the rows alone, so
it is the same on every member and after a restart, a snapshot or a rewrite. Rows are added as they are
flushed. What a compaction frees is counted by a query in the maintenance thread, so puts pay nothing.

Garbage is what a rewrite would not copy: compacted revisions, replaced items, all meta rows but one. Its size
on disk depends on compression, and is estimated as its share of the uncompressed bytes. That estimate only
decides when to rewrite.

The history may not have read all that was compacted. A rewrite then drops only what the history has read, as
if the compaction had been at that revision. `HISTORY_UNREAD_BYTES_MAX` limits how much is kept for it. After
a defragmentation, a second rewrite drops the rest once it is read, if it is large.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from threading import Lock
from typing import Final

from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.columns import ROW_BYTES
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.tables.schema import SIZED, Meta, current_items, is_needed
from etcray_storage.protocol.limits import HISTORY_UNREAD_BYTES_MAX, MIB
from etcray_storage.protocol.types import Index

TABLES_GARBAGE_BYTES_MIN: Final = 32 * MIB
"""A rewrite needs at least this much garbage, and at least half of the tables' size."""

QUOTA_TIGHT_SHARE: Final = 0.8
QUOTA_GAIN_SHARE_MIN: Final = 0.05
"""When more than QUOTA_TIGHT_SHARE of the quota is used, a rewrite is also done if it frees this share of the
quota."""

NOTHING_UNREAD: Final = sys.maxsize
"""The history's position if there is no history, or no rows are kept for it."""

_SIZE: Final = f"{ROW_BYTES} + octet_length(key) + coalesce(octet_length(value), 0)"


class Space:
    """The space accounting of a member's tables. `wrote` and `rewritten` need the tables' write lock, and
    methods that take an engine need their maintenance lock. Any thread may read `live_bytes`."""

    def __init__(self, engine: Engine, meta: Meta) -> None:
        self._lock = Lock()
        """Keeps `live_bytes` in step with the flush that it describes."""
        self._compact_revision = meta.compact_revision
        self._revisions_bytes = 0
        self._uncounted_through = meta.revision
        """The first `count` reads the revisions up to here, which the file had when it was opened."""
        self._count_items(engine, meta.applied_index)
        self._dropped: dict[int, int] = {}
        """The bytes of revisions that a rewrite at each of a few revisions would drop."""
        self._counted_revision: int | None = None
        self._compacted_bytes = 0
        """The bytes of the rows in the file that the compaction at `_counted_revision` made unreadable."""
        self._owed_revision = 0
        """A defragmentation left rows up to this revision for the history; 0 if it left none."""
        self.live_bytes = sys.maxsize
        """The count is exact as of the newest flush whose compaction has been counted. Until the first
        `count`, it is `sys.maxsize`."""

    def _count_items(self, engine: Engine, applied_index: Index) -> None:
        self._items_bytes = _bytes_of(engine, "items")
        live = engine.query(f"SELECT part, key, {_SIZE} FROM ({current_items(engine, applied_index)})")
        self._live_items: dict[tuple[str, bytes], int] = {(part, key): size for part, key, size in live}
        self._live_items_bytes = sum(self._live_items.values())
        self._meta_rows: int = engine.query("SELECT count(*) FROM meta")[0][0]

    def wrote(self, flushes: Sequence[Flush]) -> None:
        """Account for flushes that were written."""
        with self._lock:
            self._meta_rows += 1
            for flush in flushes:
                self._revisions_bytes += flush.rows.size
                for item in flush.items:
                    size = ROW_BYTES + len(item.key) + len(item.value or b"")
                    self._items_bytes += size
                    self._live_items_bytes -= self._live_items.pop((item.part, item.key), 0)
                    if item.value is not None:
                        self._live_items[item.part, item.key] = size
                        self._live_items_bytes += size
            self._compact_revision = flushes[-1].compact_revision
            # New rows do not count before the compaction that came with them: that would overstate the use.
            if self._compact_revision == self._counted_revision:
                self.live_bytes = self._revisions_bytes + self._live_items_bytes - self._compacted_bytes

    def count(self, engine: Engine) -> None:
        """Count what the newest compaction has freed, unless that is known."""
        if self._uncounted_through:
            opened_with = _revisions_bytes(engine, f"main <= {self._uncounted_through}")
            with self._lock:
                self._revisions_bytes += opened_with
            self._uncounted_through = 0
        with self._lock:
            revision, written = self._compact_revision, self._revisions_bytes + self._live_items_bytes
        if revision == self._counted_revision:
            return
        # A rewrite keeps these for watchers. They must not count: while puts are refused and all keys are
        # deleted, there is no later revision to compact at.
        deletions = _revisions_bytes(engine, f"main = {revision} AND tombstone")
        compacted = self._dropped_at(engine, revision) + deletions
        with self._lock:
            if revision == self._compact_revision:
                written = self._revisions_bytes + self._live_items_bytes
            self._counted_revision, self._compacted_bytes = revision, compacted
            self.live_bytes = written - compacted

    def _dropped_at(self, engine: Engine, revision: int) -> int:
        if revision < 0:
            return 0
        if revision not in self._dropped:
            needed = is_needed(engine, revision, revision)
            self._dropped[revision] = _revisions_bytes(engine, f"main <= {revision} AND NOT {needed}")
        return self._dropped[revision]

    def garbage_share(self, engine: Engine, revision: int) -> float:
        """The share of all bytes that a rewrite at this revision would drop."""
        dropped = self._dropped_at(engine, revision)
        with self._lock:
            meta_bytes = self._meta_rows * ROW_BYTES
            garbage = dropped + self._items_bytes - self._live_items_bytes + meta_bytes - ROW_BYTES
            return garbage / (self._revisions_bytes + self._items_bytes + meta_bytes)

    def rewrite_at(
        self,
        engine: Engine,
        size_bytes: int,
        read_through: int,
        quota_bytes: int,
        force: bool,
    ) -> int | None:
        """Return the revision at which to rewrite the tables, or None if no rewrite is due.

        A rewrite is due if it frees enough space, or with `force`. Its revision is the compact revision,
        unless the history has not read that far."""
        self.count(engine)
        compact_revision = self._counted_revision
        assert compact_revision is not None, "nothing was counted"
        asked = (compact_revision, read_through, self._owed_revision)
        self._dropped = {revision: size for revision, size in self._dropped.items() if revision in asked}

        def garbage(revision: int) -> int:
            return int(size_bytes * self.garbage_share(engine, revision))

        def is_worth_it(revision: int) -> bool:
            return _is_worth_it(garbage(revision), size_bytes, self.live_bytes, quota_bytes)

        if 0 < self._owed_revision <= read_through:
            kept = self._dropped_at(engine, self._owed_revision)
            force |= min(kept, garbage(self._owed_revision)) >= TABLES_GARBAGE_BYTES_MIN
            self._owed_revision = 0
        if not force and not is_worth_it(compact_revision):
            return None
        if read_through >= compact_revision:
            return compact_revision
        if size_bytes > HISTORY_UNREAD_BYTES_MAX:
            unread = garbage(compact_revision) - garbage(read_through)
            if unread > HISTORY_UNREAD_BYTES_MAX:
                return compact_revision
        return read_through if force or is_worth_it(read_through) else None

    def rewritten(self, engine: Engine, applied_index: Index, revision: int) -> None:
        """Account for a rewrite at `revision`, after `garbage_share` was called for it; `engine` has the new
        file."""
        dropped = self._dropped.get(revision, 0)
        with self._lock:
            self._count_items(engine, applied_index)
            self._revisions_bytes -= dropped
            self._compacted_bytes -= dropped
        self._dropped = {at: size - dropped for at, size in self._dropped.items() if at >= revision}
        if revision >= self._owed_revision:
            self._owed_revision = 0

    def defragmented(self, revision: int) -> None:
        """Remember for a later rewrite the compacted rows that a defragmentation at `revision` has kept."""
        compact_revision = self._counted_revision or 0
        self._owed_revision = compact_revision if revision < compact_revision else 0


def quota_needs_compression(live_bytes: int, size_bytes: int, quota_bytes: int) -> bool:
    """Whether data that fits its quota in a compressed file of this size would not fit uncompressed. Earlier
    versions compressed all values, and an upgrade must not raise the NOSPACE alarm."""
    return 0 < quota_bytes * QUOTA_TIGHT_SHARE < live_bytes and size_bytes < live_bytes * QUOTA_TIGHT_SHARE


def _is_worth_it(garbage: int, size_bytes: int, live_bytes: int, quota_bytes: int) -> bool:
    """Whether a rewrite would free enough space. Near the quota less garbage suffices: if values compress
    well, the quota counts the file's size, which includes the garbage."""
    used = min(size_bytes, live_bytes)
    gain = used - (size_bytes - garbage)
    if 0 < quota_bytes * QUOTA_TIGHT_SHARE < used and gain >= quota_bytes * QUOTA_GAIN_SHARE_MIN:
        return True
    return garbage >= TABLES_GARBAGE_BYTES_MIN and garbage >= size_bytes // 2


def _revisions_bytes(engine: Engine, condition: str) -> int:
    """The uncompressed size of the matching revisions. Reads no value."""
    sql = f"SELECT coalesce(sum({ROW_BYTES} + octet_length(key) + size), 0) FROM {SIZED} WHERE {condition}"
    return int(engine.query(sql)[0][0])


def _bytes_of(engine: Engine, rows: str) -> int:
    """The uncompressed size of `rows`: SQL that names a table with keys and values, and optionally a
    condition."""
    return int(engine.query(f"SELECT coalesce(sum({_SIZE}), 0) FROM {rows}")[0][0])
