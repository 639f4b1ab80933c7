# etcray: compiled
"""The store: the key index, the revision counter, and the rows on their way to the tables.

A change happens between `begin` and `end`. All changes in between share one main revision and are
numbered by sub revision; the counter moves at `end`, and only if something changed. Reads in between
see the changes (a transaction reads its own writes).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from etcray_storage import errors, wire
from etcray_storage.errors import error_by_number
from etcray_storage.gil import EVERY, yield_gil
from etcray_storage.limits import MIB
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.change import Changes, ChangeWriter, RecentChanges
from etcray_storage.mvcc.columns import Rows, RowWriter
from etcray_storage.mvcc.key_index import AHEAD, KeyIndex, KeyRecord, record_of
from etcray_storage.mvcc.rows import LoadedRows, Point, RevisionRow, ValueReader

FIRST_REVISION: Final = 1
NEVER_COMPACTED: Final = -1
TRIM_STEPS_MAX: Final = 1_000
"""At how many changes one log entry's apply looks after a compaction, to forget what they superseded."""

RECENT_BYTES: Final = 16 * MIB
"""Of the newest changes, which are remembered. Whoever lists keys page by page, as of one revision, asks for
what was replaced meanwhile: from the tables that costs milliseconds a page. A member keeps the same objects
for its watchers."""


