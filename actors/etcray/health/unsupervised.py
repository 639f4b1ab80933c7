# etcray: pure
"""What a gateway concludes from the answers of the members and the history, without the supervisor."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from etcray.health import kinds, rules
from etcray.health.alarms import report_alarms
from etcray.health.diagnosis import explain
from etcray.health.matching import match_fields
from etcray.protocol.conditions import Condition
from etcray.protocol.gateway_view import GatewayView, HistoryView, MemberView
from etcray.protocol.history import HistoryStatus
from etcray.protocol.member import MemberStatus
from etcray_storage.protocol.types import NOBODY, MemberId

SILENT_SECONDS: Final = 3.0
"""A link counts as broken if the leader has received nothing from a running member for this long."""
UNKNOWN: Final = "why a member does not answer, the other gateways, and the other copies of the history"


def view_of(
    name: str,
    cluster_id: int,
    answered: Sequence[MemberStatus],
    history: HistoryStatus | str | None = None,
    silent_hosts: Mapping[MemberId, str] | None = None,
) -> GatewayView:
    """`history` is the history's status, or the reason why it did not answer, or None if the cluster has no
    history. `silent_hosts` has the address of each member whose machine does not answer this gateway."""
    view = GatewayView(name=name, cluster_id=f"{cluster_id:x}", history=_history_view(history))
    found = [*_of_observer(), *_of_history(history)]
    newest = max((one for one in answered if one.members), key=lambda one: one.applied_index, default=None)
    if newest is None:
        return _conclude(view, [kinds.NO_QUORUM.found("no member answers"), *found])
    names = {member.id: member.name or f"{member.id:x}" for member in newest.members}
    statuses = {one.member: one for one in answered if one.member in names and one.counts is not None}
    voters = newest.membership.voters
    # A learner never campaigns, so it does not notice that its leader is gone.
    led = [one for one in statuses.values() if one.member in voters and one.leader in names]
    leader = max(led, key=lambda one: one.term).leader if led else NOBODY
    heard = set(statuses)
    if leader in statuses:
        # A new leader counts its peers as just heard, but has a match index only for those that answered.
        peers = [peer for peer in statuses[leader].peers if peer.match_index]
        heard |= {peer.member for peer in peers if peer.heard_seconds_ago < SILENT_SECONDS}
    if leader == NOBODY or leader in statuses:
        found += rules.of_quorum(len(heard.intersection(voters)), len(voters), has_leader=leader != NOBODY)
    found += _broken_links(statuses, heard, leader, names)
    silent_hosts = silent_hosts or {}
    heard_hosts = {silent_hosts.get(member) for member in heard}
    down_hosts = {member: host for member, host in silent_hosts.items() if host not in heard_hosts}
    found += _of_silent({member: names[member] for member in names.keys() - heard}, down_hosts)
    copies = {history.directory or "history": history} if isinstance(history, HistoryStatus) else {}
    found += rules.of_answers(list(statuses.values()), copies)
    members = [
        MemberView(
            name=names[one.member],
            id=f"{one.member:x}",
            role=one.role,
            learner=one.member not in voters,
            term=one.term,
            applied_index=one.applied_index,
            revision=one.revision,
            **match_fields(statuses.values(), one.member),
        )
        for one in statuses.values()
    ]
    view = replace(
        view,
        leader=names.get(leader, ""),
        members=tuple(sorted(members, key=lambda one: one.name)),
        silent_members=tuple(sorted(names[member] for member in names.keys() - statuses.keys())),
        alarms=tuple(f"alarm {one.kind}: {one.advice}" for one in report_alarms(list(statuses.values()))),
    )
    return _conclude(view, found)


def with_reads(
    conditions: Sequence[Condition], failing: Mapping[str, str], *, has_succeeded: bool
) -> tuple[Condition, ...]:
    """Adds the outcome of a client's own linearizable reads, which decides whether the cluster serves it.
    `failing` maps each endpoint where the read failed to what it does not reach."""
    found = [one for one in conditions if not has_succeeded or one.name not in kinds.STOPS_SERVING]
    if not kinds.serves(found):
        return explain(found)
    for endpoint, what in failing.items():
        message = f"the gateway at {endpoint} reaches no {what}"
        found.append(kinds.GATEWAY_CUT_OFF.found(message, endpoint, endpoint.rpartition(":")[0]))
    if not has_succeeded:
        found.append(kinds.NO_GATEWAY.found("no gateway that was asked reaches a leader"))
    return explain(found)


def _conclude(view: GatewayView, found: Iterable[Condition]) -> GatewayView:
    """Return the view with these conditions. Its warning fields are derived from them."""
    conditions = explain(found)

    def of(*wanted: kinds.Kind) -> list[Condition]:
        return [condition for kind in wanted for condition in kind.among(conditions)]

    quorum = of(kinds.NO_QUORUM, kinds.NO_LEADER, kinds.QUORUM_AT_RISK)
    space = of(kinds.QUOTA_NEARLY_FULL, kinds.DISK_NEARLY_FULL, kinds.PREFIX_NEARLY_FULL)
    return replace(
        view,
        conditions=conditions,
        leader="" if of(kinds.NO_QUORUM) else view.leader,
        members=tuple(
            replace(one, role="unknown") if one.role == "leader" and of(kinds.NO_QUORUM) else one
            for one in view.members
        ),
        quorum_warning=quorum[0].message if quorum else "",
        broken_links=tuple(one.message for one in of(kinds.GATEWAY_CUT_OFF, kinds.LINK_BROKEN)),
        warning=space[0].text if space else "",
    )


def _of_silent(names: Mapping[MemberId, str], silent_hosts: Mapping[MemberId, str]) -> Iterator[Condition]:
    """`names` are the members that neither the gateway nor the leader hears."""
    for member, name in sorted(names.items(), key=lambda item: item[1]):
        host = silent_hosts.get(member, "")
        yield kinds.MEMBER_DOWN.found(f"{name} does not answer", name, host)
        if host:
            yield rules.host_down(host)


def _of_observer() -> Iterator[Condition]:
    yield kinds.SUPERVISOR_DOWN.found()
    found = kinds.UNKNOWN.found(f"unknown without the supervisor: {UNKNOWN}", kinds.SUPERVISOR)
    yield replace(found, advice="")


def _history_view(history: HistoryStatus | str | None) -> HistoryView | None:
    if history is None:
        return None
    if isinstance(history, str):
        return HistoryView(answers=False, problem=history)
    return HistoryView(
        answers=True,
        problem=history.problem,
        revision=history.revision,
        lag_revisions=history.lag_revisions,
        backup=history.backup,
        follow=history.follow,
    )


def _of_history(history: HistoryStatus | str | None) -> Iterator[Condition]:
    if history is None:
        yield rules.without_history()
    elif isinstance(history, str):
        yield kinds.HISTORY_DOWN.found(f"the history is unavailable: {history}")
    else:
        if history.backup is None and history.has_backup_schedule is not False:
            yield rules.unknown_backups("no copy of the history that makes them has answered")
        else:
            yield from rules.of_backups(history.backup, history.host)
        yield from rules.of_source(history.follow, history.host)


def _broken_links(
    statuses: Mapping[MemberId, MemberStatus],
    heard: set[MemberId],
    leader: MemberId,
    names: Mapping[MemberId, str],
) -> Iterator[Condition]:
    """`heard` are the members that answer the gateway or the leader."""

    def broken(source: MemberId, target: MemberId, message: str) -> Condition:
        subject = f"{names.get(source, 'gateway')} to {names[target]}"
        host = statuses[source].host if source in statuses else ""
        return kinds.LINK_BROKEN.found(message, subject, host, peers=[names[target]])

    if leader != NOBODY and leader not in statuses:
        yield kinds.GATEWAY_CUT_OFF.found(
            f"this gateway does not reach the leader {names[leader]}, which other members follow"
        )
    for member in sorted(heard.intersection(names) - statuses.keys()):
        yield broken(NOBODY, member, f"this gateway does not reach {names[member]}, which the leader reaches")
    for peer in statuses[leader].peers if leader in statuses else ():
        if peer.member in statuses and peer.heard_seconds_ago >= SILENT_SECONDS:
            message = f"{names[peer.member]} runs, but does not answer the leader {names[leader]}"
            yield broken(peer.member, leader, message)
    for member, status in statuses.items():
        for counts in status.counts.peers if status.counts is not None else ():
            if counts.problem and counts.member in statuses:
                message = f"{names[member]} cannot reach {names[counts.member]} at {counts.problem}"
                yield broken(member, counts.member, message)
