"""One seed as a sample of the results file, or the rule that it broke."""

from __future__ import annotations

import base64
import traceback
from dataclasses import replace
from math import ceil
from pathlib import Path
from typing import Final, NamedTuple

from etcray_bench.load.latency import Latency
from etcray_bench.results.records import (
    AT_LEAST,
    MESSAGES_PER_REQUEST,
    PAUSE,
    PAUSE_START,
    SIMULATED,
    SYNCS_PER_REQUEST,
    Sample,
    Slice,
)
from etcray_bench.results.store import now
from etcray_bench.simulation.checked import CheckedCluster
from etcray_bench.simulation.scenario import Fault, Scenario
from etcray_bench.simulation.schedule import Schedule
from etcray_bench.simulation.timed import TimedRun

ELECTION_MS: Final = "election_ms"
"""From the leader's fault until another is elected."""
VOTING_MS: Final = "voting_ms"
"""The part of that from the first request for pre-votes on."""
SPLIT_VOTE_SHARE: Final = "split_vote_share"
"""1 if the first term of that election had no winner, and otherwise 0."""
ELECTIONS: Final = "elections"
VIOLATION: Final = "violation"
"""The name of the event that ends a seed which broke a rule."""

SLICES: Final = 30
MESSAGES_BEFORE_VIOLATION: Final = 200


class SeedOutcome(NamedTuple):
    sample: Sample
    violation: str = ""
    """The rule that was broken, and where that was noticed."""
    story: tuple[str, ...] = ()
    """The last steps before it."""


def simulate(scenario: Scenario, seed: int, *, is_detailed: bool = True) -> SeedOutcome:
    """Run one seed. The sample has rows for a timeline and a diagram if `is_detailed`, or if a rule broke."""
    conditions = {**scenario.conditions, "seed": seed}
    sample = Sample(system=SIMULATED, started_at=now(), seconds=0.0, conditions=conditions)
    run = Schedule(seed) if scenario.fault is Fault.CHAOS else TimedRun(scenario, seed)
    cluster = run.cluster if isinstance(run, Schedule) else run
    try:
        run.run()
    except Exception as error:  # an edited core may raise anything
        return _broken(cluster, sample, error)
    sample = replace(sample, seconds=cluster.moment() - cluster.recording.origin)
    if isinstance(run, Schedule):
        return SeedOutcome(replace(sample, log_entries=len(run.checker.committed) - 1))
    sample = _measured(run, sample)
    return SeedOutcome(_with_details(run, sample) if is_detailed else sample)


def _broken(cluster: CheckedCluster, sample: Sample, error: Exception) -> SeedOutcome:
    frame, recording, moment = (
        traceback.extract_tb(error.__traceback__)[-1],
        cluster.recording,
        cluster.moment(),
    )
    what = str(error) if isinstance(error, AssertionError) and str(error) else repr(error)
    recording.note(moment, VIOLATION, what)
    sample = replace(
        sample,
        seconds=moment - recording.origin,
        events=recording.events(),
        raft_events=recording.member_events(),
        messages=recording.messages(list(recording.flights)[-MESSAGES_BEFORE_VIOLATION:]),
    )
    return SeedOutcome(sample, f"{what} ({Path(frame.filename).name}:{frame.lineno})", tuple(cluster.story()))


def _measured(run: TimedRun, sample: Sample) -> Sample:
    latency = Latency.of(run.latencies_us)
    return replace(
        sample,
        requests=latency.count,
        requests_per_second=latency.count / sample.seconds,
        latency_ms=latency.by_share(),
        histogram=base64.b64decode(latency.histogram) if latency.count else None,
        log_entries=len(run.acknowledged),
        events=run.recording.events(),
        figures=_figures(run),
    )


def _figures(run: TimedRun) -> dict[str, float]:
    figures = {ELECTIONS: float(run.elections)}
    if run.acknowledged and (writes := run.healthy.writes):
        figures[MESSAGES_PER_REQUEST] = run.healthy.messages / writes
        figures[SYNCS_PER_REQUEST] = run.healthy.syncs / writes
    if run.scenario.fault is not Fault.NONE:
        if run.is_paused and run.waiting_since is not None:
            figures[PAUSE + AT_LEAST] = 1e3 * (run.now - run.waiting_since)
            figures[PAUSE_START] = run.waiting_since - run.recording.origin
        elif run.acknowledged:
            figures[PAUSE] = 1e3 * run.longest_pause
            figures[PAUSE_START] = run.longest_pause_start - run.recording.origin
    if (failover := run.failover) is not None and failover.elected_at is not None:
        figures[ELECTION_MS] = 1e3 * (failover.elected_at - failover.at)
        figures[VOTING_MS] = 1e3 * (failover.elected_at - (failover.first_campaign_at or failover.at))
        figures[SPLIT_VOTE_SHARE] = float(failover.is_split)
    return figures


def _with_details(run: TimedRun, sample: Sample) -> Sample:
    recording, count = run.recording, ceil(SLICES * min(sample.seconds / run.scenario.seconds, SLICES) - 1e-6)
    length = sample.seconds / count
    writes, worst = [0] * count, [0.0] * count
    for at, acknowledged, latency in run.acknowledged:
        number = min(int((at - recording.origin) / length), count - 1)
        writes[number] += acknowledged
        worst[number] = max(worst[number], 1e3 * latency)
    series = tuple(
        Slice(at_seconds=number * length, slice_seconds=length, requests=done, latency_ms_max=most or None)
        for number, (done, most) in enumerate(zip(writes, worst, strict=True))
    )
    return replace(
        sample,
        series=series,
        raft_events=recording.member_events(),
        messages=recording.messages(run.trace()),
        lag=tuple(run.lag),
    )
