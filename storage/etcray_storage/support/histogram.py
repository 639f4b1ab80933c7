# etcray: pure
"""A Prometheus-style histogram of durations.

Recording takes no lock. One thread at a time should record; otherwise a count may be lost. A reader may see a
duration counted that is not in the sum yet.
"""

from __future__ import annotations

from bisect import bisect_left


class Histogram:
    """The bucket bounds double, starting at `first` seconds; the last bucket is unbounded."""

    __slots__ = ("_bounds", "counts", "first", "seconds")

    def __init__(self, first: float, bounds: int) -> None:
        self.first = first
        self._bounds: list[float] = [first * 2**power for power in range(bounds)]
        self.counts: list[int] = [0] * (bounds + 1)
        self.seconds = 0.0

    def note(self, seconds: float, times: int = 1) -> None:
        """Record a duration, `times` times if it is a sample."""
        self.counts[bisect_left(self._bounds, seconds)] += times
        self.seconds += seconds * times


def disk_histogram() -> Histogram:
    """A histogram with etcd's buckets for disk writes: 1 ms to 8 s."""
    return Histogram(0.001, 14)
