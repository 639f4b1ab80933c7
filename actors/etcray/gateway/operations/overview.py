# etcray: pure
"""The cluster overview as JSON: the output of `etcray status --json`, with rates and latencies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from etcray.health.diagnosis import diagnose
from etcray.protocol.conditions import Condition
from etcray.protocol.counts import Durations
from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.member import MemberStatus
from etcray.protocol.rpcs import METHODS
from etcray.protocol.status import ClusterStatus, as_json
from etcray_storage.protocol.types import NOBODY, MemberId

CALLS: Final = {path: method.rpc.shown_as for path, method in METHODS.items() if method.rpc.shown_as}
"""The calls whose latency is shown, with their display names."""


class Sample(NamedTuple):
    """The counters at one moment."""

    at: float
    """Monotonic time in seconds."""
    members: Mapping[MemberId, MemberStatus]
    """The members that answered."""
    calls: Mapping[str, Durations]
    """This gateway's call durations, by the method paths in `CALLS`."""
    writes: int = 0
    """Like `reads`, the cluster's total since the first sample, including members that have since gone."""
    reads: int = 0


def following(before: Sample | None, now: Sample) -> Sample:
    """Return the sample with running totals. Every member applies each write, but only one answers each
    read.
    """
    if before is None:
        return now
    writes = reads = 0
    for member, status in now.members.items():
        old = before.members.get(member)
        if old is None or old.counts is None or status.counts is None:
            continue
        counts, earlier = status.counts, old.counts
        writes = max(writes, counts.puts + counts.deletes - earlier.puts - earlier.deletes)
        reads += max(0, counts.ranges - earlier.ranges)
    return now._replace(writes=before.writes + writes, reads=before.reads + reads)


class _Latency(NamedTuple):
    times: int
    median_ms: float
    p99_ms: float


class LatencyView(msgspec.Struct, frozen=True, kw_only=True):
    stage: str
    """The stage is `call` (from arrival to response at this gateway), `log` (a synced write to a member's
    log), `peer` (a round trip from the leader to a member), or `tables` (a background write to the
    tables)."""
    what: str
    """The RPC's name for the stage `call`, and a member's name for the other stages."""
    times: int
    median_ms: float
    p99_ms: float


FOR_OPERATORS: Final = ("client_tls", "authority", "tuning")
"""Status fields that are hidden from ordinary users, such as the paths of certificates."""


def build_overview(
    status: ClusterStatus,
    counters: GatewayCounters,
    own_url: str,
    time: str,
    problem: str,
    before: Sample,
    now: Sample,
) -> dict[str, Any]:
    """Build the overview. `before`: the oldest sample in the window, or `now` for the first. `problem`: why
    the status may be outdated; empty if it is current.
    """
    shown = as_json(status)
    for name in FOR_OPERATORS:
        del shown[name]
    for member, report in zip(shown["members"], status.members, strict=True):
        member |= {"is_leader": report.id == status.leader, **_measured(report.id, before, now)}
    own = own_url.partition("://")[2]
    for gateway in shown["gateways"]:
        gateway["is_this"] = own == gateway["endpoint"].rpartition("://")[2]  # the answer comes from here
    names = {member.id: member.name for member in status.members}
    seconds = now.at - before.at
    return {
        **shown,
        "time": time,
        **diagnosed(status.conditions),
        "problem": problem,
        "seconds": round(seconds, 3),  # rates and latencies are of the last so many
        "writes_per_second": round(_per_second(before.writes, now.writes, seconds), 1),
        "reads_per_second": round(_per_second(before.reads, now.reads, seconds), 1),
        "connections": counters.connections,  # these three: of this gateway
        "watchers": counters.watchers,
        "waiting_requests": counters.pending,
        "latency": tuple(_latency(names, status.leader, before, now)),
    }


def diagnosed(conditions: Sequence[Condition]) -> dict[str, Any]:
    """The fields from which the console shows the state of the cluster, and why."""
    found = diagnose(conditions)
    return {"state": found.state, "causes": found.unexplained}


