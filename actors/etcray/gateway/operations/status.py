"""GET /cluster/status: the cluster's status, also without the supervisor, Ray's head or a quorum."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from etcray.gateway.api.sql import HistoryUnreachableError, SqlApi
from etcray.gateway.http.messages import HttpRequest, HttpResponse, error_response, json_response
from etcray.gateway.metrics.pages import MetricsPages
from etcray.gateway.operations.feed import Feed
from etcray.gateway.operations.overview import FOR_OPERATORS
from etcray.gateway.services.context import ANYBODY, ServiceContext
from etcray.health.timeline import Timeline
from etcray.health.unsupervised import view_of
from etcray.protocol import history
from etcray.protocol.conditions import Condition
from etcray.protocol.gateway_view import GatewayView
from etcray.protocol.status import as_json
from etcray.support.release import VERSION
from etcray.support.tick_clock import wall_ms
from etcray_storage.errors import Code, EtcdError
from etcray_storage.protocol.commands import By, PermissionCheck, ReadKind, Right, encode_auth

ANSWER_SECONDS: Final = 2.5
"""The timeout for the members and the history, which are asked at the same time."""
HEAD_START_SECONDS: Final = 0.5
"""How long only the supervisor is asked for the conditions. `etcray status` waits less than 4 s in all."""
SPACE_SECONDS: Final = 10.0
GAP_SECONDS_MAX: Final = 120.0
"""A gateway checks conditions only on request. After a longer pause, their start times are reset."""


class StatusApi:
    """Serves the cluster's status. With authentication enabled, the caller must be a user, as for etcd's
    Maintenance.Status."""

    def __init__(self, context: ServiceContext, sql: SqlApi, feed: Feed, metrics: MetricsPages) -> None:
        self._context = context
        self._sql = sql
        self._feed = feed
        self._metrics = metrics
        self._timeline = Timeline(GAP_SECONDS_MAX)
        self._finding: asyncio.Future[Sequence[Condition]] | None = None

    async def handle(self, request: HttpRequest) -> HttpResponse:
        is_root = await self._is_root(await self._context.caller_of(request))
        view, status = await asyncio.gather(self._view(), self._feed.supervised())
        if status is None:
            return json_response(200, replace(view, conditions=self._dated(view.conditions)))
        self._dated(())
        shown = {key: value for key, value in as_json(status).items() if is_root or key not in FOR_OPERATORS}
        return json_response(200, replace(view, conditions=status.conditions, supervised=shown))

    async def handle_source(self, request: HttpRequest) -> HttpResponse:
        """GET /cluster/source: whether this is a copy of another cluster, and how far behind it is."""
        await self._is_root(await self._context.caller_of(request))
        has_source = self._context.dispatcher.is_read_only
        seen = await self._history() if has_source else None
        follow = seen.follow if isinstance(seen, history.HistoryStatus) else None
        return json_response(200, {"is_copy": has_source, "follow": follow})

    async def handle_space(self, request: HttpRequest) -> HttpResponse:
        """GET /cluster/history-space: the prefixes that take the history's space. Only for root, because they
        are parts of keys."""
        await self._context.may(await self._context.caller_of(request), Right.ADMIN)
        if not self._sql.is_kept:
            return error_response(501, "unavailable", self._sql.why_absent)
        status = await self._feed.supervised()
        if status is None or status.history is None or self._sql.channel is None:
            return error_response(503, "unavailable", "the history or the supervisor does not answer")
        if status.history.version != VERSION:  # an older one would drop the connection, with its queries
            return error_response(503, "unavailable", "the history runs another version than this gateway")
        try:
            async with asyncio.timeout(SPACE_SECONDS):
                return json_response(200, history.decode_space_reply(await self._sql.channel.space()))
        except (HistoryUnreachableError, TimeoutError):
            return error_response(503, "unavailable", "the history does not answer")

    async def conditions(self) -> Sequence[Condition]:
        """The supervisor's conditions, or else this gateway's. Anybody may cause this call, so concurrent
        callers share one."""
        if self._finding is None or self._finding.done():
            self._finding = asyncio.ensure_future(self._find())
        return await asyncio.shield(self._finding)

    async def _find(self) -> Sequence[Condition]:
        asked = asyncio.ensure_future(self._feed.supervised())
        await asyncio.wait([asked], timeout=HEAD_START_SECONDS)
        if not asked.done() or (status := asked.result()) is None:
            own = asyncio.ensure_future(self._view())
            if (status := await asked) is None:
                return self._dated((await own).conditions)
            own.cancel()
        self._dated(())
        return status.conditions

    def _dated(self, found: Sequence[Condition]) -> tuple[Condition, ...]:
        return self._timeline.update(found, time.monotonic(), wall_ms())

    async def _view(self) -> GatewayView:
        statuses, seen = await asyncio.gather(
            self._context.dispatcher.statuses(ANSWER_SECONDS), self._history()
        )
        silent_hosts = self._context.dispatcher.silent_hosts(statuses)
        return view_of(self._metrics.cluster_name, self._context.cluster_id, statuses, seen, silent_hosts)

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

    async def _history(self) -> history.HistoryStatus | str | None:
        """Fetch the history's status, in the form that `view_of` takes."""
        if not self._sql.is_kept:
            return None
        if self._sql.channel is None:
            return "no copy is active"
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                return history.decode_status(await self._sql.channel.status())
        except (HistoryUnreachableError, TimeoutError):
            return "it does not answer this gateway"
