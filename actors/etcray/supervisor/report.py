"""Collects the facts for the `ClusterStatus` from the actors' records. `etcray.health` judges them."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from etcray.health.alarms import report_alarms
from etcray.health.matching import match_fields
from etcray.health.rules import with_names
from etcray.health.supervised import Observations, Voters
from etcray.protocol.member import MemberStatus
from etcray.protocol.spec import ClusterSpec
from etcray.protocol.status import ClusterStatus, GatewayReport, HistoryReport, MemberReport, SupervisorReport
from etcray.supervisor.facts import Facts
from etcray.supervisor.history.history_plan import CopyRole
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.placement.matching import pin_of
from etcray.supervisor.placement.spread import quorum_risk
from etcray.supervisor.records import ActorRecord, GatewayRecord, HistoryRecord, MemberRecord, members_of
from etcray.support.release import VERSION
from etcray_storage.protocol import versions
from etcray_storage.protocol.types import NOBODY, MemberId

CUT_OFF_SECONDS: Final = 5.0
"""A gateway is reported if the leader has not answered it for this long. It probes the leader after two
seconds of silence."""
CRASH_LOOP_DEATHS: Final = 3
_LOOPBACK_NAMES: Final = {"127.0.0.1": os.uname().nodename}
"""A Ray that etcray has started names its node by an address that identifies no machine."""


def make_report(
    lifecycle: Lifecycle, spec: ClusterSpec, membership: str, next_name: str, roles: Mapping[str, CopyRole]
) -> ClusterStatus:
    """Uses the latest known state, and calls no actor. The result has no conditions yet, and is not ready."""
    now = lifecycle.clock()
    names = {
        int(member.spec.id): member.name
        for member in members_of(lifecycle.records)
        if member.is_serving and member.silent_seconds(now) < SILENT_SECONDS
    }
    reports = [record.report(_common(lifecycle, record, now), names) for record in lifecycle.records.values()]
    statuses = _member_statuses(lifecycle)
    copies = [
        msgspec.structs.replace(
            one, note=with_names(one.note, statuses), **roles.get(one.name, CopyRole())._asdict()
        )
        for one in reports
        if isinstance(one, HistoryReport)
    ]
    histories = sorted((one for one in copies if one.role != "lost"), key=lambda one: one.role != "active")
    leader = find_leader(lifecycle)
    if _is_abandoned(lifecycle, leader):
        leader = NOBODY
    leading = next((member for member in members_of(lifecycle.records) if member.spec.id == leader), None)
    gateways = tuple(
        _with_contact(lifecycle, one, leading) for one in reports if isinstance(one, GatewayReport)
    )
    serving = leader != NOBODY and _are_there_for_clients(lifecycle, spec)
    return ClusterStatus(
        name=spec.name,
        cluster_id=spec.cluster_id,
        serving=serving,
        ready=False,
        leader=leader,
        endpoints=tuple(dict.fromkeys(gateway.endpoint for gateway in lifecycle.gateways())),
        members=_listed(lifecycle, [report for report in reports if isinstance(report, MemberReport)]),
        gateways=gateways,
        history=next(iter(histories or copies), None),
        history_standbys=tuple(histories[1:]),
        lost_histories=tuple(one for one in copies if one.role == "lost"),
        supervisor=SupervisorReport(
            process_id=os.getpid(),
            ray_node=lifecycle.node,
            node=lifecycle.node_name,
            version=VERSION,
            takes_restart_plans=True,
        ),
        alarms=report_alarms(statuses),
        membership=membership,
        next_name=next_name,
        transport=spec.transport.value,
        cluster_version=max((status.cluster_version for status in statuses), default=versions.FIRST),
        supported_version=min((status.supported_version for status in statuses), default=versions.FIRST),
        configured_version=spec.upkeep.cluster_version,
        is_version_held=spec.upkeep.is_version_held,
        tuning=spec.tuning,
        client_tls=spec.client_tls,
        authority=_authority_of(spec),
        launch_changes=spec.launch_changes,
        follows=spec.source.endpoints,
    )


def _is_abandoned(lifecycle: Lifecycle, leader: MemberId) -> bool:
    """Whether only old statuses name this leader: it is silent, and the voters that answer have lost it too.
    Silence alone proves nothing, because a busy supervisor hears from nobody."""
    now = lifecycle.clock()
    leaders = [
        one.status.leader
        for one in members_of(lifecycle.records)
        if one.status is not None
        and one.spec.id in one.status.membership.voters
        and one.silent_seconds(now) < SILENT_SECONDS
    ]
    return bool(leaders) and leader not in leaders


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
        return msgspec.structs.replace(member, unreachable=text, unreached=tuple(broken[member.name]))

    return msgspec.structs.replace(status, members=tuple(map(described, status.members)))


def observe(lifecycle: Lifecycle, status: ClusterStatus, facts: Facts | None) -> Observations:
    """The observations that follow from the records and the member list."""
    records, copies = lifecycle.records.values(), {copy.name for copy in status.histories}
    seen = Observations(
        host_names=_LOOPBACK_NAMES,
        members=_member_statuses(lifecycle),
        histories={
            one.directory: msgspec.structs.replace(one.status, host=_host_of(lifecycle, one))
            for one in records
            if isinstance(one, HistoryRecord) and one.status and one.is_serving and one.name in copies
        },
        gateways={one.name: one.status for one in records if isinstance(one, GatewayRecord) and one.status},
        crashing=[one.name for one in records if one.state.deaths_in_a_row >= CRASH_LOOP_DEATHS],
    )
    if facts is None:
        return seen
    replaced, leader = {one.predecessor for one in facts.members}, facts.member(facts.leader)
    silent = [one for one in status.members if one.is_silent]
    hosts = silent_hosts(lifecycle) if silent else ()
    cut_off = {one.name for one in silent if one.node in hosts or not status.leader}
    return dataclasses.replace(
        seen,
        voters=Voters(
            sum(one.serves and one.actor not in cut_off for one in facts.voters),
            len(facts.voters),
            quorum_risk(facts),
        ),
        is_reconnecting=_is_reconnecting(lifecycle, facts),
        unreplaced=[one.name for one in facts.voters if facts.is_lost(one) and one.id not in replaced],
        is_voter_missing=facts.vacancy != NOBODY,
        missing_replicas=facts.replicas_wanted - sum(one.serves for one in facts.replicas),
        is_leader_misplaced=leader is not None and not leader.may_lead,
    )


def silent_hosts(lifecycle: Lifecycle) -> set[str]:
    """The machines of actors on which no Ray node answers, whether or not Ray still lists one."""
    presence = lifecycle.presence
    absent = presence.absent
    present = {pin_of(node).name for node in presence.listed if node["NodeID"] not in absent}
    used = {one.pin.name for one in lifecycle.records.values() if one.pin is not None}
    return used - present if present else set()


def _is_reconnecting(lifecycle: Lifecycle, facts: Facts) -> bool:
    """Whether a quorum's silence may be only the rest of a network cut."""
    voters, presence = facts.voters, lifecycle.presence
    returned = [one for one in voters if presence.has_just_returned(one.place)]
    if returned and 2 * sum(one.serves or one in returned for one in voters) > len(voters):
        return True
    members, now = members_of(lifecycle.records), lifecycle.clock()
    stranded = {one.spec.id for one in members if one.is_stranded}
    return any(
        one.status.leader in stranded and one.spec.id in one.status.membership.voters
        for one in members
        if one.status is not None and one.silent_seconds(now) < SILENT_SECONDS
    )


