# etcray: pure, compiled
"""Finds the watchers of a key, in buckets by key range.

All watchers of one range share a bucket, so an event is matched once for all of them. Three structures find
the buckets of a key:

- single keys: a dict;
- prefixes (a range that ends right behind its key's last byte, and the range of all keys): a dict for each
  length of prefix that is in use, and a lookup tries each length. Nearly all real ranges are such;
- all other ranges: an array sorted by start, in which each place also knows the largest end up to it within a
  block of 64, so that blocks are skipped. It is rebuilt when enough has changed; what is newer than the array
  is tried one by one.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from etcray.gateway.watch.stream import UNBOUNDED, Bucket, Watcher

BLOCK: Final = 64
UNSORTED_MAX: Final = 64
"""The sorted array is rebuilt when more ranges than this have been added or removed. For a large array the
threshold is a quarter of its size.
"""


def prefix_of(key: bytes, range_end: bytes) -> bytes | None:
    """The prefix that all keys of the range have and no other key has; None if there is no such."""
    if range_end == UNBOUNDED:
        return b"" if key <= UNBOUNDED else None
    if key and key[-1] != 0xFF and range_end == key[:-1] + bytes((key[-1] + 1,)):
        return key
    return None


class _Ranges:
    """Ranges that are neither keys nor prefixes."""

    def __init__(self) -> None:
        self._buckets: dict[tuple[bytes, bytes], Bucket] = {}
        self._unsorted: dict[tuple[bytes, bytes], Bucket] = {}
        self._gone = 0
        self._starts: list[bytes] = []
        self._sorted: list[Bucket] = []
        self._block_ends: list[bytes | None] = []
        """The largest end of each block of `_sorted`; None if one of them has no end."""

    def buckets(self) -> list[Bucket]:
        return list(self._buckets.values())

    def get(self, key: bytes, range_end: bytes) -> Bucket | None:
        return self._buckets.get((key, range_end))

    def add(self, bucket: Bucket) -> None:
        self._buckets[bucket.key, bucket.range_end] = bucket
        self._unsorted[bucket.key, bucket.range_end] = bucket
        self._tidy()

    def remove(self, bucket: Bucket) -> None:
        del self._buckets[bucket.key, bucket.range_end]
        if self._unsorted.pop((bucket.key, bucket.range_end), None) is None:
            self._gone += 1
            self._tidy()

    def _tidy(self) -> None:
        if len(self._unsorted) + self._gone <= max(UNSORTED_MAX, len(self._sorted) // 4):
            return
        self._sorted = sorted(self._buckets.values(), key=lambda bucket: bucket.key)
        self._starts = [bucket.key for bucket in self._sorted]
        self._unsorted.clear()
        self._gone = 0
        self._block_ends = []
        for start in range(0, len(self._sorted), BLOCK):
            ends = [bucket.range_end for bucket in self._sorted[start : start + BLOCK]]
            self._block_ends.append(None if UNBOUNDED in ends else max(ends))

    def find(self, key: bytes, found: list[Bucket]) -> None:
        for bucket in self._unsorted.values():
            if bucket.holds(key):
                found.append(bucket)
        stop = bisect_right(self._starts, key)
        for block in range((stop + BLOCK - 1) // BLOCK):
            end = self._block_ends[block]
            if end is not None and end <= key:
                continue
            for bucket in self._sorted[block * BLOCK : min(stop, (block + 1) * BLOCK)]:
                if (bucket.range_end == UNBOUNDED or key < bucket.range_end) and bucket.watchers:
                    found.append(bucket)


class WatchIndex:
    """All buckets of a gateway. A bucket exists as long as it has watchers."""

    def __init__(self) -> None:
        self._keys: dict[bytes, Bucket] = {}
        self._prefixes: dict[int, dict[bytes, Bucket]] = {}
        self._ranges = _Ranges()

    def add(self, watcher: Watcher, key: bytes, range_end: bytes) -> None:
        """Put a watcher into the bucket of its range."""
        bucket = self._bucket(key, range_end)
        watcher.bucket = bucket
        watcher.place = len(bucket.watchers)
        bucket.watchers.append(watcher)

    def remove(self, watcher: Watcher) -> None:
        bucket, watchers = watcher.bucket, watcher.bucket.watchers
        assert watchers[watcher.place] is watcher, f"watcher {watcher.watch_id} is not at {watcher.place}"
        last = watchers.pop()
        if last is not watcher:
            watchers[watcher.place] = last
            last.place = watcher.place
        if not watchers:
            self._remove_bucket(bucket)

    def buckets(self) -> list[Bucket]:
        prefixes = [bucket for of_length in self._prefixes.values() for bucket in of_length.values()]
        return [*self._keys.values(), *prefixes, *self._ranges.buckets()]

    def find(self, key: bytes) -> list[Bucket]:
        """Every bucket whose range holds the key."""
        found = []
        bucket = self._keys.get(key)
        if bucket is not None:
            found.append(bucket)
        for length, prefixes in self._prefixes.items():
            bucket = prefixes.get(key[:length])
            if bucket is not None and len(key) >= length:
                found.append(bucket)
        self._ranges.find(key, found)
        return found

    def _bucket(self, key: bytes, range_end: bytes) -> Bucket:
        if not range_end:
            bucket = self._keys.get(key)
            if bucket is None:
                bucket = self._keys[key] = Bucket(key, range_end)
            return bucket
        prefix = prefix_of(key, range_end)
        if prefix is not None:
            prefixes = self._prefixes.setdefault(len(prefix), {})
            bucket = prefixes.get(prefix)
            if bucket is None:
                bucket = prefixes[prefix] = Bucket(key, range_end)
            return bucket
        bucket = self._ranges.get(key, range_end)
        if bucket is None:
            bucket = Bucket(key, range_end)
            self._ranges.add(bucket)
        return bucket

    def _remove_bucket(self, bucket: Bucket) -> None:
        if not bucket.range_end:
            del self._keys[bucket.key]
            return
        prefix = prefix_of(bucket.key, bucket.range_end)
        if prefix is None:
            self._ranges.remove(bucket)
            return
        prefixes = self._prefixes[len(prefix)]
        del prefixes[prefix]
        if not prefixes:
            del self._prefixes[len(prefix)]
