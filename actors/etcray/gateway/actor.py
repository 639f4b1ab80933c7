"""The gateway as a Ray actor: a thin shell around `GatewayServer`, and the only module here that imports Ray.

It is an asyncio actor, because a gateway is one event loop with many clients; Ray runs it on uvloop. The
server is imported only in the gateway's own process, since the supervisor needs only this class.
"""

from __future__ import annotations

import asyncio
import gc
import os
import random
import sys
import traceback
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

import msgspec
from ray.exceptions import RayError

from etcray.errors import OptionsError
from etcray.gateway.history_channel import HistoryLink
from etcray.gateway.history_copies import HistoryCopies
from etcray.gateway.leader_contact import keep_contact
from etcray.gateway.operations.feed import SupervisorUnreachableError
from etcray.gateway.request_limits import LIMITS
from etcray.gateway.request_notes import RequestNotes
from etcray.gateway.tls.own_certificate import ensure, hosts_of
from etcray.protocol.gateway import GatewayStatus
from etcray.protocol.logged_settings import fixed_in
from etcray.protocol.spec import (
    ClusterSpec,
    GatewaySpec,
    client_urls,
    cluster_directory,
    decode_spec,
    supervisor_actor_name,
)
from etcray.runtime import gateway_records, ray_protection, ray_runtime
from etcray.runtime.log_readers import ClusterLogs
from etcray.support.event_log import EventLog, beside, note_logged_errors, own_output
from etcray.support.processes import raise_open_files_limit
from etcray.support.release import VERSION
from etcray.support.tls_files import TlsFileError
from etcray.transport.link import Address, Links, MemberUnreachableError
from etcray.transport.selection import transport_of
from etcray_storage.errors import ListenError
from etcray_storage.protocol import versions
from etcray_storage.protocol.types import MemberId

if TYPE_CHECKING:
    from etcray.gateway.server import GatewayServer

STOP_GRACE_SECONDS: Final = 2.0
"""How long running requests may take to finish when the gateway stops."""
DEFECT_EXIT_CODE: Final = 70
COLLECTION_THRESHOLD: Final = 20_000
"""The garbage collector's threshold. It exceeds the objects of 1,024 running calls, so traffic alone starts
no collection; a call leaves no reference cycles.
"""


class RaySupervisorChannel:
    """Calls the supervisor. Ray restarts it under the same name, so its handle stays valid."""

    def __init__(self, cluster: str) -> None:
        self._name = supervisor_actor_name(cluster)
        self._handle: Any = None
        self._finding: asyncio.Future[Any] | None = None
        """Shared by all callers, because a lookup blocks its thread while Ray's head is down."""

    async def status(self) -> bytes:
        return bytes(await self._call("status"))

    async def reach(self, goal: bytes, seconds: float) -> str:
        return str(await self._call("reach", goal, seconds))

    async def foresee(self, goal: bytes) -> bytes:
        return bytes(await self._call("foresee", goal))

    async def _call(self, method: str, *arguments: bytes | float) -> Any:
        if self._handle is None:
            if self._finding is None or self._finding.done():
                self._finding = asyncio.ensure_future(asyncio.to_thread(self._find))
            self._handle = await asyncio.shield(self._finding)
        if self._handle is None:
            raise SupervisorUnreachableError("Ray has no such actor")
        try:
            return await getattr(self._handle, method).remote(*arguments)
        except RayError as error:
            if ray_runtime.failure_of(error) is ray_runtime.Failure.DEAD:
                self._handle = None  # a launcher may have replaced it
            raise SupervisorUnreachableError(ray_runtime.problem_of(error)) from error

    def _find(self) -> Any:
        # Ray would import the actor's class under a lock that every reply from a member needs. The import can
        # fail once another version is installed, which Ray copes with.
        with suppress(Exception):
            import_module("etcray.supervisor.actor")
        try:
            return ray_runtime.find_actor(self._name)
        except RayError:  # the head did not answer
            return None


