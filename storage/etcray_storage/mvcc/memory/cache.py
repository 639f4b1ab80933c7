# etcray: pure, compiled
"""The value cache: which keys of the index have their value in memory.

A cached value is part of the key's pair in the index, so a hit costs nothing. Eviction replaces the pair with
its reference (see `pair`). Values leave in the order in which they came, so reads need no bookkeeping; a hot
key misses once each time the whole cache turns over.

The cache is not replicated state: no response, hash or row may depend on what it holds.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.key_index import KeyIndex
from etcray_storage.protocol.limits import KIB

ENTRY_BYTES: Final = 48
"""The cache's approximate overhead for each key."""
_EVICTED_BYTES_MAX: Final = 512 * KIB
"""A full cache evicts up to this many extra bytes, since finding its oldest key has a fixed cost."""


@final
class ValueCache:
    """The cache is not thread-safe, and only `Store` changes it."""

    def __init__(self, index: KeyIndex, bytes_max: i64) -> None:
        self._index = index
        self.bytes_max = bytes_max
        self.size: i64 = 0
        self.references: i64 = 0
        """How many keys have their value on disk only."""
        self._keys: dict[bytes, None] = {}
        """The keys with a non-empty value in memory, oldest first."""

    def changed(self, key: bytes, previous: bytes, pair: bytes) -> None:
        """The index has replaced one pair of a key with another. Either may be empty."""
        before = pairs.held_bytes(previous) if previous else 0
        after = pairs.held_bytes(pair) if pair else 0
        if before > 0 and after > 0:
            self.size += after - before
            return
        if before > 0:
            self.size -= before + ENTRY_BYTES
            del self._keys[key]
        elif before < 0:
            self.references -= 1
        if after > 0:
            self.size += after + ENTRY_BYTES
            self._keys[key] = None
        elif after < 0:
            self.references += 1

    def keep(self, pair: bytes) -> None:
        """Cache a pair that was read from disk, unless its key has changed since."""
        key = pairs.key(pair)
        current = self._index.pair(key)
        if (
            current
            and pairs.is_reference(current)
            and pairs.mod_revision(current) == pairs.mod_revision(pair)
        ):
            self._index.swap(key, pair)
            self.changed(key, current, pair)

    def evict(self) -> None:
        """Evict the oldest values until the cache is within its limit."""
        if self.size <= self.bytes_max:
            return
        excess = self.size - self.bytes_max + min(self.bytes_max // 64, _EVICTED_BYTES_MAX)
        oldest: list[bytes] = []
        for key in self._keys:
            oldest.append(key)
            excess -= pairs.held_bytes(self._index.pair(key)) + ENTRY_BYTES
            if excess <= 0:
                break
        for key in oldest:
            pair = self._index.pair(key)
            reference = pairs.reference(pair)
            self._index.swap(key, reference)
            self.changed(key, pair, reference)
