"""Per-member ports, for members that share a gateway: see `services.client_urls`.

Such a port serves the same as the gateway's own, but its Maintenance service and /metrics are about that
member. It is opened when a client first asks for the member's URL.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from functools import partial
from typing import Final

from etcray.gateway.grpc.router import Router
from etcray.gateway.http.http2 import Application, Http2
from etcray.gateway.http.http2_streams import Stream
from etcray.gateway.http.listener import Guard, HttpServer, Traffic
from etcray.gateway.http.messages import Exchange, HttpRequest, HttpResponse
from etcray.gateway.http.request_head import RequestHead
from etcray.gateway.json.gateway import JsonGateway
from etcray.gateway.metrics.pages import PATH as METRICS
from etcray.gateway.metrics.pages import MetricsPages
from etcray.gateway.routes import HttpRoutes
from etcray.gateway.services.context import ServiceContext
from etcray.gateway.services.maintenance import MaintenanceService
from etcray.gateway.tls.reload import ServerTls
from etcray_storage.errors import ListenError
from etcray_storage.protocol.types import MemberId

_OWN: Final = ("/etcdserverpb.Maintenance/", "/v3/maintenance/", "/v3beta/maintenance/", METRICS)
"""The paths whose responses depend on the member."""
GRACE_SECONDS: Final = 2.0
"""How long running requests may take to finish when a removed member's port closes."""


class MemberPort(Application):
    """The application at one member's port."""

    def __init__(
        self, router: Router, context: ServiceContext, metrics: MetricsPages, member: MemberId
    ) -> None:
        self._router = router
        """The router of the gateway's own port."""
        routes = HttpRoutes()
        self._own = Router(routes.handle, context.admit, router.tallies, router.audit)
        self._own.origins = router.origins
        MaintenanceService(context, member).register(self._own)
        routes.json_api = JsonGateway(self._own).handle
        for path in (METRICS, f"{METRICS}/"):
            routes.add("GET", path, partial(metrics.handle, member=member))

    def _router_of(self, path: str) -> Router:
        return self._own if path.startswith(_OWN) else self._router

    def stream_opened(self, head: RequestHead, connection: Http2, number: int) -> Stream:
        return self._router_of(head.path).stream_opened(head, connection, number)

    async def plain_request(self, request: HttpRequest) -> HttpResponse:
        return await self._router_of(request.target).plain_request(request)

    def find_exchange(self, request: HttpRequest) -> Exchange | HttpResponse:
        return self._router.find_exchange(request)

    def hold(self, count: int) -> bool:
        return self._router.hold(count)

    def let_go(self, count: int) -> None:
        self._router.let_go(count)


class MemberPorts:
    """The per-member ports of one gateway."""

    def __init__(
        self,
        router: Router,
        context: ServiceContext,
        metrics: MetricsPages,
        traffic: Traffic,
        tls: ServerTls | None = None,
        guard: Guard | None = None,
    ) -> None:
        self._router = router
        self._context = context
        self._metrics = metrics
        self._traffic = traffic
        self._tls = tls
        self._guard = guard
        self.host = ""
        """The host at which clients reach the gateway. Empty if they use an advertised URL, through which no
        other port is reachable.
        """
        self._open: dict[MemberId, tuple[HttpServer, int]] = {}
        """The server and port of each member."""
        self._opening = asyncio.Lock()

    async def port_of(self, member: MemberId) -> int | None:
        """Return the member's port, opening it if needed. None if that fails, or if clients could not reach
        it.
        """
        if not self.host:
            return None
        async with self._opening:
            if member not in self._open:
                member_port = MemberPort(self._router, self._context, self._metrics, member)
                try:
                    server = HttpServer(member_port, self._traffic, self._tls, self._guard)
                    self._open[member] = server, await server.listen(self.host, 0)
                except ListenError:
                    return None
            return self._open[member][1]

    async def close_others(self, members: Collection[MemberId], grace_seconds: float = GRACE_SECONDS) -> None:
        """Close the ports of all members but these."""
        gone = [self._open.pop(member)[0] for member in self._open.keys() - set(members)]
        await asyncio.gather(*(server.stop(grace_seconds) for server in gone))

    @property
    def servers(self) -> list[HttpServer]:
        return [server for server, _ in self._open.values()]