class GatewayActor:
    """One gateway's process. Created by the supervisor, which alone decides where and when."""

    version: Final = VERSION

    def __init__(self, spec: bytes, index: int) -> None:
        os.umask(0o077)  # files are private to their owner
        raise_open_files_limit()
        self._cluster: ClusterSpec = decode_spec(spec)
        self.fixed_settings = msgspec.msgpack.encode(fixed_in(self._cluster))
        for module in ("gateway.server", "addons.console.pages", "addons.postgres.server"):
            import_module(f"etcray.{module}")  # now, because `open` comes only when the settings are known
        self._spec: GatewaySpec = next(g for g in self._cluster.gateways if g.index == index)
        self._is_guarded = ray_protection.is_guarded(self._cluster)
        self._server: GatewayServer | None = None
        self._links = Links(transport_of(self._cluster).async_link)
        self._history = HistoryCopies(self._link_to_history)
        self._log = EventLog(beside(cluster_directory(self._cluster), self._spec.name), self._spec.name)
        note_logged_errors(self._log.note)
        self._endpoint = ""
        self._opened_at = 0.0
        self._watch: asyncio.Task[None] | None = None
        has_audit = self._cluster.history is not None and self._cluster.history.audit_bytes is not None
        self._requests = RequestNotes(self._spec.name, self._log.note) if has_audit else None

    def __repr__(self) -> str:
        """Shown in Ray's dashboard."""
        return f"etcray {self._cluster.name}: gateway at {self._spec.endpoint}"

    async def open(self) -> str:
        """Start serving, and return the advertised endpoint. Idempotent.

        Raises `ListenError` if the address or a TLS file is unavailable; a later call may succeed.
        """
        if self._endpoint:
            return self._endpoint
        from etcray.addons.console.pages import find_page
        from etcray.addons.postgres.server import PostgresServer
        from etcray.gateway.server import GatewayServer

        LIMITS.configure(self._cluster.client_api)
        try:
            if self._cluster.client_tls is not None and self._cluster.client_tls.is_made:
                hosts = hosts_of(self._cluster, self._spec)
                await asyncio.to_thread(ensure, self._cluster.client_tls, self._cluster.authority, hosts)
            server = GatewayServer(
                self._cluster.cluster_id,
                self._links.by_member,
                [],
                random.Random(os.urandom(16)),
                progress_seconds=self._cluster.client_api.watch_progress_seconds,
                tuning=self._cluster.tuning,
                timing=self._cluster.timing,
                client_tls=self._cluster.client_tls,
                client_auth=self._cluster.client_auth,
                listener=None if self._requests is None else self._requests.add,
                find_page=find_page,
                create_sql_server=PostgresServer,
                find_nodes=ray_protection.node_addresses if self._is_guarded else None,
            )
            server.dispatcher.is_read_only = bool(self._cluster.source.endpoints)
        except (TlsFileError, OptionsError) as error:
            raise ListenError(
                f"{error} (on {os.uname().nodename}: each machine with a gateway needs the file at this path)"
            ) from error
        server.dispatcher.set_gateways(len(self._cluster.gateways), self._spec.index)
        server.metrics.cluster_name = self._cluster.name
        server.feed.supervisor = RaySupervisorChannel(self._cluster.name)
        server.feed.logs = ClusterLogs
        own = self._spec
        try:
            await server.open(own.host, own.port)
            for address in self._cluster.extra_addresses_of(own):
                await server.open_extra(address)
            await server.open_also(own.also, own.port)
        except BaseException:
            await server.stop(0.0)
            raise
        self._server = server
        if self._requests is not None:
            self._requests.start(lambda: server.sql.channel)
        if self._cluster.history is not None:
            server.sql.is_kept, server.sql.channel = True, self._history.channel
        self._watch = asyncio.get_running_loop().create_task(self._end_with(server))
        self._opened_at = server.dispatcher.clock()
        server.dispatcher.start(keep_contact(server.dispatcher))
        self._endpoint = own.endpoint
        # With --advertise-client-urls, clients may be unable to reach other ports.
        server.member_ports.host = "" if own.advertised else own.reached or own.host
        self._log.start(server.log_to(self._log.note).poll)
        self._log.note("opened", process=os.getpid(), endpoint=own.endpoint, output=own_output())
        if own.pin is not None and (problem := gateway_records.write(self._cluster, own)):
            self._log.note("trouble", reason=f"commands cannot find this gateway without Ray: {problem}")
        self._tune_garbage_collector()
        await self.set_client_urls(client_urls(self._cluster.gateways))
        return self._endpoint

    async def set_client_urls(self, urls: Sequence[str]) -> None:
        """Set the client URLs of all gateways. Called again whenever one is added or removed."""
        if self._server is not None:
            self._server.context.endpoints = list(urls)
            self._server.context.place = urls.index(self._spec.url)
            # Gateways may share an advertised URL, so the URLs can undercount them. The number of gateways
            # when this one started is then the best estimate.
            count = max(len(urls), len(self._cluster.gateways) if self._spec.advertised else 0)
            self._server.dispatcher.set_gateways(count, self._spec.index)

    async def member_urls(self, members: Sequence[tuple[str, MemberId]]) -> dict[MemberId, list[str]]:
        """Return the client URLs of each member. This needs no authentication, because the caller runs in the
        same Ray.
        """
        return {} if self._server is None else await self._server.members.client_urls(members)

    async def admit(self, addresses: Sequence[str]) -> None:
        """Admit a program that has Ray's credentials, but does not connect from a node's address."""
        if self._server is not None and self._server.admission is not None:
            self._server.admission.add_guests(addresses)

    async def set_streams(self, addresses: dict[int, Address], is_partial: bool = False) -> None:
        """See `Links.set_addresses`. Called again whenever a member was restarted."""
        self._links.set_addresses(addresses, is_partial=is_partial)
        if self._server is not None:
            self._server.dispatcher.set_links(self._links.by_member)
            self._server.dispatcher.router.local_members = self._links.local_members()

    async def set_history(self, handle: Any) -> None:
        """Set the handle of the history's active copy, or None while there is none. Idempotent."""
        self._history.set_active(handle)
        if self._server is not None:
            self._server.sql.is_kept = True
            self._server.sql.channel = self._history.channel

    def set_history_copies(self, handles: dict[str, Any]) -> None:
        """Set the handles of the usable copies, by name and best first. Idempotent."""
        self._history.set_usable(handles)

    async def _link_to_history(self, handle: Any) -> HistoryLink:
        try:
            found = await handle.address.remote(ray_runtime.own_node())
        except RayError as error:
            raise MemberUnreachableError(ray_runtime.problem_of(error)) from error
        link: HistoryLink = found.transport(self._cluster).async_link(found.id, found.address)
        return link

    async def member_died(self, member: int) -> None:
        """The supervisor saw a member's process end."""
        if self._server is not None:
            self._server.dispatcher.member_died(MemberId(member))

    def _tune_garbage_collector(self) -> None:
        """Exclude all existing objects from garbage collection. Together with the higher threshold, this
        saves a third of the gateway's CPU for puts of 256 clients.
        """
        gc.freeze()
        gc.set_threshold(COLLECTION_THRESHOLD, *gc.get_threshold()[1:])

    async def status(self) -> bytes:
        """An encoded `GatewayStatus`."""
        return msgspec.msgpack.encode(
            GatewayStatus(
                supported_version=versions.NEWEST,
                index=self._spec.index,
                endpoint=self._endpoint,
                process_id=os.getpid(),
                counters=self._server.counters() if self._server is not None else None,
                unreachable={int(member): problem for member, problem in self._links.problems().items()},
                leader_silence_seconds=self._leader_silence(),
                tls_warnings=() if self._server is None else self._server.tls_warnings,
                certificate_problem="" if self._server is None else self._server.certificate_problem,
                audit_problem="" if self._requests is None else self._requests.problem,
                is_guarded=self._is_guarded,
            )
        )

    def _leader_silence(self) -> float:
        if self._server is None:
            return 0.0
        return min(self._server.dispatcher.leader_silence, self._server.dispatcher.clock() - self._opened_at)

    async def stop(self) -> None:
        """Close the clients' connections gracefully, and stop for good. Idempotent."""
        if self._watch is not None:
            self._watch.cancel()
        if self._server is not None:
            await self._server.stop(STOP_GRACE_SECONDS)
        if self._requests is not None:
            await self._requests.stop()
        self._history.close()
        self._links.close()
        self._log.note("closed")
        await asyncio.to_thread(self._log.close)

    async def _end_with(self, server: GatewayServer) -> None:
        """Exit the process if a background task fails with a bug, instead of serving with inconsistent
        state.
        """
        try:
            await asyncio.shield(server.dispatcher.failed)
        except asyncio.CancelledError:
            raise
        except BaseException as error:
            traceback.print_exc(file=sys.stderr)
            self._log.note("failed", reason=f"{type(error).__name__}: {error}", output=own_output())
            self._log.write()
            os._exit(DEFECT_EXIT_CODE)  # the supervisor restarts it
