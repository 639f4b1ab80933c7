"""What the supervisor tells of the cluster, made from what the keeper has heard."""

from __future__ import annotations

import os
from typing import Any, Final

import msgspec

from etcray.protocol.alarm_reports import report_alarms, warn_of_history, warn_of_space
from etcray.protocol.member import MemberStatus
from etcray.protocol.spec import ClusterSpec
from etcray.protocol.status import ClusterStatus, GatewayReport, HistoryReport, MemberReport, SupervisorReport
from etcray.supervisor.keeper import Keeper
from etcray.supervisor.watched import Watched, WatchedGateway, WatchedHistory, members_of
from etcray.support.release import VERSION
from etcray_storage import versions
from etcray_storage.types import NOBODY, MemberId

CUT_OFF_SECONDS: Final = 5.0
"""A gateway that a leader has not answered for so long is reported. It asks after two seconds of silence."""


def make_report(keeper: Keeper, spec: ClusterSpec, membership: str, next_name: str) -> ClusterStatus:
    """As of now; nobody is asked for it."""
    now = keeper.clock()
    names = {int(member.spec.id): member.name for member in members_of(keeper.watched)}
    reports = [watched.report(_common(keeper, watched, now), names) for watched in keeper.watched.values()]
    copies = [report for report in reports if isinstance(report, HistoryReport)]
    histories = sorted((one for one in copies if one.role != "lost"), key=lambda one: one.role != "active")
    leader = find_leader(keeper)
    gateways = tuple(_with_contact(keeper, one, leader) for one in reports if isinstance(one, GatewayReport))
    cut_off = [gateway.is_cut_off for gateway in gateways if gateway.phase == "serving"]
    is_reachable = not any(cut_off) if spec.gateway_plan is None else not all(cut_off)
    serving = leader != NOBODY and _are_there_for_clients(keeper, spec)
    statuses = [m.status for m in members_of(keeper.watched) if m.status is not None]
    alarms = report_alarms(statuses)
    return ClusterStatus(
        name=spec.name,
        cluster_id=spec.cluster_id,
        serving=serving,
        ready=serving and is_reachable and not any(alarm.refuses for alarm in alarms),
        leader=leader,
        endpoints=tuple(dict.fromkeys(gateway.endpoint for gateway in keeper.gateways())),
        members=_listed(keeper, [report for report in reports if isinstance(report, MemberReport)]),
        gateways=gateways,
        history=next(iter(histories or copies), None),
        history_standbys=tuple(histories[1:]),
        lost_histories=tuple(one for one in copies if one.role == "lost"),
        supervisor=SupervisorReport(
            process_id=os.getpid(), ray_node=keeper.node, node=keeper.node_name, version=VERSION
        ),
        alarms=alarms,
        warning="" if alarms else warn_of_space(statuses) or _warn_of_history(keeper),
        membership=membership,
        next_name=next_name,
        transport=spec.transport.value,
        cluster_version=max((status.cluster_version for status in statuses), default=versions.FIRST),
        supported_version=min((status.supported_version for status in statuses), default=versions.FIRST),
        configured_version=spec.upkeep.cluster_version,
        tuning=spec.tuning,
        client_tls=spec.client_tls,
        authority=_authority_of(spec),
    )


def _with_contact(keeper: Keeper, report: GatewayReport, leader: MemberId) -> GatewayReport:
    """The time without a leader does not count against a gateway."""
    gateway = keeper.watched[report.name]
    leading = next((member for member in members_of(keeper.watched) if member.spec.id == leader), None)
    if leading is None or not isinstance(gateway, WatchedGateway):
        return report
    seconds = min(gateway.leader_silence_seconds, keeper.clock() - leading.leadership[1])
    if seconds < CUT_OFF_SECONDS:
        return report
    text = f"has not reached the leader {leading.name} for {seconds:.0f} s"
    advice = report.unreachable or "check that process, and the network between them"
    return msgspec.structs.replace(report, is_cut_off=True, unreachable=f"{text}; {advice}")


def _warn_of_history(keeper: Keeper) -> str:
    copies = [
        one for one in keeper.watched.values() if isinstance(one, WatchedHistory) and one.role != "lost"
    ]
    return next(filter(None, (warn_of_history(c.directory, c.status) for c in copies if c.status)), "")


def _authority_of(spec: ClusterSpec) -> str:
    """Its certificate, if those of the gateways are from it."""
    tls, authority = spec.client_tls, spec.authority
    return "" if tls is None or not tls.is_made or authority is None else authority.cert


def _are_there_for_clients(keeper: Keeper, spec: ClusterSpec) -> bool:
    """All gateways; or one, where machines come and go, once all that it began with have tried."""
    gateways = [one for one in keeper.watched.values() if isinstance(one, WatchedGateway)]
    if spec.gateway_plan is None:
        return all(keeper.is_serving(gateway) for gateway in gateways)
    charges = keeper.supervision.charges
    awaited = [one for one in gateways if one.is_first and not (one.has_opened or charges[one.name].problem)]
    return any(map(keeper.is_serving, gateways)) and not awaited


def _common(keeper: Keeper, watched: Watched, now: float) -> dict[str, Any]:
    charge = keeper.supervision.charges[watched.name]
    return {
        "name": watched.name,
        "phase": str(charge.phase),
        "problem": charge.problem,
        "restarts": charge.restarts,
        "silent_seconds": round(keeper.supervision.silent_seconds(watched.name, now), 3),
        "process_id": watched.process_id,
        "ray_node": watched.ray_node,
        "version": watched.version,
        "node": watched.pin.name if watched.pin is not None else keeper.node_name,
    }


def _listed(keeper: Keeper, reports: list[MemberReport]) -> tuple[MemberReport, ...]:
    """With what the newest list says of each."""
    newest = newest_status(keeper)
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


def newest_status(keeper: Keeper) -> MemberStatus | None:
    """Of the member that has applied most: its list of members is the newest. None before any member has
    told one."""
    statuses = [m.status for m in members_of(keeper.watched) if m.status is not None and m.status.members]
    return max(statuses, key=lambda status: status.applied_index, default=None)


def find_leader(keeper: Keeper) -> MemberId:
    """Whom a majority of the voters takes for the leader in the highest term, and who says so itself; or
    nobody."""
    newest = newest_status(keeper)
    if newest is None:
        return NOBODY
    voters = newest.membership.voters
    statuses = [m.status for m in members_of(keeper.watched) if m.status is not None and m.spec.id in voters]
    leaders = [status for status in statuses if status.role == "leader"]
    if not leaders:
        return NOBODY
    leader = max(leaders, key=lambda status: status.term).member
    followers = [status for status in statuses if status.leader == leader]
    return leader if len(followers) * 2 > len(voters) else NOBODY
