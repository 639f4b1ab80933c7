"""The routes under /cluster, and who may use them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final
from urllib.parse import parse_qs, urlsplit

import msgspec

from etcray.errors import ClusterError
from etcray.gateway.http.messages import JSON, HttpRequest, HttpResponse, error_response, json_response
from etcray.gateway.operations.changes import (
    CHANGE_SECONDS,
    decode_change,
    fetch_forecast,
    goal_of,
    progress_lines,
)
from etcray.gateway.operations.feed import FOLLOWERS_MAX, Feed, SupervisorUnreachableError
from etcray.gateway.services.context import ServiceContext
from etcray.protocol.goals import encode_goal
from etcray.protocol.status import decode_status
from etcray_storage.errors import Code, EtcdError
from etcray_storage.protocol.commands import By, Right

BODY_BYTES_MAX: Final = 4096
CHANGES_MAX: Final = 4
"""The most concurrent changes through one gateway. Each holds a thread of the supervisor."""

OVERVIEWS_PER_CHECK: Final = 30
"""A subscriber's permission is checked again after this many updates."""

_LINES: Final = "application/x-ndjson"
_NO_SUPERVISOR: Final = error_response(501, "unavailable", "this gateway has no supervisor")


class ClusterPages:
    """Serves /cluster. With authentication enabled, any user may read the status, as in etcd. Changes, and
    the logs, which name keys, need the role root.
    """

    def __init__(self, feed: Feed, context: ServiceContext) -> None:
        self.feed = feed
        self._context = context
        self._under_way: set[asyncio.Future[str]] = set()
        """The running changes, including those whose clients have left."""

    async def show(self, request: HttpRequest) -> HttpResponse:
        by = await self._context.caller_of(request)
        await self._context.may(by, Right.SIGNED_IN)
        if self.feed.supervisor is None:
            return _NO_SUPERVISOR
        if self.feed.followers >= FOLLOWERS_MAX:
            return error_response(
                429, "busy", f"{FOLLOWERS_MAX} clients already follow the cluster status at this gateway"
            )
        overviews = self.feed.follow(with_events=await self._is_root(by))
        if parse_qs(urlsplit(request.target).query).get("follow") == ["true"]:
            return HttpResponse(200, _LINES, b"", chunks=self._while_allowed(by, overviews))
        async with aclosing(overviews):
            return HttpResponse(200, JSON, await anext(overviews))

    async def _is_root(self, by: By | None) -> bool:
        try:
            await self._context.may(by, Right.ADMIN)
        except EtcdError as error:
            if error.code is Code.PERMISSION_DENIED:
                return False
            raise
        return True

    async def _while_allowed(
        self, by: By | None, overviews: AsyncGenerator[bytes, None]
    ) -> AsyncGenerator[bytes, None]:
        """Yield updates until the user's permissions change. A new request then gets the reason."""
        was_root, sent = await self._is_root(by), 0
        async with aclosing(overviews):
            async for overview in overviews:
                yield overview
                sent += 1
                if sent % OVERVIEWS_PER_CHECK == 0:
                    try:
                        await self._context.may(by, Right.SIGNED_IN)
                        if was_root != await self._is_root(by):
                            return
                    except EtcdError:
                        return

    async def change(self, request: HttpRequest) -> HttpResponse:
        await self._context.may(await self._context.caller_of(request), Right.ADMIN)
        supervisor = self.feed.supervisor
        if supervisor is None:
            return _NO_SUPERVISOR
        if request.too_large or len(request.body) > BODY_BYTES_MAX:
            return error_response(413, "invalid", f"a request may have at most {BODY_BYTES_MAX} bytes")
        try:
            change_request = decode_change(request.body)
            goal = goal_of(change_request, decode_status(await supervisor.status()))
            if change_request.dry_run:
                return json_response(200, await fetch_forecast(supervisor, goal))
        except (msgspec.DecodeError, ClusterError) as error:
            return error_response(400, "invalid", str(error))
        except SupervisorUnreachableError:
            return error_response(503, "unavailable", "the supervisor does not answer: retry in a moment")
        if len(self._under_way) >= CHANGES_MAX:
            return error_response(
                429, "busy", f"{CHANGES_MAX} membership changes are in progress: retry later"
            )
        reaching = asyncio.ensure_future(supervisor.reach(encode_goal(goal), CHANGE_SECONDS))
        self._under_way.add(reaching)
        reaching.add_done_callback(self._over)
        return HttpResponse(200, _LINES, b"", chunks=progress_lines(supervisor, reaching))

    def _over(self, reaching: asyncio.Future[str]) -> None:
        self._under_way.discard(reaching)
        if not reaching.cancelled():
            reaching.exception()  # the client may have left: nobody else looks at it then
