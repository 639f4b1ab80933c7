# etcray: pure
"""The conditions that the supervisor finds, and the fields of the status that follow from them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec.structs import replace

from etcray.health import kinds, rules
from etcray.health.diagnosis import explain
from etcray.health.kinds import Kind
from etcray.protocol.conditions import Condition
from etcray.protocol.gateway import GatewayStatus
from etcray.protocol.history import HistoryStatus
from etcray.protocol.member import MemberStatus
from etcray.protocol.status import SILENT_SECONDS, ActorReport, ClusterStatus, GatewayReport, MemberReport
from etcray_storage.protocol.types import NOBODY

STALLED_SECONDS: Final = 15.0
BEHIND_ENTRIES: Final = 10_000
_MISSING_ACTORS: Final = tuple(
    kind.name
    for kind in (kinds.MEMBER_DOWN, kinds.GATEWAY_DOWN, kinds.HISTORY_DOWN, kinds.HISTORY_COPIES_MISSING)
)


class Copies(NamedTuple):
    """The copies of the history, counted by node."""

    usable: int = 0
    wanted: int = 0
    is_starting: bool = False
    """The supervisor has just started, and no copy has failed or become unusable since."""


class Voters(NamedTuple):
    running: int
    listed: int
    risk: str = ""
    """Which failure of a node or a zone would cost the quorum."""


@dataclass(frozen=True, kw_only=True)
class Observations:
    """What the supervisor knows beyond the actors' reports in the status."""

    host_names: Mapping[str, str] = field(default_factory=dict)
    """Better names for some of the nodes in the status."""
    members: Sequence[MemberStatus] = ()
    histories: Mapping[str, HistoryStatus] = field(default_factory=dict)
    """The running copies, by directory."""
    gateways: Mapping[str, GatewayStatus] = field(default_factory=dict)
    has_fixed_gateways: bool = True
    """Clients depend on every gateway, and not on any one of them."""
    voters: Voters | None = None
    """The voters are None until the member list is known."""
    is_reconnecting: bool = False
    """The supervisor was cut off from members that may well have a leader."""
    are_settings_known: bool = True
    """The stored settings have been read from the members, which takes a quorum."""
    copies: Copies = field(default_factory=Copies)
    unreplaced: Sequence[str] = ()
    """The lost voters that have no successor."""
    is_membership_idle: bool = False
    """The status's field `membership` describes no change."""
    is_voter_missing: bool = False
    missing_replicas: int = 0
    is_leader_misplaced: bool = False
    crashing: Sequence[str] = ()
    without_settings: Sequence[str] = ()
    spec_problem: str = ""
    drain_problem: str = ""
    on_nodes: Sequence[Condition] = ()
    """The results of the scans for unused data."""


def assess(status: ClusterStatus, seen: Observations) -> list[Condition]:
    leadership = _of_leadership(status, seen.voters)
    found = [
        *(_while_reconnecting(one) if seen.is_reconnecting else one for one in leadership),
        *_of_members(status, seen),
        *_of_gateways(status, seen),
        *_of_history(status, seen.copies),
        *rules.of_answers(seen.members, seen.histories),
        *_of_gateway_jobs(seen.gateways),
        *_of_placement(status, seen),
        *_of_configuration(status, seen),
        *seen.on_nodes,
    ]
    if not seen.are_settings_known:
        unknown = replace(rules.unknown_backups("the stored settings were not read yet"), severity=kinds.INFO)
        found = [unknown if one.name == kinds.NO_BACKUPS_SCHEDULED.name else one for one in found]
    names = seen.host_names
    return [replace(one, host=names.get(one.host, one.host)) for one in _with_hosts(status, found)]


def of_hosts(silent: Iterable[str], found: Sequence[Condition]) -> list[Condition]:
    """Of the hosts that do not answer, those that the cluster misses."""
    missed = {one.host for one in found if one.name in _MISSING_ACTORS}
    return [rules.host_down(host) for host in sorted(missed.intersection(silent))]


