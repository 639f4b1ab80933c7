"""Records what Raft does during one measurement, and adds it to the sample."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Final

from etcray_bench.meters import rows
from etcray_bench.results.records import ELECTION, Sample
from etcray_bench.systems.system import System

LAG_SECONDS_MIN: Final = 0.05
LAG_SAMPLES_MAX: Final = 500
"""A long measurement samples the lag less often, so that a follower has at most so many rows."""
EVENT_SECONDS: Final = 0.3
"""The wait for the members to write their last events."""
SHARE_BEFORE_FAULT: Final = 0.2
"""This much of a trace lies before the fault."""


def trace_start(trace_seconds: float, seconds: float, fault_at: float | None) -> float:
    """When the trace begins: shortly before the fault, or else so that it is in the middle of the measured
    time."""
    if fault_at is None:
        return max(0.0, (seconds - trace_seconds) / 2)
    return max(0.0, fault_at - SHARE_BEFORE_FAULT * trace_seconds)


class Recording:
    """It records nothing on a system without meters. `fault_at` is the planned time of the first fault."""

    def __init__(self, system: System, seconds: float, trace_seconds: float, fault_at: float | None) -> None:
        self._system, self._trace_seconds = system, trace_seconds
        self.has_faults = fault_at is not None
        self._lag_seconds = max(LAG_SECONDS_MIN, seconds / LAG_SAMPLES_MAX)
        self._trace_start = trace_start(trace_seconds, seconds, fault_at)
        self._counts: list[list[int]] = []
        self.started = 0.0
        """The zero of the sample's times, by time.perf_counter(). `added_to` sets it."""

    def begin(self) -> None:
        if (meters := self._system.meters) is not None:
            start = time.time() + self._trace_start
            self._counts.append(meters.open_window(self._lag_seconds, start, start + self._trace_seconds))

    def end(self) -> None:
        if (meters := self._system.meters) is not None:
            self._counts.append(meters.close_window())

    def added_to(self, sample: Sample, started: float) -> Sample:
        """`started` is the start of the measurement, by time.perf_counter()."""
        self.started = started
        if (meters := self._system.meters) is None:
            return sample
        origin = time.time() - (time.perf_counter() - started)
        records = meters.read_records()
        before, after = self._counts
        if self.has_faults or any(event.name == ELECTION for event in sample.events):
            time.sleep(EVENT_SECONDS)
            sample = replace(sample, raft_events=rows.raft_events(meters.raft_events(), origin))
        return replace(
            sample,
            figures={**sample.figures, **rows.costs(before, after, sample.requests)},
            messages=rows.messages(records, origin),
            lag=rows.lag(records, origin, sample.seconds),
        )
