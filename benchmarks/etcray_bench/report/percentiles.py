"""The distribution of latencies, from histograms as the load generator encodes them."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Sequence
from typing import Final

from etcray_bench.load.latency import merged
from etcray_bench.results.records import Sample

NINES_MAX: Final = 5
STEPS_PER_NINE: Final = 12


def curve(samples: Iterable[Sample]) -> list[tuple[float, float]]:
    """Pairs of share and milliseconds over all samples, from the median up to the highest share that the
    number of requests supports. Empty if no sample has a histogram."""
    total = merged(base64.b64encode(one.histogram).decode() for one in samples if one.histogram is not None)
    return [(share, total.at(share * 100) / 1e3) for share in shares() if total.count * (1 - share) >= 1]


def shares() -> Sequence[float]:
    """The shares to plot, evenly spaced on a logarithmic percentile axis."""
    exponents = [step / STEPS_PER_NINE for step in range(NINES_MAX * STEPS_PER_NINE + 1)]
    return [1 - 0.5 * 10**-exponent for exponent in exponents]