def conclude(status: ClusterStatus, found: Iterable[Condition]) -> ClusterStatus:
    """Return the status with these conditions. Its warning fields are derived from them."""
    conditions = explain(found)

    def first(*wanted: Kind) -> Condition | None:
        return next((condition for kind in wanted for condition in kind.among(conditions)), None)

    def message(*wanted: Kind) -> str:
        return "" if (condition := first(*wanted)) is None else condition.message

    soon = first(
        kinds.QUOTA_NEARLY_FULL,
        kinds.DISK_NEARLY_FULL,
        kinds.PREFIX_NEARLY_FULL,
        kinds.SPEC_NOT_SAVED,
        kinds.DRAINS_UNDETECTED,
    )
    # Silent members still count with their last status, which may name a leader.
    has_quorum = first(kinds.NO_QUORUM) is None
    is_led = has_quorum and first(kinds.NO_LEADER) is None
    return replace(
        status,
        conditions=conditions,
        leader=status.leader if has_quorum else NOBODY,
        members=tuple(_with_known_role(member, is_led=is_led) for member in status.members),
        serving=status.serving and first(kinds.NO_QUORUM, kinds.STARTING) is None,
        ready=kinds.is_ready(conditions),
        warning="" if soon is None else soon.text,
        quorum_warning=message(kinds.NO_QUORUM, kinds.NO_LEADER, kinds.QUORUM_AT_RISK),
        is_history_down=first(kinds.HISTORY_DOWN) is not None,
        history_warning=message(kinds.HISTORY_COPIES_MISSING),
        ray_warning=message(kinds.RAY_HEAD_DOWN),
        leftovers=tuple(one.text for one in kinds.UNUSED_DATA.among(conditions)),
    )


def _with_known_role(member: MemberReport, *, is_led: bool) -> MemberReport:
    is_outdated = member.is_silent or (member.role == "leader" and not is_led)
    return replace(member, role="unknown") if is_outdated else member


def with_delays(
    status: ClusterStatus, head_seconds: float, loop_seconds: float, now_ms: int
) -> ClusterStatus:
    """Adds what the control loop cannot report while it is blocked: for how long Ray's head has not answered,
    and how old the status is."""
    delays = (
        (kinds.RAY_HEAD_DOWN, head_seconds, SILENT_SECONDS),
        (kinds.SUPERVISOR_STALLED, loop_seconds, STALLED_SECONDS),
    )
    late = [
        replace(kind.found(), since_ms=now_ms - int(seconds * 1000))
        for kind, seconds, limit in delays
        if seconds >= limit
    ]
    return conclude(status, [*status.conditions, *late]) if late else status


def _with_hosts(status: ClusterStatus, found: list[Condition]) -> list[Condition]:
    nodes = {actor.name: actor.node for actor in status.actors}
    return [one if one.host else replace(one, host=nodes.get(one.subject, "")) for one in found]


def _of_leadership(status: ClusterStatus, voters: Voters | None) -> Iterator[Condition]:
    found = []
    if voters is not None:
        found = list(rules.of_quorum(voters.running, voters.listed, has_leader=bool(status.leader)))
    cut_off = ", ".join(one.name for one in status.members if one.phase == "serving" and one.unreachable)
    if not status.leader and not kinds.NO_QUORUM.among(found) and (cut_off or not found):
        yield kinds.NO_LEADER.found(
            cut_off and f"there is no leader, and {cut_off} cannot reach other members"
        )
    elif found:
        yield from found
    elif voters is not None and voters.risk:
        yield kinds.QUORUM_AT_RISK.found(voters.risk)


def _while_reconnecting(condition: Condition) -> Condition:
    if condition.name not in (kinds.NO_QUORUM.name, kinds.NO_LEADER.name):
        return condition
    return kinds.LEADER_CHANGING.found("the supervisor has not reached the leader since a network cut")


def _why_down(actor: ActorReport) -> str:
    if actor.phase != "serving":
        return f"{actor.name} is {actor.phase}" + (f": {actor.explanation}" if actor.explanation else "")
    if actor.is_silent:
        return f"{actor.name} has not answered for {actor.silent_seconds:.0f} s"
    return ""


def _broken_link(actor: ActorReport) -> Condition:
    return kinds.LINK_BROKEN.found(f"{actor.name} {actor.unreachable}", actor.name, peers=actor.unreached)


def _of_members(status: ClusterStatus, seen: Observations) -> Iterator[Condition]:
    for member in status.members:
        if why := _why_down(member):
            yield kinds.MEMBER_DOWN.found(why, member.name)
        elif member.unreachable:
            yield _broken_link(member)
        elif member.lag > BEHIND_ENTRIES:
            yield kinds.MEMBER_BEHIND.found(f"{member.name} is {member.lag} entries behind", member.name)
    if status.membership and not seen.is_membership_idle:
        yield kinds.MEMBERSHIP_CHANGING.found(status.membership)


