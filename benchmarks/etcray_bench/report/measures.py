"""The measures of a run: their values, their names in a sentence, and whether more is better."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Final

from etcray_bench.load import flow
from etcray_bench.report.intervals import HIGHER, LOWER
from etcray_bench.report.wording import number
from etcray_bench.results import records
from etcray_bench.results.records import AT_LEAST, PAUSE, PAUSE_START, Plan, Sample

THROUGHPUT: Final = "requests_per_second"
P50: Final = "latency_ms_p50"
P99: Final = "latency_ms_p99"
STANDARD: Final = (THROUGHPUT, P50, P99)
COSTS: Final = (
    records.MESSAGES_PER_REQUEST,
    records.RAY_CALLS_PER_REQUEST,
    records.BYTES_PER_REQUEST,
    records.SYNCS_PER_REQUEST,
)
LAG: Final = "follower_lag_entries"
"""The lag of whichever follower is furthest behind, averaged over the time of a sample."""
ELECTION_MS: Final = "election_ms"
MACHINE: Final = "machine."
"""Figures with this prefix describe the conditions of a sample; they are not measures."""

_NAMES: Final = {
    THROUGHPUT: ("throughput", "requests per second"),
    P50: ("median latency", "ms"),
    P99: ("p99 latency", "ms"),
    records.MESSAGES_PER_REQUEST: ("the number of Raft messages per request", ""),
    records.RAY_CALLS_PER_REQUEST: ("the number of Ray calls per request", ""),
    records.BYTES_PER_REQUEST: ("the number of bytes per request", ""),
    records.SYNCS_PER_REQUEST: ("the number of syncs per request", ""),
    LAG: ("the slowest follower's mean lag", "entries"),
    ELECTION_MS: ("the time to elect a leader", "ms"),
    "voting_ms": ("the time from the first campaign to a leader", "ms"),
    "split_vote_share": ("the share of split votes", ""),
    "elections": ("the number of elections", ""),
    "pause_ms": ("the longest pause", "ms"),
    "put_pause_ms": ("the longest pause of puts", "ms"),
    "value_mib_per_second": ("the data rate", "MiB per second"),
    "member_resident_mib": ("the largest member's memory", "MiB"),
    "member_anon_mib": ("a member's own memory", "MiB"),
    "recovery_seconds": ("recovery time", "s"),
    "ready_seconds": ("start-up time", "s"),
    "restart_seconds": ("restart time", "s"),
    "cpu_us": ("CPU time", "us"),
    "latency_us": ("wall time", "us"),
    "lag_ms_p50": ("median lag", "ms"),
    "lag_ms_p99": ("p99 lag", "ms"),
    "share_while_slow": ("the share of throughput left during the fault", ""),
    "away_seconds": ("the time without a history", "s"),
    "answer_ms": ("query time", "ms"),
    "bytes_per_watcher": ("memory per watcher", "bytes"),
}
_COST_WORDS: Final = frozenset(
    ("latency", "pause", "ms", "us", "seconds", "resident", "mib", "bytes", "failed", "failures", "errors")
)


@dataclass(frozen=True, slots=True)
class Quantity:
    """The name and unit of a measure in a sentence."""

    subject: str
    unit: str = ""

    @classmethod
    def of(cls, name: str) -> Quantity:
        return cls(*_NAMES.get(name, (f"the measure {name}", "")))

    def amount(self, value: float) -> str:
        return f"{number(value)} {self.unit}".rstrip()


def counted_in(samples: Iterable[Sample]) -> str:
    """What the throughput and the latencies of these samples count. Only a built-in workload has watchers."""
    watches = {one.conditions.get("workload") == "watch" and "watchers" in one.conditions for one in samples}
    if True not in watches:
        return "requests"
    return "requests or deliveries" if False in watches else "deliveries"


def repetition_in(samples: Iterable[Sample]) -> str:
    """The word for one of these samples."""
    return "seed" if any(one.system == records.SIMULATED for one in samples) else "repetition"


def title_of(name: str, samples: Iterable[Sample] = ()) -> str:
    """The measure's title for an axis or a table."""
    if name == THROUGHPUT:
        return f"{counted_in(samples)} per second"
    if name not in _NAMES:
        return name
    subject, unit = _NAMES[name]
    return f"{subject.removeprefix('the ').removeprefix('number of ')}, {unit}".removesuffix(", ")


def better_when(name: str, plan: Plan) -> str:
    """The experiment's declaration decides. Without one, the result is HIGHER for a rate, LOWER for a time, a
    size or failures, and empty if the name does not say."""
    if name in (*plan.higher_is_better, *plan.lower_is_better):
        return HIGHER if name in plan.higher_is_better else LOWER
    words = set(name.split("_"))
    if "per_second" in name and not words & {"failed", "failures", "errors"}:
        return HIGHER
    return LOWER if words & _COST_WORDS or name in COSTS else ""


def measure(sample: Sample, name: str) -> float | None:
    """None if the sample has no finite value of that name."""
    if name in sample.figures:
        value: float | None = sample.figures[name]
    elif name == THROUGHPUT:
        value = sample.requests_per_second if sample.requests or sample.failures or sample.series else None
    elif name == LAG:
        value = _mean_lag(sample)
    else:
        value = sample.percentile_ms(name.removeprefix("latency_ms_"))
    return value if value is not None and math.isfinite(value) else None


def _mean_lag(sample: Sample) -> float | None:
    worst: dict[float, int] = {}
    for one in sample.lag:
        worst[one.at_seconds] = max(worst.get(one.at_seconds, 0), one.entries)
    return fmean(worst.values()) if worst else None


def has_too_few(samples: Iterable[Sample], name: str) -> bool:
    """Whether a repetition had too few requests for this percentile of the latency."""
    share = name.removeprefix("latency_ms_")
    return any(share in one.latency_ms and one.percentile_ms(share) is None for one in samples)


def values(samples: Sequence[Sample], name: str) -> tuple[float, ...]:
    """The values of one point. It has none if a pause did not end, or a repetition was too slow to have
    enough requests for a percentile: the others' mean would be too low."""
    if lower_bounds(samples, name) or has_too_few(samples, name):
        return ()
    return tuple(value for sample in samples if (value := measure(sample, name)) is not None)


def lower_bounds(samples: Iterable[Sample], name: str) -> list[float]:
    """How long each pause that did not end was observed."""
    bound = name + AT_LEAST
    return [one.figures[bound] for one in samples if name.endswith(PAUSE) and bound in one.figures]


def at_least(samples: Sequence[Sample], name: str, scale: float = 1.0) -> str:
    """The text that stands in place of a point's mean if a pause did not end; otherwise it is empty."""
    bounds = lower_bounds(samples, name)
    share = f" in {len(bounds)} of {len(samples)}" if len(bounds) < len(samples) else ""
    return f"at least {number(min(bounds) * scale)}{share}" if bounds else ""


def measured_in(samples: Sequence[Sample], names: Iterable[str]) -> list[str]:
    return [
        name for name in names if any(values([one], name) or lower_bounds([one], name) for one in samples)
    ]


def figures_of(samples: Iterable[Sample]) -> list[str]:
    """The names of the experiment's own measures."""
    names = dict.fromkeys(
        name.replace(PAUSE + AT_LEAST, PAUSE) for sample in samples for name in sample.figures
    )
    others = (*STANDARD, PAUSE_START)
    return [name for name in names if not name.startswith((MACHINE, flow.PREFIX)) and name not in others]
