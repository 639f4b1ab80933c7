# etcray: compiled
"""The store: the key index, the revision counter, and the rows on their way to the tables.

A change happens between `begin` and `end`. All changes in between share one main revision and are
numbered by sub revision; the counter moves at `end`, and only if something changed. Reads in between
see the changes (a transaction reads its own writes).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from etcray_storage import errors, wire
from etcray_storage.errors import error_by_number
from etcray_storage.giving_way import EVERY, give_way
from etcray_storage.limits import MIB
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.change import Change
from etcray_storage.mvcc.key_index import KeyIndex, KeyRecord, record_of
from etcray_storage.mvcc.rows import LoadedRows, Point, ValueReader

FIRST_REVISION: Final = 1
NEVER_COMPACTED: Final = -1
TRIM_STEPS_MAX: Final = 1_000
"""At how many changes one log entry's apply looks after a compaction, to forget what they superseded."""

RECENT_BYTES: Final = 16 * MIB
"""Of changes that are remembered although the tables have them, counted as if no pair were shared. Whoever
lists keys page by page, as of one revision, asks for what was replaced meanwhile: from the tables that costs
milliseconds a page. A member keeps the same objects for its watchers."""
RECENT_FLUSHES_MAX: Final = 1_024

_main_of = attrgetter("main")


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
        self._pending: list[Change] = []
        """Not handed to the tables yet, in order of (main, sub)."""
        self._pending_bytes: i64 = 0
        """Counted as they come: later their pairs would have to be fetched from all over the memory."""
        self._recent: list[list[Change]] = []
        """What `take_pending` gave, the newest `RECENT_BYTES` of it. Each list has whole revisions."""
        self._recent_bytes: list[int] = []
        """Of each of these lists."""
        self.changes: list[Change] = []
        """What watchers have to be told, in order. Emptied by the owner before each log entry, so it is
        bounded by what one entry can change."""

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
        the changes that did it, and all others with one call of the reader."""
        result: list[bytes] = []
        points: list[Point] = []
        positions: list[int] = []
        for record, main in found:
            if record.mod_revision == main:
                result.append(record.key_value)
                continue
            replaced_by = self._recent_change(record.key, record.main_behind(main))
            if replaced_by is not None:
                result.append(replaced_by.previous)
            else:
                positions.append(len(result))
                points.append(Point(record.key, main))
                result.append(b"")
        if points:
            rows = self.reader.rows(points)
            assert len(rows) == len(points), f"{len(rows)} rows for {len(points)} points"
            for position, point, row in zip(positions, points, rows, strict=True):
                assert (row.key, row.main) == point, f"row {row.key!r}@{row.main} for point {point}"
                result[position] = record_of(row).key_value
        return result

    def _recent_change(self, key: bytes, main: int) -> Change | None:
        """What this revision did to the key; None if that is not remembered."""
        changes = self._pending
        if not changes or main < changes[0].main:
            behind = bisect_right(self._recent, main, key=_first_main)
            if behind == 0:
                return None
            changes = self._recent[behind - 1]
        for position in range(bisect_left(changes, main, key=_main_of), len(changes)):
            change = changes[position]
            if change.key == key:
                assert change.main == main, f"{key!r} was not changed by revision {main}"
                return change
        raise AssertionError(f"no change of {key!r} at revision {main}")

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
        main = self.revision + 1
        self.puts += 1
        previous = self.index.pair(key)
        create, version = _life(previous, main)
        pair = wire.key_value(key, create, main, version, value, lease)
        self.index.put(key, pair, main, lease)
        self._changed(main, key, pair, previous)

    def put_plain(self, requests: list[bytes], position: i64, end: i64, time_ms: i64) -> i64:
        """Execute PutRequests from a position on, up to `end` or the first that is no `wire.plain_put`. Each
        is a change of its own, and nothing can fail. Returns how many there were.

        This loop is what a member spends most of its time with."""
        assert self._sub == 0, f"revision {self.revision + 1} is still open"
        index, changes, pending, author = self.index, self.changes, self._pending, self.author
        writer = BytesWriter()
        first = main = self.revision
        while position < end:
            data = requests[position]
            key_end = wire.plain_put(data)
            if key_end == 0:
                break
            main += 1
            key = data[2:key_end]
            previous = index.pair(key)
            create, version = _life(previous, main)
            pair = wire.plain_pair(writer, data, key_end, create, main, version)
            index.put(key, pair, main, 0)
            change = Change(main, 0, time_ms, key, pair, previous, author)
            changes.append(change)
            pending.append(change)
            self._pending_bytes += change.size()
            position += 1
        self.revision = main
        self.puts += main - first
        return main - first

    def delete(self, key: bytes, range_end: bytes) -> int:
        """Delete a key (empty `range_end`) or a range; returns how many keys there were."""
        main = self.revision + 1
        self.deletes += 1
        ended = self.index.delete(key, range_end, main)
        for name, previous in ended:
            self._changed(main, name, b"", previous)
            if self._sub % EVERY == 0:
                give_way()
        return len(ended)

    def _changed(self, main: i64, key: bytes, pair: bytes, previous: bytes) -> None:
        change = Change(main, self._sub, self._time_ms, key, pair, previous, self.author)
        self.changes.append(change)
        self._pending.append(change)
        self._pending_bytes += change.size()
        self._sub += 1

    def end(self) -> None:
        """Close the change; the revision moves if there was one."""
        if self._sub:
            self.revision += 1
            self._sub = 0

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
        """How many changes `take_pending` would give."""
        return len(self._pending)

    def take_pending(self) -> list[Change]:
        """Changes since the last call. From here on the reader finds their rows."""
        pending, self._pending = self._pending, []
        if pending:
            self._recent.append(pending)
            self._recent_bytes.append(self._pending_bytes)
            self._pending_bytes = 0
            while len(self._recent) > RECENT_FLUSHES_MAX or sum(self._recent_bytes) > RECENT_BYTES:
                del self._recent[0], self._recent_bytes[0]
        return pending

    def restore(
        self,
        revision: int,
        compact_revision: int,
        rows: Iterable[LoadedRows],
    ) -> None:
        """Fill a fresh store from the tables (see `StateMachine.restore`)."""
        assert self.revision == FIRST_REVISION, f"restore into a store at revision {self.revision}"
        self.revision = revision
        self.compact_revision = compact_revision
        self.index.restore(rows)
        self.index.trim(compact_revision)


def _first_main(changes: list[Change]) -> int:
    return changes[0].main


def _life(previous: bytes, main: i64) -> tuple[i64, i64]:
    """Create revision and version of the pair that revision `main` puts in the place of this one."""
    if previous:
        return pairs.create_revision(previous), pairs.version(previous) + 1
    return main, 1
