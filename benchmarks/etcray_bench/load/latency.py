"""Latencies as an HDR histogram of three significant digits.

Recording each latency in it would cost the generator 0.8 us, so they are counted in a `tally` first. The
histogram's encoding (HdrHistogram V2, as of all its implementations) can be stored, merged and read
elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Self

import msgspec

from etcray_bench.load.histogram import Histogram
from etcray_bench.load.tally import Counts


class Latency(msgspec.Struct, frozen=True, kw_only=True):
    count: int
    mean_ms: float
    p50_ms: float
    p90_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float
    histogram: str
    """HdrHistogram V2, compressed, base64; microseconds from 1 to an hour."""

    @classmethod
    def of(cls, counts: Counts) -> Self:
        histogram, total = merged(), 0
        for microseconds, times in counts.items():
            histogram.record(microseconds, times)
            total += microseconds * times
        count = histogram.count
        p50, p90, p99, p999, most = _at(histogram, (50.0, 90.0, 99.0, 99.9, 100.0))
        return cls(
            count=count,
            mean_ms=total / 1e3 / max(1, count),
            p50_ms=p50,
            p90_ms=p90,
            p99_ms=p99,
            p999_ms=p999,
            max_ms=most,
            histogram=histogram.encode(),
        )

    def by_share(self) -> dict[str, float]:
        """The usual percentiles, by their names. The result is empty if nothing was timed."""
        found = {"p50": self.p50_ms, "p90": self.p90_ms, "p99": self.p99_ms, "p999": self.p999_ms}
        return {**found, "max": self.max_ms} if self.count else {}

    def percentiles_ms(self, percentiles: Sequence[float]) -> list[float]:
        """The latency at each of these percentiles."""
        return _at(merged([self.histogram] if self.count else []), percentiles)


def merged(encoded: Iterable[str] = ()) -> Histogram:
    """The sum of these encoded histograms."""
    histogram = Histogram()
    for one in encoded:
        histogram.add_encoded(one)
    return histogram


def _at(histogram: Histogram, percentiles: Sequence[float]) -> list[float]:
    """The values at these percentiles, in milliseconds."""
    return [histogram.at(percentile) / 1e3 for percentile in percentiles]
