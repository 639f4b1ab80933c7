# etcray: pure, compiled
"""A set of keys as merged intervals, so that one binary search tells whether it contains a range."""

from __future__ import annotations

from bisect import bisect_right
from typing import Final, final

OPEN_END: Final = b"\0"
"""The range end that means all keys from the start key on."""


@final
class KeySet:
    """An immutable set of key intervals."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: list[tuple[bytes, bytes]]) -> None:
        """Ranges as in a request: a key alone has an empty end. One that ends before it begins is empty."""
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        """The exclusive end of each interval; empty if it is unbounded."""
        starts, ends = self._starts, self._ends
        for key, range_end in sorted(ranges):
            end = b"" if range_end == OPEN_END else range_end or key + b"\0"
            if end and end <= key:
                continue
            if starts and (not ends[-1] or key <= ends[-1]):
                if ends[-1] and (not end or end > ends[-1]):
                    ends[-1] = end
            else:
                starts.append(key)
                ends.append(end)

    def holds(self, key: bytes, range_end: bytes) -> bool:
        """Whether the set contains the whole range, or the one key if `range_end` is empty."""
        place = bisect_right(self._starts, key) - 1
        if place < 0:
            return False
        end = self._ends[place]
        if not end:
            return True
        return key < end and range_end != OPEN_END and range_end <= end

    def intervals(self) -> tuple[tuple[bytes, bytes], ...]:
        """The disjoint, sorted [start, end) intervals; an empty end is unbounded."""
        return tuple(zip(self._starts, self._ends, strict=True))

    def ranges(self) -> list[tuple[bytes, bytes]]:
        """The intervals as in a request."""
        return [(start, end or OPEN_END) for start, end in self.intervals()]
