# etcray: pure
"""Evaluates many compares of the same keys in one pass over those keys.

One at a time, n compares of a range of k keys take n * k steps. All compares of a transaction see the same
state, so they can share the work: this takes O((n + k) log n) steps, and reads each value once.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from typing import Any, NamedTuple

from etcray_storage.machine.key_set import OPEN_END
from etcray_storage.machine.plain import EQUAL, GREATER, LESS, NOT_EQUAL
from etcray_storage.support.gil import EVERY, yield_gil


class Condition(NamedTuple):
    """A compare without its target."""

    key: bytes
    range_end: bytes
    result: int
    expected: Any
    """A number or bytes."""

    def reaches(self, key: bytes) -> bool:
        """Whether the range holds a key that does not sort before its start."""
        return self.range_end == OPEN_END or key < self.range_end or key == self.key


def violated(conditions: Iterable[Condition], actuals: Iterable[tuple[bytes, Any]]) -> set[Condition]:
    """The conditions that fail for some key in their range. `actuals` has the keys in order, each with what
    is compared."""
    waiting = sorted(conditions, reverse=True)
    bounds = sorted({condition.expected for condition in waiting})

    def rank(value: Any) -> int:
        """A number that compares with each bound's rank as the value does with that bound."""
        return bisect_left(bounds, value) + bisect_right(bounds, value)

    begun, found = _Begun(), set()
    for number, (key, actual) in enumerate(actuals):
        while waiting and waiting[-1].key <= key:
            condition = waiting.pop()
            begun.add(condition, rank(condition.expected))
        for condition in begun.take_violated(rank(actual)):
            if condition.reaches(key):
                found.add(condition)
        if number % EVERY == 0:
            yield_gil()
    return found


class _Begun:
    """The conditions whose ranges have begun, and which no key has violated since."""

    def __init__(self) -> None:
        self._floors: list[tuple[int, Condition]] = []
        """A heap by the negated lowest rank that each allows."""
        self._ceilings: list[tuple[int, Condition]] = []
        """A heap by the highest rank that each allows."""
        self._forbidding: dict[int, list[Condition]] = {}

    def add(self, condition: Condition, rank: int) -> None:
        result = condition.result
        if result in (EQUAL, GREATER):
            heappush(self._floors, (-rank - (result == GREATER), condition))
        if result in (EQUAL, LESS):
            heappush(self._ceilings, (rank - (result == LESS), condition))
        if result == NOT_EQUAL:
            self._forbidding.setdefault(rank, []).append(condition)

    def take_violated(self, rank: int) -> Iterator[Condition]:
        while self._floors and rank < -self._floors[0][0]:
            yield heappop(self._floors)[1]
        while self._ceilings and rank > self._ceilings[0][0]:
            yield heappop(self._ceilings)[1]
        yield from self._forbidding.pop(rank, ())
