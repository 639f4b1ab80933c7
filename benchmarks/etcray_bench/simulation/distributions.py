"""The figures of a simulated run as distributions over its seeds, in a table."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping, Sequence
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
    return Table("", (*headings, "worst seed"), rows, len(names) + 1)


def _rows(samples: Sequence[Sample]) -> Iterator[tuple[str, ...]]:
    """The count is that of the seeds which have the figure, and for the latency that of all their writes. The
    worst seed is the first with the largest value, or with the fewest committed entries."""
    seeds = {str(one.conditions["seed"]): one for one in samples}
    if not any(one.figures for one in samples):  # those of a random schedule
        entries = {seed: one.log_entries for seed, one in seeds.items()}
        yield *_row("committed entries", entries), min(entries, key=entries.__getitem__)
        return
    histogram = merged(base64.b64encode(one.histogram).decode() for one in samples if one.histogram)
    figures = (histogram.mean(), *map(histogram.at, (*PERCENTILES, 100)))
    latencies = [_number(one / 1e3) if histogram.count else "" for one in figures]
    slowest = {seed: one.latency_ms["max"] for seed, one in seeds.items() if one.latency_ms}
    yield "commit latency, ms", f"{histogram.count:,}", *latencies, _worst(slowest)
    for name, title in _TITLES.items():
        if values := _values(seeds, name):
            yield *_row(title, values), _worst(values)
    if splits := _values(seeds, SPLIT_VOTE_SHARE):
        share, blanks = _number(100 * fmean(splits.values())), [""] * (len(PERCENTILES) + 1)
        yield "split votes, %", f"{len(splits):,}", share, *blanks, _worst(splits)


def _values(seeds: Mapping[str, Sample], name: str) -> dict[str, float]:
    return {seed: one.figures[name] for seed, one in seeds.items() if name in one.figures}


def _worst(values: Mapping[str, float]) -> str:
    return max(values, key=values.__getitem__) if any(values.values()) else ""


def _row(title: str, values: Mapping[str, float]) -> tuple[str, ...]:
    ordered = sorted(values.values())
    at = [ordered[min(len(ordered) * share // 100, len(ordered) - 1)] for share in (*PERCENTILES, 100)]
    return title, f"{len(ordered):,}", *map(_number, (fmean(ordered), *at))


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
