"""Exports the main metrics through Ray's metrics agent, beside Ray's own.

The supervisor has the values from its status calls, so members and gateways do no extra work. Names are those
of /metrics; Ray puts `ray_` in front.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from typing import Any, Final, NamedTuple

from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.member import MemberStatus
from etcray.protocol.status import ActorReport, ClusterStatus, GatewayReport, HistoryReport, MemberReport
from etcray.supervisor.records import ActorRecord, GatewayRecord, MemberRecord

EXPORT_SECONDS: Final = 5.0
"""Ray reports every 10 s, and drops a gauge that was not set since."""

GAUGES: Final = {
    "etcray_ready": "1 while the cluster serves and no condition is critical, else 0.",
    "etcray_healthy": "0 during a start, and while there is a warning or a critical condition; else 1.",
    "etcray_condition": "1 while the condition holds.",
    "etcray_actor_up": "1 while the actor serves, else 0.",
    "etcd_server_is_leader": "1 if the member is the leader, else 0.",
    "etcd_server_has_leader": "1 if the member knows a leader, else 0.",
    "etcd_debugging_mvcc_current_revision": "Current revision.",
    "etcd_debugging_mvcc_keys_total": "Number of keys.",
    "etcd_mvcc_db_total_size_in_bytes": "Size of the member's tables on disk.",
    "etcray_disk_free_bytes": "Free space on the member's disk.",
    "etcray_leases": "Number of leases.",
    "etcray_gateway_connections": "Open client connections.",
    "etcray_gateway_pending": "Requests waiting for a response from the members.",
    "etcd_debugging_mvcc_watcher_total": "Number of watchers.",
    "etcray_history_lag_revisions": "Revisions by which the history lags the members.",
    "etcray_history_size_bytes": "Size of the history on disk.",
}
COUNTERS: Final = {
    "etcray_actor_restarts_total": "Restarts of the actor.",
    "etcd_server_leader_changes_seen_total": "Leader changes that the member has seen.",
    "etcd_server_proposals_failed_total": "Failed proposals.",
    "etcray_gateway_commands_total": "Write requests, excluding lease renewals.",
    "etcray_gateway_reads_total": "Read requests.",
}
_LABELS: Final = ("cluster", "actor", "role")
_CONDITION_LABELS: Final = ("cluster", "subject", "host", "name", "severity", "cause")


class Series(NamedTuple):
    metric: str
    labels: tuple[str, ...]
    """The values of the series' labels after `cluster`."""


def _labels_of(metric: str) -> tuple[str, ...]:
    return _CONDITION_LABELS if metric == "etcray_condition" else _LABELS


class RayMetrics:
    """Exports the cluster's metrics through Ray. Not thread-safe."""

    def __init__(self, api: Any) -> None:
        """`api` is `ray.util.metrics`."""
        self._gauges = {name: api.Gauge(name, text, _labels_of(name)) for name, text in GAUGES.items()}
        self._counters = {
            name: api.Counter(name.removesuffix("_total"), text, _LABELS) for name, text in COUNTERS.items()
        }
        self._exported: dict[Series, int] = {}
        self._exported_at = -inf

    def turn(self, status: ClusterStatus, records: Iterable[ActorRecord], now: float) -> None:
        if now < self._exported_at + EXPORT_SECONDS:
            return
        self._exported_at = now
        values = samples(status, records)
        # Older versions of Ray keep the last value of a gauge, which would show a removed actor as serving.
        gone = {series: 0 for series in self._exported.keys() - values.keys() if series.metric in GAUGES}
        for series, value in (gone | values).items():
            labels = dict(zip(_labels_of(series.metric), (status.name, *series.labels), strict=True))
            before = self._exported.get(series, 0)
            if series.metric in GAUGES:
                self._gauges[series.metric].set(value, labels)
            elif increase := value - before if value >= before else value:  # a restarted actor begins at 0
                self._counters[series.metric].inc(increase, labels)
        self._exported = values


def samples(status: ClusterStatus, records: Iterable[ActorRecord]) -> dict[Series, int]:
    """The current values; for a counter, its total."""
    by_name = {one.name: one for one in records}
    own = "supervisor", "supervisor"
    values = {
        Series("etcray_ready", own): int(status.ready),
        Series("etcray_healthy", own): int(status.healthy),
    }
    for one in status.conditions:
        values[
            Series("etcray_condition", (one.subject, one.host, one.name, one.severity.value, one.cause))
        ] = 1
    for report in status.actors:
        actor = by_name.get(report.name)
        found = [("etcray_actor_up", int(report.phase == "serving" and not report.is_silent))]
        found.append(("etcray_actor_restarts_total", report.restarts))
        if isinstance(actor, MemberRecord) and actor.status is not None:
            found += _of_member(actor.status, status)
        elif isinstance(actor, GatewayRecord) and actor.counters is not None:
            found += _of_gateway(actor.counters)
        elif isinstance(report, HistoryReport):
            found.append(("etcray_history_lag_revisions", report.lag_revisions))
            found.append(("etcray_history_size_bytes", report.size_bytes))
        values |= {Series(metric, (report.name, _role_of(report))): value for metric, value in found}
    return values


def _role_of(report: ActorReport) -> str:
    if isinstance(report, MemberReport):
        return "replica" if report.replica else "member"
    return "gateway" if isinstance(report, GatewayReport) else "history"


def _of_member(member: MemberStatus, cluster: ClusterStatus) -> Iterator[tuple[str, int]]:
    yield "etcd_server_is_leader", int(member.member == cluster.leader)
    yield "etcd_server_has_leader", int(bool(member.leader))
    yield "etcd_debugging_mvcc_current_revision", member.revision
    yield "etcd_mvcc_db_total_size_in_bytes", member.size_bytes
    yield "etcray_disk_free_bytes", member.free_bytes
    if member.counts is not None:
        yield "etcd_debugging_mvcc_keys_total", member.counts.keys
        yield "etcray_leases", member.counts.leases
        yield "etcd_server_leader_changes_seen_total", member.counts.leader_changes
        yield "etcd_server_proposals_failed_total", member.counts.failed_proposals


def _of_gateway(counters: GatewayCounters) -> Iterator[tuple[str, int]]:
    yield "etcray_gateway_connections", counters.connections
    yield "etcray_gateway_pending", counters.pending
    yield "etcd_debugging_mvcc_watcher_total", counters.watchers
    yield "etcray_gateway_commands_total", counters.commands
    yield "etcray_gateway_reads_total", counters.reads
