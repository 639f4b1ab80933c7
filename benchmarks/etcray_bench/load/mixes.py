# etcray: compiled
"""Building blocks of workloads: a weighted mix of operations, and a source of unused keys."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterable
from itertools import accumulate

from etcray_bench.load.clients import Operation, Workload, Writer
from etcray_bench.load.ledger import Ledger
from etcray_bench.load.options import KEYS_MAX


class Mix(Workload):
    """Draws each operation independently, with the given shares."""

    def __init__(
        self, shares: dict[str, float], kinds: Iterable[Operation], draw: Callable[[], float]
    ) -> None:
        by_name = {kind.name: kind for kind in kinds}
        self._choices = [by_name[name] for name in shares]
        self._bounds = list(accumulate(shares.values()))[:-1]
        self._draw = draw

    def next(self, writer: Writer) -> Operation:
        if not self._bounds:
            return self._choices[0]
        return self._choices[bisect(self._bounds, self._draw())]


class NewKeys:
    """Hands out the keys after the preloaded ones. Each part of a load gets every n-th."""

    def __init__(self, ledger: Ledger, first: int, part: int, parts: int) -> None:
        self._ledger = ledger
        self._next = first + part
        self._step = parts

    def take(self) -> int:
        """The next unused key."""
        key = self._next
        self._next += self._step
        if key > KEYS_MAX:
            raise ValueError(f"there is no key behind {KEYS_MAX}")
        self._ledger.grow(key + 1)
        return key
