# etcray: pure
"""Sets of keys, with which a gateway tells a member which events it needs.

A set is an ascending list of bounds: the start of the first range, its exclusive end, the start of the next
range, and so on. If the length is odd, the last range has no end. So a key is in the set if an odd number of
bounds are at or below it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

NO_END: Final = b""

Span = tuple[bytes, bytes]
"""The start of a range and its exclusive end, which may be `NO_END`."""


def span_of(key: bytes, range_end: bytes) -> Span:
    """Convert a key and a range end as etcd's requests have them."""
    if not range_end:
        return key, key + b"\0"
    return key, NO_END if range_end == b"\0" else range_end


def union(spans: Iterable[Span]) -> list[bytes]:
    """Return the bounds of the keys that are in any of these non-empty spans."""
    bounds: list[bytes] = []
    for start, end in sorted(spans):
        former_end = NO_END
        if bounds and start <= bounds[-1]:
            former_end = bounds.pop()
        else:
            bounds.append(start)
        if end == NO_END:
            break
        bounds.append(max(end, former_end))
    return bounds


def enclosing(spans: Sequence[Span]) -> list[bytes]:
    """Return the bounds of the smallest single range that contains all these spans."""
    start, ends = min(spans)[0], [end for _, end in spans]
    return [start] if NO_END in ends else [start, max(ends)]


def holds(bounds: list[bytes], key: bytes) -> bool:
    return bisect_right(bounds, key) % 2 == 1


def covers(bounds: list[bytes], span: Span) -> bool:
    """Whether every key of the span is in the set."""
    start, end = span
    at = bisect_right(bounds, start)
    return at % 2 == 1 and (at == len(bounds) or NO_END != end <= bounds[at])


def holds_any(bounds: list[bytes], sorted_keys: list[bytes]) -> bool:
    """Whether any of the keys is in the set. The time depends on the shorter list."""
    at = 0
    while at < len(sorted_keys):
        following = bisect_right(bounds, sorted_keys[at])
        if following % 2 == 1:
            return True
        if following == len(bounds):
            return False
        at = bisect_left(sorted_keys, bounds[following], at)
    return False
