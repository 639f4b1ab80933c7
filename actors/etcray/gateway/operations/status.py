"""GET /cluster/status: the cluster's status, also without the supervisor, Ray's head or a quorum."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from etcray.gateway.api.sql import HistoryUnreachableError, SqlApi
from etcray.gateway.http.messages import HttpRequest, HttpResponse, json_response
from etcray.gateway.metrics.pages import MetricsPages
from etcray.gateway.operations.feed import Feed, SupervisorUnreachableError
from etcray.gateway.operations.overview import FOR_OPERATORS
from etcray.gateway.services.context import ANYBODY, ServiceContext
from etcray.protocol import history
from etcray.protocol.alarm_reports import report_alarms, warn_of_space
from etcray.protocol.gateway_view import GatewayView, HistoryView, MemberView
from etcray.protocol.member import MemberStatus
from etcray.protocol.status import as_json, decode_status
from etcray_storage.commands import By, PermissionCheck, ReadKind, Right, encode_auth
from etcray_storage.errors import Code, EtcdError
from etcray_storage.types import NOBODY, MemberId

ANSWER_SECONDS: Final = 3.0
"""The timeout for the members, the history and the supervisor, which are asked at the same time."""
SILENT_SECONDS: Final = 3.0
"""A link counts as broken if the leader has not heard a running member for this long."""


class StatusApi:
    """With authentication enabled, the caller must be a user, as for etcd's Maintenance.Status."""

    def __init__(self, context: ServiceContext, sql: SqlApi, feed: Feed, metrics: MetricsPages) -> None:
        self._context = context
        self._sql = sql
        self._feed = feed
        self._metrics = metrics

    async def handle(self, request: HttpRequest) -> HttpResponse:
        is_root = await self._is_root(await self._context.caller_of(request))
        statuses, seen, supervised = await asyncio.gather(
            self._context.dispatcher.statuses(ANSWER_SECONDS), self._history(), self._supervised(is_root)
        )
        view = view_of(self._metrics.cluster_name, self._context.cluster_id, statuses)
        return json_response(200, msgspec.structs.replace(view, history=seen, supervised=supervised))

    async def _is_root(self, by: By | None) -> bool:
        """Raises EtcdError unless the caller is a user. Any member decides, so this needs no quorum."""

        async def check(right: Right) -> None:
            question = encode_auth(PermissionCheck(right, b"", b""))
            await self._context.dispatcher.read(ReadKind.MAY, question, by or ANYBODY, serializable=True)

        await check(Right.SIGNED_IN)
        try:
            await check(Right.ADMIN)
        except EtcdError as error:
            if error.code is not Code.PERMISSION_DENIED:
                raise
            return False
        return True

    async def _supervised(self, is_root: bool) -> dict[str, Any] | None:
        if self._feed.supervisor is None:
            return None
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                status = decode_status(await self._feed.supervisor.status())
        except (SupervisorUnreachableError, TimeoutError):
            return None
        if status.cluster_id != self._context.cluster_id:
            return None  # another cluster has taken the name
        return {key: value for key, value in as_json(status).items() if is_root or key not in FOR_OPERATORS}

    async def _history(self) -> HistoryView | None:
        if not self._sql.is_kept:
            return None
        if self._sql.channel is None:
            return HistoryView(answers=False, problem="no copy is active")
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                status = history.decode_status(await self._sql.channel.status())
        except (HistoryUnreachableError, TimeoutError):
            return HistoryView(answers=False, problem="it does not answer this gateway")
        return HistoryView(
            answers=True,
            problem=status.problem,
            revision=status.revision,
            lag_revisions=status.lag_revisions,
            backup=status.backup,
            follow=status.follow,
        )


def view_of(name: str, cluster_id: int, answered: Sequence[MemberStatus]) -> GatewayView:
    """The part of the view that follows from the members' answers."""
    newest = max((one for one in answered if one.members), key=lambda one: one.applied_index, default=None)
    if newest is None:
        return GatewayView(name=name, cluster_id=f"{cluster_id:x}", quorum_warning="no member answers")
    names = {member.id: member.name or f"{member.id:x}" for member in newest.members}
    statuses = {one.member: one for one in answered if one.member in names and one.counts is not None}
    voters = newest.membership.voters
    # A learner never campaigns, so it does not notice that its leader is gone.
    led = [one for one in statuses.values() if one.member in voters and one.leader in names]
    leader = max(led, key=lambda one: one.term).leader if led else NOBODY
    heard = set(statuses)
    if leader in statuses:
        heard |= {peer.member for peer in statuses[leader].peers if peer.heard_seconds_ago < SILENT_SECONDS}
    alarms = report_alarms(list(statuses.values()))
    members = [
        MemberView(
            name=names[one.member],
            id=f"{one.member:x}",
            role=one.role,
            learner=one.member not in voters,
            term=one.term,
            applied_index=one.applied_index,
            revision=one.revision,
        )
        for one in statuses.values()
    ]
    is_countable = leader == NOBODY or leader in statuses
    return GatewayView(
        name=name,
        cluster_id=f"{cluster_id:x}",
        leader=names.get(leader, ""),
        members=tuple(sorted(members, key=lambda one: one.name)),
        silent_members=tuple(sorted(names[member] for member in names.keys() - statuses.keys())),
        quorum_warning=_warn_of_quorum(len(heard.intersection(voters)), len(voters), leader != NOBODY)
        if is_countable
        else "",
        broken_links=tuple(_broken_links(statuses, heard, leader, names)),
        alarms=tuple(f"alarm {alarm.kind}: {alarm.advice}" for alarm in alarms),
        warning="" if alarms else warn_of_space(list(statuses.values())),
    )


def _warn_of_quorum(running: int, voters: int, has_leader: bool) -> str:
    needed = voters // 2 + 1
    count = f"{running} of {voters} voters answer, and the quorum is {needed}"
    if running < needed:
        return f"there is no quorum: {count}"
    if not has_leader:
        return f"there is no leader, although {count}. If this lasts, check the network between them"
    return f"one more failure would cost the quorum: {count}" if running == needed > 1 else ""


def _broken_links(
    statuses: Mapping[MemberId, MemberStatus],
    heard: set[MemberId],
    leader: MemberId,
    names: Mapping[MemberId, str],
) -> Iterator[str]:
    """`heard` are the members that answer the gateway or the leader."""
    if leader != NOBODY and leader not in statuses:
        yield f"this gateway does not reach the leader {names[leader]}, which other members follow"
    for member in sorted(heard.intersection(names) - statuses.keys()):
        yield f"this gateway does not reach {names[member]}, which the leader reaches"
    for peer in statuses[leader].peers if leader in statuses else ():
        if peer.member in statuses and peer.heard_seconds_ago >= SILENT_SECONDS:
            yield f"{names[peer.member]} runs, but does not answer the leader {names[leader]}"
    for status in statuses.values():
        for counts in status.counts.peers if status.counts is not None else ():
            if counts.problem and counts.member in statuses:
                yield f"{names[status.member]} cannot reach {names[counts.member]} at {counts.problem}"
