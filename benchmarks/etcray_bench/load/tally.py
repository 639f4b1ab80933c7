# etcray: compiled
"""Counts latencies while a load runs, at the cost of an addition in an array.

Each is a whole number of microseconds, which is exact up to 65 ms. What takes longer is rare and counted in a
dictionary, in steps of 64 us, 0.1 % and less.
"""

from __future__ import annotations

from typing import Final, final

from librt.vecs import vec
from mypy_extensions import i64

EXACT_BELOW: Final = 65_536
"""The limit is in microseconds."""

Counts = dict[int, int]
"""The number of occurrences of each latency in microseconds."""


@final
class Tally:
    """The latencies of one kind of operation."""

    __slots__ = ("_exact", "_longer")

    def __init__(self) -> None:
        self._exact = vec[i64]([0] * EXACT_BELOW)
        self._longer: Counts = {}

    def add(self, seconds: float) -> None:
        microseconds: i64 = int(seconds * 1e6)
        if 0 <= microseconds < EXACT_BELOW:
            self._exact[microseconds] += 1
        else:
            key: int = microseconds & ~63
            self._longer[key] = self._longer.get(key, 0) + 1

    def counts(self) -> Counts:
        exact = {microseconds: count for microseconds, count in enumerate(self._exact) if count}
        return exact | self._longer


def counts_by_name(tallies: dict[str, Tally]) -> dict[str, Counts]:
    return {name: tally.counts() for name, tally in tallies.items()}
