# etcray: pure, compiled
"""Counts what a compaction would free, so that the leader can choose one that frees just enough.

A change that replaces or deletes a pair makes that pair freeable, by a compaction at the change's revision or
later. The running totals are noted at intervals. The sizes are estimates, and are not replicated.
"""

from __future__ import annotations

from typing import Final, final

from librt.vecs import append, vec
from mypy_extensions import i64

from etcray_storage.mvcc.columns import ROW_BYTES

MARK_BYTES: Final = 16 * 1024
"""The totals are noted when they have grown by this much."""
FIELD_BYTES: Final = 18
"""About what a serialized pair has beside its key and value."""
CHANGE_MEMORY_BYTES: Final = 32
DELETED_KEY_MEMORY_BYTES: Final = 320
"""What the key index holds for a change, and beside its name for a key that is gone."""


def stored_bytes(pair_bytes: i64) -> i64:
    """About what a pair of this length counts towards the quota; 0 for none."""
    return pair_bytes + ROW_BYTES - FIELD_BYTES if pair_bytes else 0


@final
class Freeable:
    """Not thread-safe; changed only by `Store`."""

    def __init__(self) -> None:
        self._stored: i64 = 0
        self._memory: i64 = 0
        self._next_mark: i64 = MARK_BYTES
        self._mains = vec[i64]([0])
        self._stored_at = vec[i64]([0])
        self._memory_at = vec[i64]([0])
        """Parallel and ascending. The first mark is the last one that has been compacted."""

    @property
    def stored(self) -> int:
        """The bytes of the quota that a compaction at the newest revision would free."""
        return self._stored - self._stored_at[0]

    @property
    def memory(self) -> int:
        """The same for the bytes of a member's memory."""
        return self._memory - self._memory_at[0]

    def add(self, main: i64, key_bytes: i64, previous_bytes: i64, is_deletion: bool) -> None:
        """Count a change that has replaced a pair of `previous_bytes`."""
        self._stored += stored_bytes(previous_bytes)
        self._memory += CHANGE_MEMORY_BYTES
        if is_deletion:
            self._stored += ROW_BYTES + key_bytes
            self._memory += DELETED_KEY_MEMORY_BYTES + key_bytes
        if self._stored + self._memory >= self._next_mark:
            self._next_mark = self._stored + self._memory + MARK_BYTES
            self._mains = append(self._mains, main)
            self._stored_at = append(self._stored_at, self._stored)
            self._memory_at = append(self._memory_at, self._memory)

    def compacted(self, revision: i64) -> None:
        if last := _first_at_least(self._mains, revision + 1):
            self._mains = self._mains[last - 1 :]
            self._stored_at = self._stored_at[last - 1 :]
            self._memory_at = self._memory_at[last - 1 :]

    def revision_leaving(self, stored: i64, memory: i64) -> int:
        """The oldest revision whose compaction leaves at most this much freeable, but for `MARK_BYTES`."""
        place = max(
            _first_at_least(self._stored_at, self._stored - stored),
            _first_at_least(self._memory_at, self._memory - memory),
        )
        return self._mains[min(place, len(self._mains) - 1)]


def _first_at_least(numbers: vec[i64], wanted: i64) -> i64:
    low: i64 = 0
    high: i64 = len(numbers)
    while low < high:
        middle = (low + high) >> 1
        if numbers[middle] < wanted:
            low = middle + 1
        else:
            high = middle
    return low
