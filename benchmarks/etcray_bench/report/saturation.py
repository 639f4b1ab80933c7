"""Which points of an open loop did not keep up with their rate, and why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from etcray_bench.load import flow
from etcray_bench.results.records import Sample


def limit_of(samples: Sequence[Sample]) -> str:
    """The most frequent limit among a point's repetitions. It is empty if they all kept up."""
    limits = Counter(filter(None, (flow.limit_in(one.figures) for one in samples)))
    return max(limits, key=limits.__getitem__, default="")


def cell_of(samples: Sequence[Sample]) -> str:
    """The text for a table's column `saturated`."""
    count = sum(bool(flow.limit_in(one.figures)) for one in samples)
    if not count:
        return ""
    how_often = "yes" if count == len(samples) else f"{count} of {len(samples)}"
    return f"{how_often}: {limit_of(samples)}"