class Store:
    """All keys with all their revisions. Not thread-safe."""

    def __init__(self, reader: ValueReader) -> None:
        self.index = KeyIndex()
        self.revision: i64 = FIRST_REVISION
        """Of the last change that ended."""
        self.compact_revision: i64 = NEVER_COMPACTED
        self.reader = reader
        self.puts: i64 = 0
        """Since this store was made, as `deletes`: for whoever watches the load."""
        self.deletes: i64 = 0
        self.author = ""
        """Who makes the changes that follow; empty for the cluster itself, and for nobody in particular."""
        self._sub: i64 = 0
        """How many changes were made since `begin`."""
        self._time_ms: i64 = 0
        self._writer = BytesWriter()
        self._pending = RowWriter()
        self._taken_revision: i64 = FIRST_REVISION
        """The rows up to here are handed to the tables; those that follow are pending."""
        self._changes = ChangeWriter()
        """Since `end_entry`, so it is bounded by what one entry can change."""
        self._recent = RecentChanges(RECENT_BYTES)
        self.used: dict[bytes, int] = {}
        """For each prefix that somebody has entered here, the bytes of the pairs below it: kept up to date
        with every change."""

    # --- reading ------------------------------------------------------------------------------
    @property
    def visible_revision(self) -> int:
        """What a read sees now: one more than `revision` once the open change has done something."""
        return self.revision + 1 if self._sub else self.revision

    def resolve_revision(self, revision: int) -> int:
        """The revision that a read asked for; 0 and below mean the newest. Raises FUTURE_REV or
        COMPACTED; the compacted revision itself can be read."""
        newest = self.visible_revision
        if revision <= 0:
            return newest
        if revision > newest:
            raise error_by_number(errors.FUTURE_REV.number)
        if revision < self.compact_revision:
            raise error_by_number(errors.COMPACTED.number)
        return revision

    def pairs_at(self, found: Sequence[tuple[KeyRecord, int]]) -> list[bytes]:
        """Load what `KeyIndex.mains_at` found: newest pairs from memory, those that were replaced lately from
        the changes that did it, and all others from their rows."""
        result: list[bytes] = []
        points: list[Point] = []
        positions: list[int] = []
        for record, main in found:
            if record.mod_revision == main:
                result.append(record.key_value)
                continue
            replaced = self._recent.replaced(record.key, record.main_behind(main))
            if not replaced:
                positions.append(len(result))
                points.append(Point(record.key, main))
            result.append(replaced)
        if points:
            for position, point, row in zip(positions, points, self._rows(points), strict=True):
                assert (row.key, row.main) == point, f"row {row.key!r}@{row.main} for point {point}"
                result[position] = record_of(row).key_value
        return result

    def _rows(self, points: list[Point]) -> list[RevisionRow]:
        """With at most one call of the reader."""
        stored = [point for point in points if point.main <= self._taken_revision]
        rows = self.reader.rows(stored) if stored else []
        if len(stored) == len(points):
            return rows
        found = self._pending.so_far().find(points)
        found.update(zip(stored, rows, strict=True))
        return [found[point] for point in points]

    def previous_point(self, point: Point) -> Point | None:
        """What the key held at the revision before this change of it; None if nothing, or if that
        revision is compacted."""
        if point.main - 1 < self.compact_revision:
            return None
        found = self.index.mains_at(point.key, b"", point.main - 1)
        return Point(point.key, found[0][1]) if found else None

    # --- changing -----------------------------------------------------------------------------
    def begin(self, time_ms: int) -> None:
        """Open a change."""
        assert self._sub == 0, f"revision {self.revision + 1} is still open"
        self._time_ms = time_ms

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Write a pair. The caller has checked everything: from here on nothing can fail."""
        self._put(key, value, lease, self.revision + 1, self._sub, None)
        self._sub += 1

    def put_plain(self, requests: list[bytes], position: i64, end: i64, time_ms: i64) -> i64:
        """Execute PutRequests from a position on, up to `end` or the first that is no `wire.plain_put`. Each
        is a change of its own, and nothing can fail. Returns how many there were.

        This loop is what a member spends most of its time with."""
        self.begin(time_ms)
        first = position
        while position < end:
            keys = wire.plain_put_keys(requests, position, min(end, position + AHEAD))
            records = self.index.look_ahead(keys)
            for at in range(len(keys)):
                self.revision += 1
                self._put(keys[at], wire.plain_value(requests[position]), 0, self.revision, 0, records[at])
                position += 1
            if len(keys) < AHEAD:
                break
        return position - first

    def _put(
        self, key: bytes, value: bytes, lease: i64, main: i64, sub: i64, known: KeyRecord | None
    ) -> None:
        self.puts += 1
        previous = self.index.pair(key) if known is None else known.key_value
        create, version = _life(previous, main)
        pair = wire.write_key_value(self._writer, key, create, main, version, value, lease)
        self.index.put(key, pair, main, lease, known)
        self._pending.add(main, sub, key, value, create, version, lease, self._time_ms, self.author)
        self._changed(main, sub, key, pair, previous)

    def delete(self, key: bytes, range_end: bytes) -> int:
        """Delete a key (empty `range_end`) or a range; returns how many keys there were."""
        main = self.revision + 1
        self.deletes += 1
        ended = self.index.delete(key, range_end, main)
        for name, previous in ended:
            self._pending.add(main, self._sub, name, b"", 0, 0, 0, self._time_ms, self.author)
            self._changed(main, self._sub, name, b"", previous)
            self._sub += 1
            if self._sub % EVERY == 0:
                yield_gil()
        return len(ended)

    def _changed(self, main: i64, sub: i64, key: bytes, pair: bytes, previous: bytes) -> None:
        self._changes.add(main, sub, self._time_ms, key, pair, previous, self.author)
        if len(self.used):
            for prefix in self.used:
                if key.startswith(prefix):
                    self.used[prefix] += len(pair) - len(previous)

    def end(self) -> None:
        """Close the change; the revision moves if there was one."""
        if self._sub:
            self.revision += 1
            self._sub = 0

    def end_entry(self) -> Changes:
        """A log entry is applied: what it changed."""
        changes = self._changes.take()
        if len(changes):
            self._recent.append(changes)
        return changes

    def compact(self, revision: int) -> None:
        """Make everything below `revision` unreadable, at once; memory follows in `trim`."""
        if revision <= self.compact_revision:
            raise error_by_number(errors.COMPACTED.number)
        if revision > self.revision:
            raise error_by_number(errors.FUTURE_REV.number)
        self.compact_revision = revision

    def trim(self) -> None:
        """A bounded piece of what compaction left to do."""
        self.index.trim(self.compact_revision, TRIM_STEPS_MAX)

    # --- tables -------------------------------------------------------------------------------
    @property
    def pending_rows(self) -> int:
        """How many `take_pending` would give."""
        return self._pending.count

    def take_pending(self) -> Rows:
        """The rows since the last call. From here on the reader finds them."""
        self._taken_revision = self.revision
        return self._pending.take()

    def restore(
        self,
        revision: int,
        compact_revision: int,
        rows: Iterable[LoadedRows],
    ) -> None:
        """Fill a fresh store from the tables (see `StateMachine.restore`)."""
        assert self.revision == FIRST_REVISION, f"restore into a store at revision {self.revision}"
        self.revision = self._taken_revision = revision
        self.compact_revision = compact_revision
        self.index.restore(rows)
        self.index.trim(compact_revision)


def _life(previous: bytes, main: i64) -> tuple[i64, i64]:
    """Create revision and version of the pair that revision `main` puts in the place of this one."""
    if previous:
        return pairs.create_revision(previous), pairs.version(previous) + 1
    return main, 1
