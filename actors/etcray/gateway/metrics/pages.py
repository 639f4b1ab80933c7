"""The routes under /metrics."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from etcray.gateway.api.sql import HistoryUnreachableError, SqlApi
from etcray.gateway.grpc.tally import Tally
from etcray.gateway.http.listener import Traffic
from etcray.gateway.http.messages import HttpRequest, HttpResponse, json_response, text_response
from etcray.gateway.metrics.of_gateway import add_conditions, add_gateway
from etcray.gateway.metrics.of_history import add_history
from etcray.gateway.metrics.of_member import add_member
from etcray.gateway.metrics.of_queues import QueueReader, add_queues
from etcray.gateway.metrics.targets import list_targets
from etcray.gateway.metrics.text import CONTENT_TYPE, Page
from etcray.gateway.services.context import ServiceContext
from etcray.gateway.services.maintenance import MaintenanceService
from etcray.health.kinds import for_anybody
from etcray.protocol.conditions import Condition
from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.history import decode_status
from etcray.protocol.member import MemberStatus
from etcray.support.process_usage import own_usage
from etcray_storage.errors import EtcdError
from etcray_storage.protocol.types import NOBODY, MemberId

PATH: Final = "/metrics"
ANSWER_SECONDS_MAX: Final = 5.0
"""The status timeout for a member or the history. Prometheus itself waits for 10 seconds."""

_MEMBER: Final = re.compile("[0-9a-f]{1,16}")


class AwayError(Exception):
    """The process whose metrics were requested does not answer."""


class MetricsPages:
    """Serves the metrics routes of one gateway."""

    conditions: Callable[[], Awaitable[Sequence[Condition]]]
    """The source of the cluster's conditions. It must be set before the first request."""

    def __init__(
        self,
        context: ServiceContext,
        sql: SqlApi,
        tallies: Mapping[str, Tally],
        traffic: Traffic,
        counters: Callable[[], GatewayCounters],
    ) -> None:
        self.cluster_name = ""
        """The cluster's name, which labels all targets."""
        self._context = context
        self._sql = sql
        self._tallies = tallies
        self._traffic = traffic
        self._counters = counters
        self._queues = QueueReader(context)

    async def handle(self, request: HttpRequest, member: MemberId = NOBODY) -> HttpResponse:
        """Serve a metrics page. `member` is set if the request came to that member's port."""
        kind, _, which = request.target.partition("?")[0].removeprefix(PATH).strip("/").partition("/")
        page = Page()
        try:
            match kind, which:
                case "", "":
                    asked = MaintenanceService(self._context, member).asked()
                    answer, conditions = await asyncio.gather(asked, self.conditions())
                    _add_status(page, answer[0])
                    self._add_gateway(page)
                    add_conditions(page, conditions)
                    if member == NOBODY and self._context.place == 0:
                        with suppress(AwayError):
                            await self._add_queues(page, request)
                case "queues", "":
                    await self._add_queues(page, request)
                case "conditions", "":
                    add_conditions(page, await self.conditions())
                case "conditions", "json":
                    return json_response(200, [for_anybody(one) for one in await self.conditions()])
                case "members", _ if _MEMBER.fullmatch(which):
                    await self._add_member(page, which)
                case "gateway", "":
                    self._add_gateway(page)
                    page.process(own_usage())
                case "history", "" if self._sql.is_kept:
                    await self._add_history(page)
                case "targets", "":
                    return await self._targets()
                case _:
                    return text_response(404, "404 page not found")
        except (AwayError, EtcdError) as away:
            return text_response(503, str(away))
        return HttpResponse(200, CONTENT_TYPE, page.encode())

    def _add_gateway(self, page: Page) -> None:
        add_gateway(page, self._counters(), self._traffic, self._tallies)

    async def _add_member(self, page: Page, which: str) -> None:
        status = await self._context.dispatcher.status_of(MemberId(int(which, 16)), ANSWER_SECONDS_MAX)
        if status is None:
            raise AwayError(f"member {which} does not answer")
        _add_status(page, status)

    async def _add_queues(self, page: Page, request: HttpRequest) -> None:
        try:
            add_queues(page, *await self._queues.read(request))
        except (EtcdError, TimeoutError) as error:
            raise AwayError(f"the queues cannot be read: {str(error) or 'no answer in time'}") from error

    async def _add_history(self, page: Page) -> None:
        channel = self._sql.channel
        if channel is None:
            raise AwayError("the history is unavailable")
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                status = decode_status(await channel.status())
        except (HistoryUnreachableError, TimeoutError) as error:
            raise AwayError(f"the history does not answer: {error}") from error
        add_history(page, status)

    async def _targets(self) -> HttpResponse:
        """List the scrape targets. After an error Prometheus keeps its previous list."""
        statuses = [status for status in await self._context.dispatcher.statuses() if status.members]
        if not statuses:
            raise AwayError("no member answers")
        targets = list_targets(
            self.cluster_name, statuses[0].members, self._context.endpoints, has_history=self._sql.is_kept
        )
        return json_response(200, targets)


def _add_status(page: Page, status: MemberStatus) -> None:
    if status.counts is None:
        raise AwayError(f"{status.name} is not open yet")
    add_member(page, status, status.counts)