def with_answers(last: ClusterStatus, answered: Sequence[MemberStatus]) -> ClusterStatus:
    """The supervisor's last status, with the roles that the members report now."""
    roles = {status.member: status.role for status in answered}
    members = tuple(
        replace(one, phase="serving", role=roles[one.id], silent_seconds=0.0)
        if one.id in roles
        else replace(one, phase="unknown", role="unknown", problem="")
        for one in last.members
    )
    leading = max((one for one in answered if one.role == "leader"), key=lambda one: one.term, default=None)
    return replace(last, members=members, leader=NOBODY if leading is None else leading.member)


def _measured(member: MemberId, before: Sample, now: Sample) -> dict[str, float]:
    """Return a member's resource use and request rates; empty if it does not answer."""
    status, old = now.members.get(member), before.members.get(member)
    if status is None or status.counts is None:
        return {}
    counts = status.counts
    earlier = old.counts if old is not None and old.counts is not None else counts
    seconds = now.at - before.at
    writes = _per_second(earlier.puts + earlier.deletes, counts.puts + counts.deletes, seconds)
    return {
        "size_in_use_bytes": status.size_in_use_bytes,
        "quota_bytes": status.quota_bytes,
        "free_bytes": status.free_bytes,
        "memory_bytes": counts.process.resident_bytes,
        "cpu_share": round(_per_second(earlier.process.cpu_seconds, counts.process.cpu_seconds, seconds), 3),
        "writes_per_second": round(writes, 1),
        "reads_per_second": round(_per_second(earlier.ranges, counts.ranges, seconds), 1),
        "keys": counts.keys,
    }


def _latency(
    names: Mapping[MemberId, str], leader: MemberId, before: Sample, now: Sample
) -> Iterator[LatencyView]:
    old = _timed(names, leader, before)
    for (stage, what), durations in _timed(names, leader, now).items():
        found = _latency_between(old.get((stage, what)), durations)
        if found is not None:
            yield LatencyView(
                stage=stage, what=what, times=found.times, median_ms=found.median_ms, p99_ms=found.p99_ms
            )


def _timed(
    names: Mapping[MemberId, str], leader: MemberId, sample: Sample
) -> dict[tuple[str, str], Durations]:
    """Return the histograms by stage and subject: calls first, then the leader's stages."""

    def name(member: MemberId) -> str:
        return names.get(member, f"{member:x}")

    timed = {("call", CALLS[path]): durations for path, durations in sample.calls.items()}
    for member in sorted(sample.members, key=lambda member: (member != leader, name(member))):
        counts = sample.members[member].counts
        if counts is None:
            continue
        timed["log", name(member)] = counts.log_writes
        if member == leader:
            timed |= {("peer", name(peer.member)): peer.round_trips for peer in counts.peers}
        timed["tables", name(member)] = counts.table_writes
    return timed


def _per_second(before: float, after: float, seconds: float) -> float:
    """Return a counter's rate; 0 if a restart has reset it."""
    return max(0.0, after - before) / seconds if seconds > 0 else 0.0


def _latency_between(before: Durations | None, after: Durations) -> _Latency | None:
    """Summarise the durations between two samples; None if there are none. After a restart `before` is None,
    or has larger counts.
    """
    counts = after.counts
    if before is not None:
        between = [new - old for new, old in zip(counts, before.counts, strict=True)]
        counts = between if min(between) >= 0 else counts
    times = sum(counts)
    if times == 0:
        return None
    median, p99 = (_quantile(after.first, counts, times * share) for share in (0.5, 0.99))
    return _Latency(times, round(median * 1e3, 3), round(p99 * 1e3, 3))


def _quantile(first: float, counts: list[int], rank: float) -> float:
    """Interpolate a quantile linearly within its bucket. The last bucket has no upper bound."""
    below, start, end = 0, 0.0, first
    for place, count in enumerate(counts):
        if below + count >= rank:
            is_last = place == len(counts) - 1
            return start if is_last else start + (end - start) * (rank - below) / count
        below, start, end = below + count, end, end * 2
    return start