def _member_statuses(lifecycle: Lifecycle) -> list[MemberStatus]:
    """Return the members' statuses, with hosts named as in the cluster's status. The clock reading of an old
    status is not used."""
    now = lifecycle.clock()
    return [
        msgspec.structs.replace(
            one.status,
            host=_host_of(lifecycle, one),
            clock_error_ms=one.status.clock_error_ms if one.silent_seconds(now) < SILENT_SECONDS else 0,
        )
        for one in members_of(lifecycle.records)
        if one.status is not None
    ]


def _host_of(lifecycle: Lifecycle, record: ActorRecord) -> str:
    node = _node_of(lifecycle, record)
    return _LOOPBACK_NAMES.get(node, node)


def _node_of(lifecycle: Lifecycle, record: ActorRecord) -> str:
    return record.pin.name if record.pin is not None else lifecycle.node_name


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


def _authority_of(spec: ClusterSpec) -> str:
    """The certificate of the cluster's CA, if that issues the gateways' certificates."""
    tls, authority = spec.client_tls, spec.authority
    return "" if tls is None or not tls.is_made or authority is None else authority.cert


def _are_there_for_clients(lifecycle: Lifecycle, spec: ClusterSpec) -> bool:
    """Whether the gateways are ready for clients. With fixed gateways, all must serve. With one on each
    machine, one must serve, and each initial gateway must have opened or failed."""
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
        "node": _node_of(lifecycle, record),
    }


def _listed(lifecycle: Lifecycle, reports: list[MemberReport]) -> tuple[MemberReport, ...]:
    """Add the fields from the newest replicated member list, and name only one leader."""
    term = max((report.term for report in reports if report.role == "leader"), default=0)
    newest = newest_status(lifecycle)
    listed = {member.id: member for member in newest.members} if newest is not None else {}
    committed = max((report.commit_index for report in reports), default=0)
    now, members = lifecycle.clock(), members_of(lifecycle.records)
    recent = [m.status for m in members if m.status is not None and m.silent_seconds(now) < SILENT_SECONDS]
    return tuple(
        msgspec.structs.replace(
            report,
            role="unknown" if report.role == "leader" and report.term < term else report.role,
            learner=listed[report.id].is_learner,
            replica=listed[report.id].is_replica,
            lag=committed - report.applied_index if report.ready else 0,
            peer_urls=listed[report.id].peer_urls,
            client_urls=listed[report.id].client_urls,
            **match_fields(recent, report.id),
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
