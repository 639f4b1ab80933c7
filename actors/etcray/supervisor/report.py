"""Builds the `ClusterStatus` from the actors' records."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from etcray.protocol.alarm_reports import report_alarms, warn_of_history, warn_of_space
from etcray.protocol.member import MemberStatus
from etcray.protocol.spec import ClusterSpec
from etcray.protocol.status import ClusterStatus, GatewayReport, HistoryReport, MemberReport, SupervisorReport
from etcray.supervisor.history.history_plan import CopyRole
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.records import ActorRecord, GatewayRecord, HistoryRecord, MemberRecord, members_of
from etcray.support.release import VERSION
from etcray_storage import versions
from etcray_storage.types import NOBODY, MemberId

CUT_OFF_SECONDS: Final = 5.0
"""A gateway is reported if the leader has not answered it for this long. It probes the leader after two
seconds of silence."""


def make_report(
    lifecycle: Lifecycle, spec: ClusterSpec, membership: str, next_name: str, roles: Mapping[str, CopyRole]
) -> ClusterStatus:
    """Uses the latest known state, and calls no actor."""
    now = lifecycle.clock()
    names = {int(member.spec.id): member.name for member in members_of(lifecycle.records)}
    reports = [record.report(_common(lifecycle, record, now), names) for record in lifecycle.records.values()]
    copies = [
        msgspec.structs.replace(one, **roles.get(one.name, CopyRole())._asdict())
        for one in reports
        if isinstance(one, HistoryReport)
    ]
    histories = sorted((one for one in copies if one.role != "lost"), key=lambda one: one.role != "active")
    leader = find_leader(lifecycle)
    leading = next((member for member in members_of(lifecycle.records) if member.spec.id == leader), None)
    gateways = tuple(
        _with_contact(lifecycle, one, leading) for one in reports if isinstance(one, GatewayReport)
    )
    cut_off = [gateway.is_cut_off for gateway in gateways if gateway.phase == "serving"]
    is_reachable = not any(cut_off) if spec.gateway_plan is None else not all(cut_off)
    serving = leader != NOBODY and _are_there_for_clients(lifecycle, spec)
    statuses = [m.status for m in members_of(lifecycle.records) if m.status is not None]
    alarms = report_alarms(statuses)
    return ClusterStatus(
        name=spec.name,
        cluster_id=spec.cluster_id,
        serving=serving,
        ready=serving and is_reachable and not any(alarm.refuses for alarm in alarms),
        leader=leader,
        endpoints=tuple(dict.fromkeys(gateway.endpoint for gateway in lifecycle.gateways())),
        members=_listed(lifecycle, [report for report in reports if isinstance(report, MemberReport)]),
        gateways=gateways,
        history=next(iter(histories or copies), None),
        history_standbys=tuple(histories[1:]),
        lost_histories=tuple(one for one in copies if one.role == "lost"),
        supervisor=SupervisorReport(
            process_id=os.getpid(), ray_node=lifecycle.node, node=lifecycle.node_name, version=VERSION
        ),
        alarms=alarms,
        warning="" if alarms else warn_of_space(statuses) or _warn_of_history(lifecycle, histories),
        membership=membership,
        next_name=next_name,
        transport=spec.transport.value,
        cluster_version=max((status.cluster_version for status in statuses), default=versions.FIRST),
        supported_version=min((status.supported_version for status in statuses), default=versions.FIRST),
        configured_version=spec.upkeep.cluster_version,
        tuning=spec.tuning,
        client_tls=spec.client_tls,
        authority=_authority_of(spec),
        follows=spec.source.endpoints,
    )


def with_broken_links(status: ClusterStatus, broken: Mapping[str, list[str]]) -> ClusterStatus:
    """Add `Links.broken`. A member's own description is kept, because it has the addresses."""
    if not broken:
        return status
    nodes = {member.name: member.node for member in status.members}

    def described(member: MemberReport) -> MemberReport:
        if member.unreachable or member.name not in broken:
            return member
        peers = ", ".join(f"{peer} on {nodes[peer]}" if nodes[peer] else peer for peer in broken[member.name])
        text = f"cannot reach {peers}, although both run: check the network between them"
        return msgspec.structs.replace(member, unreachable=text)

    warning = status.quorum_warning
    if status.leader == NOBODY and not warning.startswith("there is no quorum"):
        warning = f"there is no leader, and {', '.join(broken)} cannot reach other members that run"
    members = tuple(map(described, status.members))
    return msgspec.structs.replace(status, members=members, quorum_warning=warning)


