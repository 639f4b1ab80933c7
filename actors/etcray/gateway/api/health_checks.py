"""The routes /health, /livez, /readyz and /version.

Each check makes a real read; no result is cached. As in etcd, they say whether to send clients to this
gateway, so they never wait for the supervisor. Only `/readyz?verbose` does, to list the cluster's conditions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final
from urllib.parse import parse_qs, urlsplit

from etcray.gateway.dispatch.dispatcher import OWN_PARTS
from etcray.gateway.http.messages import HttpRequest, HttpResponse, json_response, text_response
from etcray.gateway.leader_contact import describe_lost_contact
from etcray.gateway.routes import HttpRoutes
from etcray.gateway.services.context import CLUSTER_VERSION, SERVER_VERSION, STORAGE_VERSION, ServiceContext
from etcray.health.alarms import alarm_name, report_alarms
from etcray.protocol.conditions import Condition
from etcray_storage.errors import EtcdError
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import ReadKind

_HEALTH_KEY: Final = b"health"
_ALARM_NAMES: Final = ("NOSPACE", "CORRUPT", "SUPERSEDED")

Checks = Mapping[str, Callable[[], Awaitable[None]]]
Conditions = Callable[[], Awaitable[Sequence[Condition]]]


class IllError(Exception):
    """A check failed; the message says why, in etcd's words."""

    def __init__(self, reason: str, advice: str = "") -> None:
        """`advice` says which member has which problem, and what an operator should do."""
        super().__init__(reason)
        self.advice = advice


class HealthChecks:
    """The health checks. Each returns if it passes, and raises `IllError` otherwise."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._dispatcher = context.dispatcher
        self.live: Checks = {"serializable_read": self.serializable_read}
        """The checks of /livez: whether a member still answers."""
        self.ready: Checks = {
            "data_corruption": partial(self.lacks_alarm, "CORRUPT"),
            **self.live,
            "linearizable_read": self.linearizable_read,
            "non_learner": self.voter_answers,
            "not_superseded": partial(self.lacks_alarm, "SUPERSEDED"),
        }
        """The checks of /readyz: whether clients should be sent here."""

    async def overall(self, *, serializable: bool, excluded: Collection[str]) -> None:
        """The check of /health. It ignores the `excluded` alarms, and needs no leader if `serializable`."""
        for name in await self._alarms():
            if name not in excluded:
                reason = f"ALARM {name if name in _ALARM_NAMES else 'UNKNOWN'}"
                raise IllError(reason, await self._advice(excluded))
        if not serializable and not await self._dispatcher.has_leader():
            raise IllError("RAFT NO LEADER", await describe_lost_contact(self._dispatcher))
        try:
            await self._read(serializable=serializable)
        except EtcdError as error:
            raise await self._read_error(error) from error

    async def serializable_read(self) -> None:
        await self._checked_read(serializable=True)

    async def linearizable_read(self) -> None:
        await self._checked_read(serializable=False)

    async def lacks_alarm(self, name: str) -> None:
        if name in await self._alarms():
            raise IllError(f"alarm activated: {name}")

    async def voter_answers(self) -> None:
        statuses = await self._dispatcher.statuses()
        if all(status.member in status.membership.learners for status in statuses):
            raise IllError("not supported for learner")

    async def _checked_read(self, *, serializable: bool) -> None:
        try:
            await self._read(serializable=serializable)
        except EtcdError as error:
            raise IllError(error.message) from error

    async def _read(self, *, serializable: bool) -> None:
        request = rpc.RangeRequest(key=_HEALTH_KEY, limit=1, serializable=serializable)
        encoded = request.SerializeToString()
        await self._dispatcher.read(ReadKind.RANGE, encoded, OWN_PARTS, serializable=serializable)

    async def _read_error(self, error: EtcdError) -> IllError:
        return IllError(f"RANGE ERROR:{error.message}", await describe_lost_contact(self._dispatcher))

    async def _advice(self, excluded: Collection[str]) -> str:
        alarms = report_alarms(await self._dispatcher.statuses())
        return "; ".join(alarm.advice for alarm in alarms if alarm.kind not in excluded)

    async def _alarms(self) -> list[str]:
        request = rpc.AlarmRequest().SerializeToString()
        try:
            reply = await self._dispatcher.read(ReadKind.ALARMS, request, OWN_PARTS, serializable=True)
        except EtcdError as error:
            raise await self._read_error(error) from error
        return [alarm_name(alarm.alarm) for alarm in rpc.AlarmResponse.FromString(reply.body).alarms]


def add_health(routes: HttpRoutes, checks: HealthChecks, conditions: Conditions) -> None:
    routes.add("GET", "/health", partial(_health, checks))
    for path, of_path in {"/livez": checks.live, "/readyz": checks.ready}.items():
        routes.add("GET", path, partial(_probe, of_path, conditions if path == "/readyz" else None))
        for name, check in of_path.items():
            routes.add("GET", f"{path}/{name}", partial(_probe, {name: check}, None))


async def _health(checks: HealthChecks, request: HttpRequest) -> HttpResponse:
    query = _query_of(request)
    try:
        await checks.overall(
            serializable=query.get("serializable", [""])[0] == "true", excluded=query.get("exclude", [])
        )
    except IllError as ill:
        advice = {"advice": ill.advice} if ill.advice else {}
        return json_response(503, {"health": "false", "reason": str(ill), **advice})
    return json_response(200, {"health": "true", "reason": ""})


async def _probe(checks: Checks, conditions: Conditions | None, request: HttpRequest) -> HttpResponse:
    """Run the checks. The response has a line for each if one failed, or with `verbose`."""
    query = _query_of(request)
    lines = []
    ill = False
    for name, check in checks.items():
        if name in query.get("exclude", []):
            continue
        try:
            await check()
            lines.append(f"[+]{name} ok\n")
        except IllError as reason:
            ill = True
            lines.append(f"[-]{name} failed: {reason}\n")
    if conditions is not None and "verbose" in query:
        lines += [f"[!]{one.name} {one.severity} {one.subject}".rstrip() + "\n" for one in await conditions()]
    text = "".join(lines)
    if ill:
        return text_response(503, text)
    return text_response(200, (text if "verbose" in query else "") + "ok")


async def serve_version(_: HttpRequest) -> HttpResponse:
    fields = {"etcdserver": SERVER_VERSION, "etcdcluster": CLUSTER_VERSION, "storage": STORAGE_VERSION}
    return json_response(200, fields)


def _query_of(request: HttpRequest) -> dict[str, list[str]]:
    return parse_qs(urlsplit(request.target).query, keep_blank_values=True)
