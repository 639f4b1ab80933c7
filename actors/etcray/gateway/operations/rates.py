# etcray: pure
"""Computes recent rates and latencies from cumulative counters."""

from __future__ import annotations

from typing import NamedTuple

from etcray.protocol.counts import Durations


class Latency(NamedTuple):
    """The latency summary of one operation."""

    times: int
    median_ms: float
    p99_ms: float


def per_second(before: float, after: float, seconds: float) -> float:
    """Return a counter's rate; 0 if a restart has reset it."""
    return max(0.0, after - before) / seconds if seconds > 0 else 0.0


def latency_between(before: Durations | None, after: Durations) -> Latency | None:
    """Summarise the durations between two samples; None if there are none. After a restart `before` is None,
    or has larger counts.
    """
    counts = after.counts
    if before is not None:
        between = [new - old for new, old in zip(counts, before.counts, strict=True)]
        counts = between if min(between) >= 0 else counts
    times = sum(counts)
    if times == 0:
        return None
    median, p99 = (_quantile(after.first, counts, times * share) for share in (0.5, 0.99))
    return Latency(times, round(median * 1e3, 3), round(p99 * 1e3, 3))


def _quantile(first: float, counts: list[int], rank: float) -> float:
    """Interpolate a quantile linearly within its bucket. The last bucket has no upper bound."""
    below, start, end = 0, 0.0, first
    for place, count in enumerate(counts):
        if below + count >= rank:
            is_last = place == len(counts) - 1
            return start if is_last else start + (end - start) * (rank - below) / count
        below, start, end = below + count, end, end * 2
    return start
