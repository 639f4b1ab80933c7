# etcray: pure, compiled
"""The key index: each key's newest pair, and the numbers of its earlier revisions.

The newest pair is whole or a reference, as `cache` decides. Old values are not here; the index only knows
their main revisions, at eight bytes each.

A key without earlier revisions is stored as just its pair, which holds all its fields (`pair`). That takes a
third of the memory, and most keys of a large store are of this kind.

A key is in `_newest` while it exists, or has revisions that a read above the compact revision may need.
`_live` and `_dead` are the sorted keys of the two kinds, so current reads never skip over deleted keys, and a
count is two binary searches.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge, nsmallest
from itertools import chain, islice
from typing import Final, final

from librt.vecs import append, vec
from mypy_extensions import i64, mypyc_attr
from sortedcontainers import SortedList

from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.rows import SUPERSEDED, LoadedRows, RevisionRow
from etcray_storage.protocol import deadlines, wire
from etcray_storage.support.gil import EVERY, yield_gil

UNBOUNDED: Final = b"\x00"
"""This range end means every key from the range's start on. It is never a real end, because only the empty
key sorts before it."""

AHEAD: Final = 64
"""The keys that `prefetch` loads at once; their data must fit into the CPU's first-level caches."""

_NO_HISTORY: Final = vec[i64]()

OldRange = tuple[bytes, bytes, int]
"""A key, a range end and a revision."""


@mypyc_attr(acyclic=True)
@final
class KeyRecord:
    """One key with its history. When compiled it is not tracked by the garbage collector."""

    __slots__ = ("history", "key", "key_value")

    def __init__(self, key: bytes, key_value: bytes) -> None:
        self.key = key
        self.key_value = key_value
        """The serialized `mvccpb.KeyValue`; empty exactly when the newest revision is a tombstone."""
        self.history = _NO_HISTORY
        """Superseded revisions, oldest first, each main << 1 | tombstone. The last of a deleted key is the
        tombstone that is its newest revision."""

    @property
    def create_revision(self) -> i64:
        """Valid only if the key exists, like `version` and `lease`."""
        return pairs.create_revision(self.key_value)

    @property
    def mod_revision(self) -> i64:
        """Main revision of the newest change, also if that is a tombstone."""
        return pairs.mod_revision(self.key_value) if self.key_value else self.history[-1] >> 1

    @property
    def version(self) -> i64:
        return pairs.version(self.key_value)

    @property
    def lease(self) -> i64:
        return pairs.lease(self.key_value)

    def value(self) -> bytes:
        return pairs.value(self.key_value)

    def main_behind(self, main: i64) -> i64:
        """The revision of the change that followed the one at `main`, which must not be the newest."""
        behind = _newest_at(self.history, main) + 1
        return self.history[behind] >> 1 if behind < len(self.history) else self.mod_revision


def reference_of(row: RevisionRow) -> bytes:
    """The reference to a row that is no tombstone."""
    return pairs.reference(record_of(row).key_value)


def record_of(row: RevisionRow) -> KeyRecord:
    """Convert a row to a `KeyRecord`."""
    pair = wire.key_value(row.key, row.create_revision, row.main, row.version, row.value, row.lease)
    return KeyRecord(row.key, pair)


