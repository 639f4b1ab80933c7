"""The results of a load."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, TypeVar

import msgspec

from etcray_bench.load.check import Checked
from etcray_bench.load.flow import Flow, limit_of
from etcray_bench.load.latency import Latency
from etcray_bench.load.ledger import Change, LedgerState
from etcray_bench.load.options import Load
from etcray_bench.load.recorder import DELIVERY, SLOT_SECONDS, Recorder
from etcray_bench.load.tally import Counts, counts_by_name

Key = TypeVar("Key")

PROGRESS_SECONDS: Final = 0.25


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    phase: str
    """The phase is preload, warm-up, run, drain or check."""
    seconds: float = 0.0
    """Seconds since the phase began."""
    of_seconds: float = 0.0
    operations: int = 0
    """Operations of all phases so far; during the preload, keys."""
    operations_per_second: float = 0.0
    p99_ms: float = 0.0
    """The p99 latency since the last report."""
    failures: int = 0


class OperationResult(msgspec.Struct, frozen=True, kw_only=True):
    count: int
    """Operations answered within the measured time."""
    latency: Latency
    service_time: Latency


class Series(msgspec.Struct, frozen=True, kw_only=True):
    """A time series in slots, from the start of the measurement."""

    slot_seconds: float
    completions: list[int]
    worst_ms: list[float]
    """The highest latency among the operations that completed in each slot; 0 if none did."""
    failures: list[int]


class LoadResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one run. A run whose verification fails raises CheckFailedError instead."""

    load: Load
    started_at: float
    """The start of the measurement, as Unix time."""
    started_monotonic: float
    """The same by perf_counter of this machine."""
    seconds: float
    operations: int
    """Operations completed within the measured time."""
    requests: int
    """Requests answered within that time. Some operations need several."""
    latency: Latency
    """The latency of all operations, or for `watch` of the deliveries. In an open loop it is measured from
    the scheduled start, which corrects for coordinated omission."""
    service_time: Latency
    """The latency from the actual start."""
    by_operation: dict[str, OperationResult]
    series: Series
    failures: dict[str, int]
    """Counts by error message, over the whole run."""
    conflicts: int
    """Guarded writes that lost a race."""
    unstarted: int
    """An open loop's operations that were never sent. They have no latency."""
    flow: Flow
    limit: str
    """What kept an open loop from its rate, as a key of `flow.LIMITS`. It is empty if nothing did."""
    longest_pause_ms: float
    """The longest interval without a completed operation. For several processes, an upper bound. It includes
    the time for which clients waited for lost requests; `availability` measures the store's own pause."""
    is_pause_cut_short: bool = False
    """Whether that interval lasted until the end of the measured time."""
    connections_lost: int
    generator_cpu_seconds: float
    """The CPU time of all generator processes within the measured time."""
    checked: Checked

    @property
    def operations_per_second(self) -> float:
        return self.operations / self.seconds

    @property
    def requests_per_second(self) -> float:
        return self.requests / self.seconds

    @property
    def latency_ms(self) -> dict[str, float]:
        """The result is empty if nothing was timed."""
        return self.latency.by_share()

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
    """The measurements of one generator process. Failures cover the whole run, the rest the measured time."""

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
    offered: int
    sent: int
    answered: dict[str, int]
    pending: int
    delay_seconds: float
    longest_pause: float
    connections_lost: int
    ledger: LedgerState
    events: int
    """The events that its watchers received, in total."""
    changes: list[Change]
    """The distinct events, in order."""
    counts: Mapping[str, float] = {}
    """The counters of a user's workload."""
    is_pause_cut_short: bool = False


def part_of(recorder: Recorder, started_at: float, cpu_seconds: float, ledger: LedgerState) -> Part:
    """A process's `Part`. Call this after the measured time has ended."""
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
        offered=recorder.offered if recorder.is_open else recorder.sent,
        sent=recorder.sent,
        answered=recorder.answered,
        pending=recorder.pending,
        delay_seconds=recorder.delay_seconds,
        longest_pause=recorder.longest_pause,
        is_pause_cut_short=recorder.is_pause_cut_short,
        connections_lost=0,
        ledger=ledger,
        events=0,
        changes=[],
    )


def together(
    load: Load, parts: Sequence[Part], checked: Checked, conflicts: int, default_clients: int
) -> LoadResult:
    """Combine the parts of processes that ran at the same time."""
    answered = _added(part.answered for part in parts)
    names = sorted({*answered, *(name for part in parts for name in part.latencies)})
    latencies = {name: _added(part.latencies.get(name, {}) for part in parts) for name in names}
    services = latencies
    if load.rate is not None:
        services = {name: _added(part.services.get(name, {}) for part in parts) for name in latencies}
    counted = [name for name in latencies if (load.workload, name) != ("watch", "put")]
    by_operation = {
        name: OperationResult(
            count=answered.get(name, 0), latency=Latency.of(counts), service_time=Latency.of(services[name])
        )
        for name, counts in latencies.items()
    }
    service_time = Latency.of(_added(services[name] for name in counted))
    flow = Flow(
        offered=sum(part.offered for part in parts),
        sent=sum(part.sent for part in parts),
        answered=sum(count for name, count in answered.items() if name != DELIVERY),
        failed=sum(sum(part.failed) for part in parts),
        pending=sum(part.pending for part in parts),
    )
    delay_ms = max(1e3 * part.delay_seconds / max(1, part.offered) for part in parts)
    limit = limit_of(
        flow,
        has_few_clients=load.clients < default_clients,
        cpu_share=max(part.cpu_seconds / part.seconds for part in parts),
        delay_share=delay_ms / service_time.mean_ms if service_time.mean_ms else 0.0,
    )
    return LoadResult(
        flow=flow,
        limit="" if load.rate is None else limit,
        load=load,
        started_at=min(part.started_at for part in parts),
        started_monotonic=min(part.started_monotonic for part in parts),
        seconds=max(part.seconds for part in parts),
        operations=sum(sum(part.completions) for part in parts),
        requests=sum(part.requests for part in parts),
        latency=Latency.of(_added(latencies[name] for name in counted)),
        service_time=service_time,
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
        is_pause_cut_short=min(parts, key=lambda part: part.longest_pause).is_pause_cut_short,
        connections_lost=sum(part.connections_lost for part in parts),
        generator_cpu_seconds=sum(part.cpu_seconds for part in parts),
        checked=checked,
    )


def _added(many: Iterable[Mapping[Key, int]]) -> dict[Key, int]:
    whole: Counter[Key] = Counter()
    for counts in many:
        whole.update(counts)
    return dict(whole)