def _with_contact(lifecycle: Lifecycle, report: GatewayReport, leading: MemberRecord | None) -> GatewayReport:
    """Mark the gateway as cut off if it has not reached the leader for `CUT_OFF_SECONDS`. Time before the
    current leader was elected does not count."""
    gateway = lifecycle.records[report.name]
    if leading is None or not isinstance(gateway, GatewayRecord):
        return report
    seconds = min(gateway.leader_silence_seconds, lifecycle.clock() - leading.leadership[1])
    if seconds < CUT_OFF_SECONDS:
        return report
    text = f"has not reached the leader {leading.name} for {seconds:.0f} s"
    advice = report.unreachable or "check that process, and the network between them"
    return msgspec.structs.replace(report, is_cut_off=True, unreachable=f"{text}; {advice}")


def _warn_of_history(lifecycle: Lifecycle, reports: list[HistoryReport]) -> str:
    names = {report.name for report in reports}
    copies = [
        one for one in lifecycle.records.values() if isinstance(one, HistoryRecord) and one.name in names
    ]
    return next(filter(None, (warn_of_history(c.directory, c.status) for c in copies if c.status)), "")


def _authority_of(spec: ClusterSpec) -> str:
    """The certificate of the cluster's CA, if that issues the gateways' certificates."""
    tls, authority = spec.client_tls, spec.authority
    return "" if tls is None or not tls.is_made or authority is None else authority.cert


def _are_there_for_clients(lifecycle: Lifecycle, spec: ClusterSpec) -> bool:
    """With fixed gateways, all must serve. With one on each machine, one must serve, and each initial gateway
    must have opened or failed."""
    gateways = [one for one in lifecycle.records.values() if isinstance(one, GatewayRecord)]
    if spec.gateway_plan is None:
        return all(gateway.is_serving for gateway in gateways)
    awaited = [one for one in gateways if one.is_first and not (one.has_opened or one.state.problem)]
    return any(one.is_serving for one in gateways) and not awaited


def _common(lifecycle: Lifecycle, record: ActorRecord, now: float) -> dict[str, Any]:
    state = record.state
    return {
        "name": record.name,
        "phase": str(state.phase),
        "problem": state.problem,
        "restarts": state.restarts,
        "silent_seconds": round(record.silent_seconds(now), 3),
        "process_id": record.process_id,
        "ray_node": record.ray_node,
        "version": record.version,
        "node": record.pin.name if record.pin is not None else lifecycle.node_name,
    }


def _listed(lifecycle: Lifecycle, reports: list[MemberReport]) -> tuple[MemberReport, ...]:
    """Add the fields from the newest replicated member list."""
    newest = newest_status(lifecycle)
    listed = {member.id: member for member in newest.members} if newest is not None else {}
    committed = max((report.commit_index for report in reports), default=0)
    return tuple(
        msgspec.structs.replace(
            report,
            learner=listed[report.id].is_learner,
            replica=listed[report.id].is_replica,
            lag=committed - report.applied_index if report.ready else 0,
            peer_urls=listed[report.id].peer_urls,
            client_urls=listed[report.id].client_urls,
        )
        if report.id in listed
        else report
        for report in reports
    )


def newest_status(lifecycle: Lifecycle) -> MemberStatus | None:
    """The status with the highest applied index, and so the newest member list. None if no member has
    reported one."""
    statuses = [m.status for m in members_of(lifecycle.records) if m.status is not None and m.status.members]
    return max(statuses, key=lambda status: status.applied_index, default=None)


def find_leader(lifecycle: Lifecycle) -> MemberId:
    """The leader of the highest term if a majority of the voters follows it, else NOBODY."""
    newest = newest_status(lifecycle)
    if newest is None:
        return NOBODY
    voters = newest.membership.voters
    statuses = [
        m.status for m in members_of(lifecycle.records) if m.status is not None and m.spec.id in voters
    ]
    leaders = [status for status in statuses if status.role == "leader"]
    if not leaders:
        return NOBODY
    leader = max(leaders, key=lambda status: status.term).member
    followers = [status for status in statuses if status.leader == leader]
    return leader if len(followers) * 2 > len(voters) else NOBODY