def _of_gateways(status: ClusterStatus, seen: Observations) -> Iterator[Condition]:
    for gateway in status.gateways:
        if why := _why_down(gateway):
            yield kinds.GATEWAY_DOWN.found(why, gateway.name)
        if gateway.is_cut_off:
            found = kinds.GATEWAY_CUT_OFF.found(f"{gateway.name} {gateway.unreachable}", gateway.name)
            yield replace(found, severity=kinds.CRITICAL) if seen.has_fixed_gateways else found
        elif gateway.unreachable and not why:
            yield replace(_broken_link(gateway), degrades=())
    cut_off = [gateway.is_cut_off for gateway in status.gateways if gateway.phase == "serving"]
    if status.leader and not status.serving:
        yield kinds.NO_GATEWAY.found("a gateway that clients depend on does not serve")
    elif cut_off and all(cut_off):
        yield kinds.NO_GATEWAY.found("no gateway reaches the leader")
    elif status.leader and not seen.is_reconnecting and cut_off and not any(map(_works, status.gateways)):
        yield kinds.NO_GATEWAY.found("no gateway answers and reaches the leader")


def _works(gateway: GatewayReport) -> bool:
    return not _why_down(gateway) and not gateway.is_cut_off


def _of_gateway_jobs(gateways: Mapping[str, GatewayStatus]) -> Iterator[Condition]:
    for name, status in gateways.items():
        if status.certificate_problem:
            yield kinds.CERTIFICATE_EXPIRED.found(status.certificate_problem, name)
        if status.tls_warnings:
            yield kinds.TLS_FILES.found("; ".join(status.tls_warnings), name)
        if status.audit_problem:
            yield kinds.AUDIT_LOG_FAILING.found(f"{name} {status.audit_problem}", name)


def _of_history(status: ClusterStatus, copies: Copies) -> Iterator[Condition]:
    active = status.history
    if active is None:
        yield rules.without_history()
        return
    reasons = [
        _why_down(copy) or _why_unusable(copy.name, copy.note or copy.building) for copy in status.histories
    ]
    unusable = [
        (copy, why) for copy, why in zip(status.histories, reasons, strict=True) if not copy.is_usable
    ]
    host = unusable[0][0].node if unusable else ""
    if not copies.usable and not copies.is_starting:
        message = "; ".join([kinds.HISTORY_DOWN.meaning, *(why for _, why in unusable)])
        yield kinds.HISTORY_DOWN.found(message, host=host)
        return
    if copies.is_starting and copies.usable < max(copies.wanted, 1):
        yield kinds.HISTORY_STARTING.found(host=host)
    elif copies.usable < copies.wanted:
        count = f"{copies.usable} of {copies.wanted} copies of the history"
        message = f"only {count} {'is' if copies.usable == 1 else 'are'} complete"
        yield kinds.HISTORY_COPIES_MISSING.found(message, host=host)
    yield from rules.of_backups(active.backup, active.node)
    yield from rules.of_source(active.follow, active.node)
    if status.follows and copies.usable and active.follow is None:
        yield kinds.FOLLOW_BEHIND.found(f"no copy of the history follows {status.follows}", host=active.node)


def _why_unusable(name: str, note: str) -> str:
    return f"{name} is behind" + (f": {note}" if note else "")


def _of_placement(status: ClusterStatus, seen: Observations) -> Iterator[Condition]:
    for name in seen.unreplaced:
        yield kinds.MEMBER_NOT_REPLACED.found(f"{name} is lost, and no replacement has begun", name)
    if seen.is_voter_missing and seen.voters is not None:
        listed = seen.voters.listed
        yield kinds.VOTERS_MISSING.found(f"the cluster has {listed} of its {listed + 1} voters")
    if seen.missing_replicas > 0:
        yield kinds.REPLICAS_MISSING.found(f"read replicas that do not serve: {seen.missing_replicas}")
    if seen.is_leader_misplaced:
        host = next((member.node for member in status.members if member.id == status.leader), "")
        yield kinds.LEADER_MISPLACED.found(host=host)
    problems = {actor.name: actor.problem for actor in status.actors} if seen.crashing else {}
    for name in seen.crashing:
        yield kinds.CRASH_LOOP.found(
            f"{name} keeps dying: {problems.get(name) or 'no reason is known'}", name
        )


def _of_configuration(status: ClusterStatus, seen: Observations) -> Iterator[Condition]:
    for name in seen.without_settings:
        yield kinds.SETTINGS_NOT_APPLIED.found(f"{name} has not applied the stored settings", name)
    if seen.spec_problem:
        yield kinds.SPEC_NOT_SAVED.found(seen.spec_problem, host=status.supervisor.node)
    if seen.drain_problem:
        yield kinds.DRAINS_UNDETECTED.found(seen.drain_problem)
    if seen.members and status.cluster_version < status.configured_version:
        yield kinds.CLUSTER_VERSION_PENDING.found(
            f"the cluster version is {status.cluster_version}, and {status.configured_version} is configured"
        )
    if len(versions := status.versions) > 1:
        listed = "; ".join(f"{version} on {', '.join(names)}" for version, names in versions.items())
        yield kinds.VERSIONS_DIFFER.found(f"etcray versions differ: {listed}")