class KeyIndex:
    """Every key, ordered. Not thread-safe; changed only by `Store`."""

    def __init__(self) -> None:
        self._newest: dict[bytes, bytes | KeyRecord] = {}
        """Each key's pair, or its record if it has earlier revisions."""
        self._live: SortedList = SortedList()
        self._dead: SortedList = SortedList()
        self._attached: dict[int, set[bytes]] = {}
        """The living keys of each lease that has any: exactly those whose pair names it."""
        self._deadlines: SortedList = SortedList()
        """Those of these leases that are deadlines."""
        self._other_leases: set[int] = set()
        self._changed_mains = vec[i64]()
        self._changed: list[bytes | KeyRecord] = []
        """Parallel to `_changed_mains`: the key that was created, or the record that changed, at each
        revision. Ascending, so a compaction trims from the left and costs only what it drops."""
        self._fetched: i64 = 0
        """A sink for the reads of `prefetch`, which the C compiler would otherwise remove."""
        self._trimmed: i64 = 0
        """How many leading items are trimmed. They are deleted once they are half of the lists."""
        self.surveyed: dict[OldRange, tuple[int, list[bytes]]] = {}
        """The count and the first keys of ranges that `old_ranges` has worked out for one transaction."""

    def pair(self, key: bytes) -> bytes:
        """The newest pair of a key; empty if it does not exist now."""
        found = self._newest.get(key)
        if isinstance(found, bytes):
            return found
        return b"" if found is None else found.key_value

    def prefetch(self, keys: list[bytes]) -> list[KeyRecord | None]:
        """Load the records of up to `AHEAD` keys that are about to be put; None for a key without one. They
        are valid until the next `trim`.

        The CPU overlaps cache misses in short loops, but not in long ones. So the data that a put reads is
        fetched here, one step at a time for all keys.
        """
        newest = self._newest
        records = [found if isinstance(found := newest.get(key), KeyRecord) else None for key in keys]
        fetched: i64 = 0
        for record in records:
            if record is not None:
                fetched += len(record.key_value)
        for record in records:
            if record is not None:
                fetched += len(record.history)
        for record in records:
            if record is not None and len(record.history):
                fetched += record.history[len(record.history) - 1] & 1
        self._fetched = fetched
        return records

    def get(self, key: bytes) -> KeyRecord | None:
        """Return the key's newest pair as a record, or None if the key does not exist."""
        pair = self.pair(key)
        return KeyRecord(key, pair) if pair else None

    def keys(self, key: bytes, range_end: bytes, limit: int | None = None) -> list[bytes]:
        """The keys of a range that exist now, in order; at most `limit` of them."""
        return list(islice(_between(self._live, key, range_end), limit))

    def pairs(self, key: bytes, range_end: bytes, limit: int | None = None) -> list[bytes]:
        """Return the pairs of the keys that `keys` returns. `range_end` must not be empty: use `pair` for a
        single key."""
        found: list[bytes] = []
        newest = self._newest
        for name in islice(_between(self._live, key, range_end), limit):
            one = newest[name]
            found.append(one if isinstance(one, bytes) else one.key_value)
            if len(found) % EVERY == 0:
                yield_gil()
        return found

    def records(self, key: bytes, range_end: bytes) -> list[KeyRecord]:
        """Return the records of the keys that `keys` returns."""
        names = self.keys(key, range_end)
        return [KeyRecord(name, pair) for name, pair in zip(names, self.pairs(key, range_end), strict=True)]

    def attached(self, lease: int) -> list[bytes]:
        """The keys of a lease, in order."""
        return sorted(self._attached.get(lease, ()))

    def attached_count(self, lease: int) -> int:
        return len(self._attached.get(lease, ()))

    def first_attached(self, lease: int, count: int) -> list[bytes]:
        """The first keys of `attached`."""
        return nsmallest(count, self._attached.get(lease, ()))

    def deadlines_until(self, time_ms: int) -> Iterator[int]:
        """The deadlines that have keys, and have passed at this time, in order."""
        found: Iterator[int] = self._deadlines.irange(maximum=deadlines.at(time_ms))
        return found

    def has_lease_outside(self, key: bytes, range_end: bytes, lowest: int, highest: int) -> bool | None:
        """Whether a key of the range has a lease below `lowest` or above `highest`. It looks at the keys of
        such leases, and returns None if a look at the range's own keys is cheaper."""
        visits_left = self.count(key, range_end) - len(self._other_leases)
        if visits_left <= 0:
            return None
        early = self._deadlines.irange(maximum=lowest - 1)
        late = self._deadlines.irange(minimum=highest + 1)
        for lease in chain(self._other_leases, early, late):
            if lowest <= lease <= highest:
                continue
            for name in self._attached[lease]:
                if name >= key and (name < range_end or range_end == UNBOUNDED):
                    return True
                visits_left -= 1
                if visits_left == 0:
                    return None
                if visits_left % EVERY == 0:
                    yield_gil()
        return False

    def leases(self) -> list[int]:
        """The leases that have keys, in order."""
        return sorted(self._attached)

    def count(self, key: bytes, range_end: bytes) -> int:
        """How many keys of a range exist now, without looking at them."""
        start, stop = _slice(self._live, key, range_end)
        return max(0, stop - start)

    def place(self, key: bytes | None) -> int:
        """How many keys that exist now sort before this one; None sorts behind all."""
        return len(self._live) if key is None else int(self._live.bisect_left(key))

    def name_at(self, place: int) -> bytes:
        """The key at this position."""
        name: bytes = self._live[place]
        return name

    def count_at(self, key: bytes, range_end: bytes, revision: i64) -> int:
        """How many keys a range held at an earlier revision, computed from the changes since. Every page of a
        paginated list needs this count."""
        if (surveyed := self.surveyed.get((key, range_end, revision))) is not None:
            return surveyed[0]
        mains, changed = self._changed_mains, self._changed
        low: i64 = 0
        high: i64 = len(mains)
        while low < high:
            middle = (low + high) >> 1
            if mains[middle] <= revision:
                low = middle + 1
            else:
                high = middle
        count = self.count(key, range_end)
        if len(mains) - low > count:
            return len(self.mains_at(key, range_end, revision))
        for position in range(low, len(mains)):
            one = changed[position]
            name = one if isinstance(one, bytes) else one.key
            if name >= key and (name < range_end or range_end == UNBOUNDED):
                if isinstance(one, bytes):
                    count -= isinstance(self._newest.get(one), bytes)  # or else it has changed since
                elif one.mod_revision == mains[position]:  # the last of its changes
                    count += (_main_at(one, revision) > 0) - (len(one.key_value) > 0)
            if position % EVERY == 0:
                yield_gil()
        return count

    def mains_at(
        self, key: bytes, range_end: bytes, revision: int, limit: int | None = None
    ) -> list[tuple[KeyRecord, int]]:
        """What a range held at an earlier revision: each key's record and the main revision that
        was its newest then. Ordered by key; at most `limit`. An empty `range_end` means the single key."""
        names: Iterable[bytes]
        surveyed = self.surveyed.get((key, range_end, revision)) if self.surveyed else None
        if surveyed is not None and len(surveyed[1]) >= min(surveyed[0], limit or surveyed[0]):
            names = surveyed[1]
        elif range_end:
            names = _between(self._live, key, range_end)
            dead = _between(self._dead, key, range_end)
            if limit is not None:
                names = merge(names, dead)
            elif ended := list(dead):
                names = sorted([*names, *ended])
        else:
            names = (key,) if key in self._newest else ()
        found: list[tuple[KeyRecord, int]] = []
        for name in names:
            one = self._newest[name]
            record = KeyRecord(name, one) if isinstance(one, bytes) else one
            main = _main_at(record, revision)
            if main:
                found.append((record, main))
                if len(found) == limit:
                    break
                if len(found) % EVERY == 0:
                    yield_gil()
        return found

    def creations_and_deletions(self, key: bytes, range_end: bytes, after: i64) -> list[tuple[int, bytes]]:
        """The revision and the key of each that happened in a range after a revision."""
        found: list[tuple[int, bytes]] = []
        names = [*_between(self._live, key, range_end), *_between(self._dead, key, range_end)]
        for number, name in enumerate(names):
            one = self._newest[name]
            record = KeyRecord(name, one) if isinstance(one, bytes) else one
            exists, history = _main_at(record, after) > 0, record.history
            for position in range(_newest_at(history, after) + 1, len(history)):
                if exists == (history[position] & 1 == 1):
                    exists = not exists
                    found.append((history[position] >> 1, name))
            if record.key_value and not exists:
                found.append((record.mod_revision, name))
            if number % EVERY == 0:
                yield_gil()
        return found

    def put(self, key: bytes, pair: bytes, main: i64, lease: i64, known: KeyRecord | None = None) -> None:
        """Make this the newest pair of its key, as of revision `main`. `known`: from `prefetch`."""
        found = self._newest.get(key) if known is None else known
        if found is None:
            self._newest[key] = pair
            self._queue(main, key)
            self._live.add(key)
            if lease:
                self._attach(key, lease)
            return
        previous: bytes
        if isinstance(found, bytes):
            previous = found
            record = self._newest[key] = KeyRecord(key, pair)
        else:
            previous = found.key_value
            record = found
            record.key_value = pair
        attached: i64 = 0
        if previous:
            self._supersede(record, previous, main)
            attached = pairs.lease(previous)
        else:
            self._dead.remove(key)
            self._live.add(key)
        self._queue(main, record)
        if attached != lease:
            if attached:
                self._detach(key, attached)
            if lease:
                self._attach(key, lease)

    def swap(self, key: bytes, pair: bytes) -> None:
        """Replace a key's newest pair with its reference, or the other way round."""
        found = self._newest[key]
        if isinstance(found, bytes):
            self._newest[key] = pair
        else:
            found.key_value = pair

    def replaced_in(self, key: bytes, main: i64) -> i64:
        """The revision of the key's first change after `main`; 0 if the index knows of none."""
        found = self._newest.get(key)
        if isinstance(found, KeyRecord) and found.mod_revision > main:
            return found.main_behind(main)
        return 0

    def delete(self, key: bytes, range_end: bytes, main: i64) -> tuple[list[bytes], list[bytes]]:
        """Delete all keys in a range; an empty `range_end` means the single key. Returns the keys, in order,
        and the last pair of each."""
        if not range_end:
            if not self.pair(key):
                return [], []
            keys = [key]
            self._live.remove(key)
            self._dead.add(key)
        else:
            keys = self.keys(key, range_end)
            if not keys:
                return [], []
            start, stop = _slice(self._live, key, range_end)
            del self._live[start:stop]
            self._dead.update(keys)
        ended: list[bytes] = []
        for name in keys:
            found = self._newest[name]
            if isinstance(found, bytes):
                record = self._newest[name] = KeyRecord(name, found)
            else:
                record = found
            previous = record.key_value
            ended.append(previous)
            self._supersede(record, previous, main)
            record.history = append(record.history, main << 1 | 1)
            record.key_value = b""
            self._queue(main, record)
            attached = pairs.lease(previous)
            if attached:
                self._detach(name, attached)
            if len(ended) % EVERY == 0:
                yield_gil()
        return keys, ended

    def trim(self, compact_revision: int, steps_max: int | None = None) -> bool:
        """Drop what no read at or above `compact_revision` can see, in at most `steps_max` steps, and return
        whether more is left. Reads do not notice whether it happened."""
        mains, changed = self._changed_mains, self._changed
        position, end = self._trimmed, len(mains)
        if steps_max is not None:
            end = min(end, position + steps_max)
        while position < end and mains[position] <= compact_revision:
            record = changed[position]
            if isinstance(record, KeyRecord):
                self._trim_record(record, compact_revision)
            position += 1
            if position % EVERY == 0:
                yield_gil()
        has_more = position < len(mains) and mains[position] <= compact_revision
        if position * 2 > len(mains):
            self._changed_mains = mains[position:]
            del changed[:position]
            position = 0
        self._trimmed = position
        return has_more

    def restore(self, batches: Iterable[LoadedRows]) -> None:
        """Fill an empty index with every revision of the tables."""
        newest, superseded = self._newest, SUPERSEDED
        assert not newest, f"restore into an index of {len(newest)} keys"
        missing: i64 = 0
        for mains, keys, found, _ in batches:
            for position in range(len(mains)):
                key, main, pair = keys[position], mains[position], found[position]
                before = newest.get(key)
                is_newest = len(pair) > 0 and pair != superseded
                if before is None and is_newest:
                    newest[key] = pair
                    self._queue(main, key)
                else:
                    assert not isinstance(before, bytes), f"{key!r} has a newest pair before revision {main}"
                    if before is None:
                        before = newest[key] = KeyRecord(key, b"")
                    if is_newest:
                        before.key_value = pair
                    else:
                        before.history = append(before.history, main << 1 | (0 if pair else 1))
                    self._queue(main, before)
                if is_newest and (lease := pairs.lease(pair)):
                    self._attach(key, lease)
        live: list[bytes] = []
        dead: list[bytes] = []
        for key, one in newest.items():
            if isinstance(one, bytes) or one.key_value:
                live.append(key)
            else:
                dead.append(key)
                missing += 1 - (one.history[-1] & 1)
        assert missing == 0, f"{missing} keys have no pair"
        self._live.update(live)
        self._dead.update(dead)

    def agrees(self, row: RevisionRow, compact_revision: int) -> bool:
        """Whether a row of the tables, which lag behind the index, is consistent with it."""
        found = self._newest.get(row.key)
        record = KeyRecord(row.key, found) if isinstance(found, bytes) else found
        if record is not None and record.mod_revision == row.main:
            if row.tombstone:
                return not record.key_value
            return record.key_value in (record_of(row).key_value, reference_of(row))
        if row.main <= compact_revision:
            return True  # the index may have dropped it before the tables do
        if record is None:
            return False
        position = _newest_at(record.history, row.main)
        return position >= 0 and record.history[position] == row.main << 1 | row.tombstone

    def _attach(self, key: bytes, lease: int) -> None:
        keys = self._attached.get(lease)
        if keys is not None:
            keys.add(key)
            return
        self._attached[lease] = {key}
        if lease < 0 and deadlines.is_deadline(lease):
            self._deadlines.add(lease)
        else:
            self._other_leases.add(lease)

    def _detach(self, key: bytes, lease: int) -> None:
        keys = self._attached[lease]
        keys.remove(key)
        if not keys:
            del self._attached[lease]
            if lease < 0 and deadlines.is_deadline(lease):
                self._deadlines.remove(lease)
            else:
                self._other_leases.remove(lease)

    def _supersede(self, record: KeyRecord, previous: bytes, main: i64) -> None:
        before = pairs.mod_revision(previous)
        assert before < main, f"{record.key!r} changes twice in revision {main}"
        record.history = append(record.history, before << 1)

    def _queue(self, main: i64, changed: bytes | KeyRecord) -> None:
        self._changed_mains = append(self._changed_mains, main)
        self._changed.append(changed)

    def _trim_record(self, record: KeyRecord, compact_revision: int) -> None:
        if self._newest.get(record.key) is not record:
            return  # trimmed before
        if record.key_value and record.mod_revision <= compact_revision:
            self._newest[record.key] = record.key_value
            return
        history = record.history
        position = _newest_at(history, compact_revision)
        if position < 0:
            return
        drop = position + (history[position] & 1)  # a tombstone says no more than its absence
        if drop == len(history) and not record.key_value:
            del self._newest[record.key]
            self._dead.remove(record.key)
        elif drop:
            record.history = history[drop:]


def _main_at(record: KeyRecord, revision: int) -> int:
    """The main revision of the key's pair at `revision`; 0 if it did not exist then."""
    if record.key_value:
        newest = pairs.mod_revision(record.key_value)
        if newest <= revision:
            return newest
    history = record.history
    position = _newest_at(history, revision)
    if position < 0 or history[position] & 1:
        return 0
    return history[position] >> 1


def _newest_at(history: vec[i64], revision: i64) -> i64:
    """The position of the newest entry of a history that is not above a revision; -1 if there is none."""
    low: i64 = 0
    high: i64 = len(history)
    while low < high:
        middle = (low + high) >> 1
        if history[middle] >> 1 <= revision:
            low = middle + 1
        else:
            high = middle
    return low - 1


def _slice(names: SortedList, key: bytes, range_end: bytes) -> tuple[int, int]:
    start = names.bisect_left(key)
    stop = len(names) if range_end == UNBOUNDED else names.bisect_left(range_end)
    return start, stop


def _between(names: SortedList, key: bytes, range_end: bytes) -> Iterator[bytes]:
    if range_end == UNBOUNDED:
        return iter(names.irange(key))
    if range_end <= key:
        return iter(())
    return iter(names.irange(key, range_end, (True, False)))
