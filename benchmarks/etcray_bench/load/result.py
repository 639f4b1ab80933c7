"""What came out of a load."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, TypeVar

import msgspec

from etcray_bench.load.check import Checked
from etcray_bench.load.latency import Latency
from etcray_bench.load.ledger import Change, LedgerState
from etcray_bench.load.options import Load
from etcray_bench.load.recorder import SLOT_SECONDS, Recorder
from etcray_bench.load.tally import Counts, counts_by_name

Key = TypeVar("Key")

PROGRESS_SECONDS: Final = 0.25


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """How far it is."""

    phase: str
    """preload, warm-up, run, drain or check."""
    seconds: float = 0.0
    """Since the phase began."""
    of_seconds: float = 0.0
    operations: int = 0
    """So far, of all phases; in the preload: keys."""
    operations_per_second: float = 0.0
    p99_ms: float = 0.0
    """Since the last report."""
    failures: int = 0
    """So far."""


class OperationResult(msgspec.Struct, frozen=True, kw_only=True):
    """Of one kind of operations."""

    count: int
    latency: Latency
    service_time: Latency


class Series(msgspec.Struct, frozen=True, kw_only=True):
    """How it went on, slot by slot, from the first measured moment."""

    slot_seconds: float
    completions: list[int]
    worst_ms: list[float]
    """Of those that were completed in the slot; 0 if none was."""
    failures: list[int]


class LoadResult(msgspec.Struct, frozen=True, kw_only=True):
    """Everything about one run. A run whose check failed has no result, but raised CheckFailedError."""

    load: Load
    started_at: float
    """The first measured moment, in seconds since 1970."""
    started_monotonic: float
    """The same by perf_counter of this machine."""
    seconds: float
    operations: int
    """Completed within the measured time."""
    requests: int
    """Answered within it. Some operations need several."""
    latency: Latency
    """Of all operations (for watch: of the deliveries), from when they were meant to begin: in an open loop
    that is the schedule's moment, which corrects for coordinated omission; else it is when they began."""
    service_time: Latency
    """From when they began."""
    by_operation: dict[str, OperationResult]
    series: Series
    failures: dict[str, int]
    """By what was said, in the whole run."""
    conflicts: int
    """Guarded writes that lost a race."""
    unstarted: int
    """An open loop's operations that never had a client; they count with the time that they waited."""
    longest_pause_ms: float
    """In which nothing was completed. Of several processes, the shortest one: at most that."""
    connections_lost: int
    generator_cpu_seconds: float
    """Of all generator processes, within the measured time."""
    checked: Checked

    @property
    def operations_per_second(self) -> float:
        return self.operations / self.seconds

    @property
    def requests_per_second(self) -> float:
        return self.requests / self.seconds

    @property
    def latency_ms(self) -> dict[str, float]:
        """Empty if nothing was timed."""
        found = self.latency
        if not found.count:
            return {}
        return {
            "p50": found.p50_ms,
            "p90": found.p90_ms,
            "p99": found.p99_ms,
            "p999": found.p999_ms,
            "max": found.max_ms,
        }

    @property
    def generator_cpu_us_per_request(self) -> float:
        return self.generator_cpu_seconds / max(1, self.requests) * 1e6

    @property
    def failed(self) -> int:
        return sum(self.failures.values())

    @property
    def first_failure(self) -> str:
        return next(iter(self.failures), "")


class Part(NamedTuple):
    """What one process noted in its share of a load, as it travels to the one that puts the parts together.
    Of the measured time, but for the failures: those are of the whole run."""

    seconds: float
    started_at: float
    started_monotonic: float
    cpu_seconds: float
    requests: int
    latencies: dict[str, Counts]
    services: dict[str, Counts]
    completions: list[int]
    worst_seconds: list[float]
    failed: list[int]
    failures: dict[str, int]
    unstarted: int
    longest_pause: float
    connections_lost: int
    ledger: LedgerState
    events: int
    """That its watchers got, altogether."""
    changes: list[Change]
    """Those events, once."""
    counts: Mapping[str, float] = {}
    """The counters of a user's workload."""


def part_of(recorder: Recorder, started_at: float, cpu_seconds: float, ledger: LedgerState) -> Part:
    """After the measured time has ended."""
    return Part(
        seconds=recorder.until - recorder.since,
        started_at=started_at,
        started_monotonic=recorder.since,
        cpu_seconds=cpu_seconds,
        requests=recorder.requests,
        latencies=counts_by_name(recorder.latencies),
        services=counts_by_name(recorder.services),
        completions=recorder.completions,
        worst_seconds=recorder.worst,
        failed=recorder.failed,
        failures=dict(recorder.failures),
        unstarted=recorder.unstarted,
        longest_pause=recorder.longest_pause,
        connections_lost=0,
        ledger=ledger,
        events=0,
        changes=[],
    )


def together(load: Load, parts: Sequence[Part], checked: Checked, conflicts: int) -> LoadResult:
    """One result of what several processes noted at the same time."""
    names = sorted({name for part in parts for name in part.latencies})
    latencies = {name: _added(part.latencies.get(name, {}) for part in parts) for name in names}
    services = latencies
    if load.rate is not None:
        services = {name: _added(part.services.get(name, {}) for part in parts) for name in latencies}
    counted = [name for name in latencies if (load.workload, name) != ("watch", "put")]
    by_operation = {
        name: OperationResult(
            count=sum(counts.values()), latency=Latency.of(counts), service_time=Latency.of(services[name])
        )
        for name, counts in latencies.items()
    }
    return LoadResult(
        load=load,
        started_at=min(part.started_at for part in parts),
        started_monotonic=min(part.started_monotonic for part in parts),
        seconds=max(part.seconds for part in parts),
        operations=sum(sum(part.completions) for part in parts),
        requests=sum(part.requests for part in parts),
        latency=Latency.of(_added(latencies[name] for name in counted)),
        service_time=Latency.of(_added(services[name] for name in counted)),
        by_operation=by_operation,
        series=Series(
            slot_seconds=SLOT_SECONDS,
            completions=[sum(slot) for slot in zip(*(part.completions for part in parts), strict=True)],
            worst_ms=[1e3 * max(slot) for slot in zip(*(part.worst_seconds for part in parts), strict=True)],
            failures=[sum(slot) for slot in zip(*(part.failed for part in parts), strict=True)],
        ),
        failures=_added(part.failures for part in parts),
        conflicts=conflicts,
        unstarted=sum(part.unstarted for part in parts),
        longest_pause_ms=1e3 * min(part.longest_pause for part in parts),
        connections_lost=sum(part.connections_lost for part in parts),
        generator_cpu_seconds=sum(part.cpu_seconds for part in parts),
        checked=checked,
    )


def _added(many: Iterable[Mapping[Key, int]]) -> dict[Key, int]:
    whole: Counter[Key] = Counter()
    for counts in many:
        whole.update(counts)
    return dict(whole)
