"""One gateway, without Ray: the services, the router and the listening port put together."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping
from contextlib import suppress

from etcray.gateway.addon_interfaces import CreateSqlServer, FindPage, SqlServer
from etcray.gateway.admission import FindNodes, PeerAdmission
from etcray.gateway.api.health_checks import HealthChecks, add_health, serve_version
from etcray.gateway.api.sql import SqlApi
from etcray.gateway.api.tree import TreeApi
from etcray.gateway.api.values import ValuesApi
from etcray.gateway.api.watchers import WatchersApi
from etcray.gateway.audit import Listener, grpc_audit, with_audit
from etcray.gateway.auth.callers import Callers
from etcray.gateway.auth.json_web_tokens import web_tokens
from etcray.gateway.auth.passwords import Passwords
from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray.gateway.grpc.router import PlainHandler, Router
from etcray.gateway.http.listener import HttpServer, Traffic
from etcray.gateway.http.origins import Origins
from etcray.gateway.json.gateway import JsonGateway
from etcray.gateway.member_ports import MemberPorts
from etcray.gateway.metrics.pages import MetricsPages
from etcray.gateway.operations.feed import Feed
from etcray.gateway.operations.pages import ClusterPages
from etcray.gateway.operations.status import StatusApi
from etcray.gateway.refusals import Refusals
from etcray.gateway.routes import HttpRoutes
from etcray.gateway.services.auth import AuthService
from etcray.gateway.services.cluster import ClusterService
from etcray.gateway.services.context import ServiceContext
from etcray.gateway.services.election import ElectionService
from etcray.gateway.services.health import HealthService
from etcray.gateway.services.kv import KvService
from etcray.gateway.services.lease import LeaseService
from etcray.gateway.services.lock import LockService
from etcray.gateway.services.lock_queue import LockQueue
from etcray.gateway.services.maintenance import MaintenanceService
from etcray.gateway.services.range_stream import RangeStreamService
from etcray.gateway.services.watch import WatchService
from etcray.gateway.tls.reload import ServerTls
from etcray.gateway.watch.feed import WatchFeed
from etcray.gateway.watch.hub import PROGRESS_SECONDS
from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.spec import DEFAULT_AUTH, DEFAULT_TIMING, ClientAuth, ClientTls, ListenAddress, Timing
from etcray.protocol.tuning import DEFAULT_TUNING, Tuning
from etcray.support.event_log import Note
from etcray.transport.link import AsyncLink
from etcray_storage.errors import ListenError
from etcray_storage.protocol.types import ClusterId, MemberId


class GatewayServer:
    """Create it on its event loop, and call `open` before use. `stop` is final."""

    def __init__(
        self,
        cluster_id: ClusterId,
        links: Mapping[MemberId, AsyncLink],
        endpoints: list[str],
        rng: random.Random,
        progress_seconds: float = PROGRESS_SECONDS,
        tuning: Tuning = DEFAULT_TUNING,
        timing: Timing = DEFAULT_TIMING,
        client_tls: ClientTls | None = None,
        client_auth: ClientAuth = DEFAULT_AUTH,
        listener: Listener | None = None,
        find_page: FindPage | None = None,
        create_sql_server: CreateSqlServer | None = None,
        find_nodes: FindNodes | None = None,
    ) -> None:
        """`listener` audits all requests. With `find_nodes`, the main port and the members' ports are
        guarded. Raises TlsFileError, or OptionsError for an unusable JWT key."""
        self._tls = None if client_tls is None else ServerTls(client_tls)
        self.dispatcher = Dispatcher(links, rng, tuning, timing)
        tokens = web_tokens(client_auth.token)
        callers = Callers(self.dispatcher, client_auth.token_ttl_seconds, tokens)
        self.context = ServiceContext(cluster_id, self.dispatcher, endpoints, callers)
        self._routes = routes = HttpRoutes(find_page)
        plain: PlainHandler = routes.handle
        if listener is not None:
            plain = with_audit(plain, listener, self.context.caller_of)
        audit = None if listener is None else grpc_audit(listener)
        self._router = Router(plain, self.context.admit, audit=audit)
        self._router.origins = Origins(client_auth.cors)
        json_gateway = JsonGateway(self._router)
        routes.json_api = json_gateway.handle
        self._router.exchange = json_gateway.exchange
        self.watches = WatchFeed(cluster_id, self.dispatcher, rng, progress_seconds)
        kv = KvService(self.context, self.watches.hub.compacted)
        kv.register(self._router)
        RangeStreamService(self.context).register(self._router)
        leases = LeaseService(self.context, rng)
        leases.register(self._router)
        watches = WatchService(self.context, self.watches)
        watches.register(self._router)
        line = LockQueue(
            self.dispatcher,
            read=kv.range,
            txn=kv.txn,
            delete=kv.delete_range,
            grant=leases.grant,
            watch=watches.watch,
        )
        LockService(line).register(self._router)
        ElectionService(line).register(self._router)
        self._traffic = traffic = Traffic()
        traffic.when_crowded = callers.are_needed
        self.sql = SqlApi(self.context)
        self.metrics = MetricsPages(self.context, self.sql, self._router.tallies, traffic, self.counters)
        self.feed = Feed(self.context, self._router.tallies, self.counters)
        self._status = StatusApi(self.context, self.sql, self.feed, self.metrics)
        self.feed.conditions = self.metrics.conditions = self._status.conditions
        self._add_routes(routes, listener)
        self.admission = None if find_nodes is None else PeerAdmission(self.dispatcher, traffic, find_nodes)
        guard = None if self.admission is None else self.admission.guard
        self.member_ports = MemberPorts(self._router, self.context, self.metrics, traffic, self._tls, guard)
        self.members = ClusterService(self.context, self.member_ports)
        self.members.register(self._router)
        MaintenanceService(self.context).register(self._router)
        HealthService().register(self._router)
        self._passwords = Passwords(client_auth.bcrypt_cost)
        AuthService(self.context, self._passwords).register(self._router)
        self.sql_server: SqlServer | None = None
        if create_sql_server is not None:
            self.sql_server = create_sql_server(
                self.context, self.sql, self._passwords, traffic, self._tls, listener
            )
        self._http = HttpServer(self._router, traffic, self._tls, guard)
        self._others: list[HttpServer] = []
        """The servers at further addresses."""

    def _add_routes(self, routes: HttpRoutes, listener: Listener | None) -> None:
        cluster = ClusterPages(self.feed, self.context)
        self._add_monitoring(routes)
        routes.add("GET, HEAD", "/version", serve_version)
        routes.add("POST", "/sql", self.sql.handle)
        routes.add("POST", "/tree", TreeApi(self.context, listener).handle)
        ValuesApi(self.context).add_to(routes)
        routes.add("GET", "/watchers", WatchersApi(self.context, self.watches.hub).handle)
        routes.add("GET", "/cluster", cluster.show)
        routes.add("GET", "/cluster/status", self._status.handle)
        routes.add("GET", "/cluster/source", self._status.handle_source)
        routes.add("GET", "/cluster/history-space", self._status.handle_space)
        routes.add("POST", "/cluster/changes", cluster.change)

    def _add_monitoring(self, routes: HttpRoutes) -> None:
        add_health(routes, HealthChecks(self.context), self._status.conditions)
        routes.add("GET", "/metrics", self.metrics.handle)
        routes.add("GET", "/metrics/", self.metrics.handle)

    async def open(self, host: str, port: int) -> int:
        """Bind and serve. Returns the port; raises `ListenError`."""
        self.member_ports.host = host
        return await self._http.listen(host, port)

    async def open_also(self, host: str, port: int) -> None:
        """Also serve at a second host, if one is given and the port is free there."""
        if host:
            with suppress(ListenError):
                await self.open_extra(ListenAddress(host=host, port=port))

    async def open_extra(self, address: ListenAddress) -> int:
        """Serve at a further address. Returns the port; raises `ListenError`."""
        if address.is_sql:
            if self.sql_server is None:
                raise ListenError("this gateway was created without a server for SQL ports")
            return await self.sql_server.listen(address)
        router = self._router
        if address.is_metrics:
            routes = HttpRoutes(only_added=True)
            self._add_monitoring(routes)
            router = Router(routes.handle, self.context.admit)
            router.origins = self._router.origins
        server = HttpServer(router, self._traffic, self._tls if address.is_secure else None)
        port = await server.listen(address.host, address.port)
        self._others.append(server)
        return port

    @property
    def tls_warnings(self) -> tuple[str, ...]:
        return () if self._tls is None else self._tls.warnings

    @property
    def certificate_problem(self) -> str:
        return "" if self._tls is None else self._tls.certificate_problem

    def log_to(self, note: Note) -> Refusals:
        """Send events to this log. The caller has to poll the result regularly."""
        self.dispatcher.note = self._passwords.note = note
        return Refusals(self._router.tallies, self._traffic, note, tls=self._tls)

    async def stop(self, grace_seconds: float) -> None:
        """Let running requests finish within the grace time, then end the rest."""
        self.watches.stop()
        others = asyncio.gather(
            self.member_ports.close_others((), grace_seconds),
            *(() if self.sql_server is None else (self.sql_server.stop(grace_seconds),)),
            *(one.stop(grace_seconds) for one in self._others),
        )
        await self._http.stop(grace_seconds)  # now, so that clients get GOAWAY before their watches end
        await others
        await self.dispatcher.stop()
        await self._passwords.stop()

    @property
    def http_servers(self) -> tuple[HttpServer, ...]:
        return (self._http, *self._others, *self.member_ports.servers)

    def counters(self) -> GatewayCounters:
        proposals, reads = self.dispatcher.proposals, self.dispatcher.reads.values()
        servers = self.http_servers
        peers = (connection.peer for server in servers for connection in server.connections)
        has_clients = any(peer.address and not peer.is_monitor for peer in peers)  # a TCP probe has none
        sql_connections = 0 if self.sql_server is None else len(self.sql_server.connections)
        return GatewayCounters(
            connections=sum(len(server.connections) for server in servers) + sql_connections,
            calls=self._router.call_count,
            commands=proposals.command_count,
            command_batches=proposals.batch_count,
            reads=sum(one.count for one in reads),
            read_batches=sum(one.batch_count for one in reads),
            resends=self.dispatcher.router.resend_count,
            pending=self.dispatcher.pending_count,
            watchers=self.watches.hub.watcher_count,
            watch_streams=len(self.watches.hub.streams),
            requests=self._router.call_count + self._routes.request_count,
            has_clients=has_clients or bool(sql_connections or self.watches.hub.streams),
        )
