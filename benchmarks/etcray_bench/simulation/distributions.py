"""The figures of a simulated run as distributions over its seeds, in a table."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Sequence
from statistics import fmean
from typing import Final

from etcray_bench.experiments.experiment import shown
from etcray_bench.load.latency import merged
from etcray_bench.results.records import AT_LEAST, MESSAGES_PER_REQUEST, PAUSE, Run, Sample
from etcray_bench.simulation.outcome import ELECTION_MS, ELECTIONS, SPLIT_VOTE_SHARE, VOTING_MS
from etcray_bench.tables import Table

PERCENTILES: Final = (5, 50, 95)
_TITLES: Final = {
    MESSAGES_PER_REQUEST: "messages per write",
    ELECTION_MS: "time to a new leader, ms",
    VOTING_MS: "of that, voting, ms",
    PAUSE: "pause of writes, ms",
    PAUSE + AT_LEAST: "pause that did not end, ms",
    ELECTIONS: "elections",
}


def table_of(run: Run) -> Table:
    names = run.plan.variables
    rows = [
        (*(shown(point.variables[name]) if number == 0 else "" for name in names), *row)
        for point in run.points
        for number, row in enumerate(_rows(point.samples))
    ]
    headings = (*names, "simulated figure", "count", "mean", *(f"p{one}" for one in PERCENTILES), "max")
    return Table("", headings, rows, len(names) + 1)


def _rows(samples: Sequence[Sample]) -> Iterator[tuple[str, ...]]:
    """The count is that of the seeds which have the figure, and for the latency that of all their writes."""
    if not any(one.figures for one in samples):  # those of a random schedule
        yield _row("committed entries", [one.log_entries for one in samples])
        return
    histogram = merged(base64.b64encode(one.histogram).decode() for one in samples if one.histogram)
    latencies = [_number(histogram.at(one) / 1e3) if histogram.count else "" for one in (*PERCENTILES, 100)]
    yield "commit latency, ms", f"{histogram.count:,}", "", *latencies
    for name, title in _TITLES.items():
        if values := _values(samples, name):
            yield _row(title, values)
    if splits := _values(samples, SPLIT_VOTE_SHARE):
        yield (
            "split votes, %",
            f"{len(splits):,}",
            _number(100 * fmean(splits)),
            *[""] * (len(PERCENTILES) + 1),
        )


def _values(samples: Sequence[Sample], name: str) -> list[float]:
    return [one.figures[name] for one in samples if name in one.figures]


def _row(title: str, values: Sequence[float]) -> tuple[str, ...]:
    ordered = sorted(values)
    at = [ordered[min(len(ordered) * share // 100, len(ordered) - 1)] for share in (*PERCENTILES, 100)]
    return title, f"{len(ordered):,}", *map(_number, (fmean(ordered), *at))


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
