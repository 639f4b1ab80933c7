# etcray: compiled
"""The store: the key index, the revision counter, and the rows on their way to the tables.

A change happens between `begin` and `end`. All changes in between share one main revision and are
numbered by sub revision; the counter moves at `end`, and only if something changed. Reads in between
see the changes (a transaction reads its own writes).

A pair from the index may be a reference (see `pair`). Code that needs its value passes it through `whole`,
and code that puts it into a response through `for_response`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from etcray_storage import errors
from etcray_storage.errors import EtcdError, StorageCorruptError, error_by_number
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.columns import Rows, RowWriter
from etcray_storage.mvcc.memory import references
from etcray_storage.mvcc.memory.cache import ValueCache
from etcray_storage.mvcc.memory.change import Changes, ChangeWriter, RecentChanges
from etcray_storage.mvcc.memory.freeable import FIELD_BYTES, Freeable, stored_bytes
from etcray_storage.mvcc.memory.key_index import AHEAD, KeyIndex, KeyRecord, record_of, reference_of
from etcray_storage.mvcc.memory.queue_use import QueueUse
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR, SUPERSEDED, LoadedRows, Point, RevisionRow, ValueReader
from etcray_storage.protocol import wire
from etcray_storage.protocol.limits import CACHE_BYTES, MIB
from etcray_storage.protocol.own_keys import QUEUES
from etcray_storage.support.gil import EVERY, yield_gil

FIRST_REVISION: Final = 1
NEVER_COMPACTED: Final = -1
TRIM_STEPS_MAX: Final = 1_000
"""After a compaction, the most changes that one step trims from the index."""

RECENT_BYTES: Final = 16 * MIB
"""The size of the recent changes kept in memory. A paginated list at one revision needs the values replaced
meanwhile, which would cost milliseconds a page from the tables. The event ring shares these objects."""

_NO_READ: Final = 1 << 61

WHOLE: Final = -1
"""With this value of `Store.inline_bytes`, responses hold no references."""
FEW_ROWS: Final = 16
"""Up to this many old revisions are read together with their values. More are first read as references."""


class Store:
    """All keys with all their revisions. Not thread-safe."""

    def __init__(self, reader: ValueReader, cache_bytes: int = CACHE_BYTES) -> None:
        self.index = KeyIndex()
        self.cache = ValueCache(self.index, cache_bytes)
        self.inline_bytes: i64 = WHOLE
        """How many more bytes of values responses may hold; beyond that they hold references."""
        self.has_references = False
        """Whether the current response holds a reference."""
        self.revision: i64 = FIRST_REVISION
        """The revision of the last completed change."""
        self.compact_revision: i64 = NEVER_COMPACTED
        """The oldest revision that can be read."""
        self.tables: Final = reader
        """Reads the rows that `take_pending` has handed out."""
        self.loaded: ValueReader | None = None
        """The preloaded rows of the current read, if it must not access the tables."""
        self.puts: i64 = 0
        """The number of puts by this instance, for metrics."""
        self.deletes: i64 = 0
        """The number of its deletions, for metrics. A range counts once."""
        self.author = ""
        """The user who makes the next changes; empty for the cluster itself and for anonymous clients."""
        self.is_expiring = False
        """The deletions that follow are those of an expired lease."""
        self._oldest_read: int = _NO_READ
        """The oldest revision that a read has named since `take_oldest_read`."""
        self._sub: i64 = 0
        """How many keys the open change has written or deleted, which is the next sub revision."""
        self._time_ms: i64 = 0
        """The time of the open change, which its rows store."""
        self._writer = BytesWriter()
        """A buffer that is reused to encode each pair."""
        self._pending = RowWriter()
        """The rows that have not been handed to the tables yet."""
        self._taken_revision: i64 = FIRST_REVISION
        """The rows up to here are handed to the tables; those that follow are pending."""
        self._changes = ChangeWriter()
        """The changes since `end_entry`, so its size is bounded by what one entry can change."""
        self._recent = RecentChanges(RECENT_BYTES)
        """The changes of the last entries, from which reads of recent revisions take replaced values."""
        self.freeable = Freeable()
        """How much a compaction would free."""
        self.current_bytes: i64 = 0
        """About what the keys that exist now count towards the quota."""
        self.queues = QueueUse()
        """The space that queues use."""
        self.used: dict[bytes, int] = {}
        """The bytes of the pairs under each prefix with a quota. `Quotas` adds the prefixes; every change
        updates them."""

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
        self.note_read(revision)
        return revision

    def note_read(self, revision: int) -> None:
        """Record that a client may go on reading at this revision, for `take_oldest_read`."""
        self._oldest_read = min(self._oldest_read, revision)

    def take_oldest_read(self) -> int:
        """The oldest revision that a read has asked for since the last call. If none has, a number above
        every revision."""
        oldest, self._oldest_read = self._oldest_read, _NO_READ
        return oldest

    def pairs_at(self, found: Sequence[tuple[KeyRecord, int]], with_values: bool) -> list[bytes]:
        """The pairs that `KeyIndex.mains_at` found, whole or as references. Current pairs come from the
        index, recently replaced ones from the recent changes, and the rest from their rows. Values are read
        only if `with_values` is set."""
        result: list[bytes] = []
        points: list[Point] = []
        positions: list[int] = []
        for record, main in found:
            if len(result) % EVERY == 0:
                yield_gil()
            if record.mod_revision == main:
                result.append(record.key_value)
                continue
            replaced = self._recent.replaced(record.key, record.main_behind(main))
            if not replaced:
                positions.append(len(result))
                points.append(Point(record.key, main))
            result.append(replaced)
        if points:
            with_values = with_values and (self.inline_bytes == WHOLE or len(points) <= FEW_ROWS)
            for position, pair in zip(positions, self._read(points, with_values), strict=True):
                result[position] = pair
        return result

    def _read(self, points: list[Point], with_values: bool) -> list[bytes]:
        """The pairs of rows that the index says exist, with at most one call of the reader."""
        stored = [point for point in points if point.main <= self._taken_revision]
        found: list[bytes] = []
        reader = self.tables if self.loaded is None else self.loaded
        try:
            if stored and with_values:
                found = [record_of(row).key_value for row in reader.rows(stored)]
            elif stored:
                found = reader.references(stored)
        except EtcdError as error:  # must not become a response: other members have the row
            raise missing_rows(stored) from error
        if len(stored) == len(points):
            return found
        by_point = dict(zip(stored, found, strict=True))
        for point, row in self._pending_rows(points).items():
            by_point[point] = record_of(row).key_value if with_values else reference_of(row)
        return [by_point[point] for point in points]

    def _pending_rows(self, points: list[Point]) -> dict[Point, RevisionRow]:
        pending = [point for point in points if point.main > self._taken_revision]
        return self._pending.find(pending) if pending else {}

    def in_memory(self, found: list[bytes]) -> list[bytes]:
        """Return these pairs, with the value of each that needs no call of the reader. Any row that is still
        missing afterwards has been handed to the tables."""
        result = found.copy()
        missing: list[int] = []
        for place in range(len(found)):
            if not found[place] or not pairs.is_reference(found[place]):
                continue
            key, main = pairs.key(found[place]), pairs.mod_revision(found[place])
            replaced_in = self.index.replaced_in(key, main)
            pair = self._recent.replaced(key, replaced_in) if replaced_in else self.index.pair(key)
            if pair and pairs.mod_revision(pair) == main and not pairs.is_reference(pair):
                result[place] = pair
            elif main > self._taken_revision:
                missing.append(place)
        if missing:
            points = [point_of(found[place]) for place in missing]
            rows = self._pending_rows(points)
            for place, point in zip(missing, points, strict=True):
                result[place] = record_of(rows[point]).key_value
        return result

    def whole(self, found: list[bytes]) -> list[bytes]:
        """These pairs with their values, which are read if necessary."""
        for pair in found:
            if pairs.is_reference(pair):
                break
        else:
            return found
        result = self.in_memory(found)
        places = [place for place in range(len(result)) if pairs.is_reference(result[place])]
        read = self._read([point_of(result[place]) for place in places], True)
        for place, pair in zip(places, read, strict=True):
            result[place] = checked(result[place], pair)
        return result

    def value(self, pair: bytes) -> bytes:
        """The value of a pair, which is read if necessary."""
        return pairs.value(self.whole([pair])[0] if pairs.is_reference(pair) else pair)

    def for_response(self, found: list[bytes]) -> list[bytes]:
        """Prepare pairs for a response: whole up to `inline_bytes`, and as references beyond. Pass the
        finished response to `marked`."""
        if self.inline_bytes == WHOLE:
            return self.whole(found)
        result: list[bytes] = []
        for pair in found:
            result.append(self.one_for_response(pair))
            if len(result) % EVERY == 0:
                yield_gil()
        return result

    def one_for_response(self, pair: bytes) -> bytes:
        """This works like `for_response`, for a single pair."""
        held = pairs.held_bytes(pair)
        if self.inline_bytes == WHOLE:
            return self.whole([pair])[0] if held < 0 else pair
        if 0 <= held <= self.inline_bytes:
            self.inline_bytes -= held
            return pair
        self.has_references = True
        return pairs.reference(pair)

    def marked(self, kind: i64, body: bytes) -> bytes:
        """A finished response body, marked if it holds references (see `references`)."""
        if not self.has_references:
            return body
        self.has_references = False
        return references.mark(kind, body)

    def is_readable(self, point: Point) -> bool:
        """Whether a read at some revision can still return this row."""
        found = self.index.mains_at(point.key, b"", max(point.main, self.compact_revision))
        return len(found) > 0 and found[0][1] == point.main

    def previous_point(self, point: Point) -> Point | None:
        """The key's row just before the change at `point`; None if the key did not exist then, or if the
        revision before the change is compacted."""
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

    def put_copy(self, key: bytes, value: bytes, lease: i64, create: i64, version: i64) -> None:
        """This works like `put`, with the create revision and the version that another cluster gave the
        pair."""
        self.puts += 1
        main, previous = self.revision + 1, self.index.pair(key)
        pair = wire.write_key_value(self._writer, key, create, main, version, value, lease)
        self.index.put(key, pair, main, lease, None)
        self._pending.add(main, self._sub, key, value, create, version, lease, self._time_ms, self.author)
        self._changed(main, self._sub, key, pair, previous)
        self._sub += 1

    def put_plain(self, requests: list[bytes], position: i64, end: i64, time_ms: i64) -> i64:
        """Execute PutRequests from a position on, up to `end` or the first that is no `wire.plain_put`. Each
        is a change of its own, and nothing can fail. Returns how many there were.

        This loop is what a member spends most of its time with."""
        self.begin(time_ms)
        first = position
        while position < end:
            keys = wire.plain_put_keys(requests, position, min(end, position + AHEAD))
            records = self.index.prefetch(keys)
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
        create, version = _create_and_version(previous, main)
        pair = wire.write_key_value(self._writer, key, create, main, version, value, lease)
        self.index.put(key, pair, main, lease, known)
        self._pending.add(main, sub, key, value, create, version, lease, self._time_ms, self.author)
        self._changed(main, sub, key, pair, previous)

    def delete(self, key: bytes, range_end: bytes) -> int:
        """Delete a key (empty `range_end`) or a range; returns how many keys there were."""
        main = self.revision + 1
        self.deletes += 1
        keys, ended = self.index.delete(key, range_end, main)
        author = EXPIRY_AUTHOR if self.is_expiring else self.author
        for place in range(len(keys)):
            name, previous = keys[place], ended[place]
            self._pending.add(main, self._sub, name, b"", 0, 0, 0, self._time_ms, author)
            self._changed(main, self._sub, name, b"", previous)
            self._sub += 1
            if self._sub % EVERY == 0:
                yield_gil()
        return len(ended)

    def _changed(self, main: i64, sub: i64, key: bytes, pair: bytes, previous: bytes) -> None:
        """Tell the entry's changes, the cache and the counts of space that `pair` has replaced `previous`.
        `pair` is empty for a deletion, and `previous` for a new key."""
        self._changes.add(main, sub, self._time_ms, key, pair, previous, self.author)
        self.cache.changed(key, previous, pair)
        before = pairs.size(previous)
        self.current_bytes += stored_bytes(len(pair)) - stored_bytes(before)
        if before:
            self.freeable.add(main, len(key), before, not pair)
        if key.startswith(QUEUES):
            self.queues.changed(key, before, len(pair))
        if len(self.used):
            for prefix in self.used:
                if key.startswith(prefix):
                    self.used[prefix] += len(pair) - before

    def end(self) -> None:
        """Close the change; the revision moves if there was one."""
        if self._sub:
            self.revision += 1
            self._sub = 0

    def end_entry(self) -> Changes:
        """Finish a log entry, and return its changes."""
        changes = self._changes.take()
        if len(changes):
            self._recent.append(changes)
        self.cache.evict()
        return changes

    def compact(self, revision: int) -> None:
        """Make everything below `revision` unreadable at once. `trim` frees its memory later."""
        if revision <= self.compact_revision:
            raise error_by_number(errors.COMPACTED.number)
        if revision > self.revision:
            raise error_by_number(errors.FUTURE_REV.number)
        self.compact_revision = revision
        self.freeable.compacted(revision)

    def trim(self) -> bool:
        """Do a bounded step of freeing compacted revisions from the index. Returns whether more are left."""
        return self.index.trim(self.compact_revision, TRIM_STEPS_MAX)

    # --- tables -------------------------------------------------------------------------------
    @property
    def pending_rows(self) -> int:
        """The number of rows that `take_pending` would return."""
        return self._pending.count

    @property
    def pending_bytes(self) -> int:
        """The approximate size of the pending rows."""
        return self._pending.size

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
        self.index.restore(self._counted(rows))
        self.freeable.compacted(compact_revision)
        self.index.trim(compact_revision)
        self.cache.evict()

    def _counted(self, batches: Iterable[LoadedRows]) -> Iterator[LoadedRows]:
        """Pass the rows on, after telling the cache and `freeable` of them."""
        superseded: dict[bytes, int] = {}  # the size of each pair whose successor is yet to come
        for rows in batches:
            mains, keys, found, value_sizes = rows
            for place in range(len(keys)):
                key, pair = keys[place], found[place]
                if superseded and (before := superseded.pop(key, 0)):
                    self.freeable.add(mains[place], len(key), before, not pair)
                if len(pair) > len(SUPERSEDED):
                    self.cache.changed(key, b"", pair)
                    self.current_bytes += stored_bytes(pairs.size(pair))
                    if key.startswith(QUEUES):
                        self.queues.changed(key, 0, pairs.size(pair))
                elif pair:
                    superseded[key] = len(key) + value_sizes[place] + FIELD_BYTES
            yield rows


def point_of(pair: bytes) -> Point:
    """The row of a pair."""
    return Point(pairs.key(pair), pairs.mod_revision(pair))


def checked(reference: bytes, pair: bytes) -> bytes:
    """The pair that was read for a reference. Raises StorageCorruptError if it is another one."""
    if pairs.reference(pair) != reference:
        raise StorageCorruptError(
            f"the stored revision {pairs.mod_revision(reference)} differs from the key index: "
            "rebuild this member from its peers"
        )
    return pair


def missing_rows(points: list[Point]) -> StorageCorruptError:
    """The error for rows that must exist, of which the tables lack at least one."""
    mains = [point.main for point in points]
    return StorageCorruptError(
        f"the tables lack a row of revisions {min(mains)} to {max(mains)}: rebuild this member from its peers"
    )


def _create_and_version(previous: bytes, main: i64) -> tuple[i64, i64]:
    """The create revision and version of the pair that replaces `previous` at revision `main`."""
    if previous:
        return pairs.create_revision(previous), pairs.version(previous) + 1
    return main, 1
