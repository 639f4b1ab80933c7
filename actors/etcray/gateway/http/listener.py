"""The listening socket and its connections: one port for HTTP/2 and HTTP/1.1."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections import Counter
from collections.abc import Callable
from typing import Final, cast

from etcray.gateway import unauthenticated_limits as limits
from etcray.gateway.http import vanished
from etcray.gateway.http.http1 import Http1
from etcray.gateway.http.http2 import Application, Http2, speaks_http2
from etcray.gateway.http.messages import ConnectionProtocol
from etcray.gateway.http.peer import Peer
from etcray.gateway.http.tls import HandshakeQueue, SecureConnection
from etcray.gateway.tls.reload import ServerTls
from etcray.protocol.spec import endpoint_of
from etcray.support.listening import listen, peer_address
from etcray_storage.errors import ListenError

CONNECTIONS_MAX: Final = 16_384
"""The most client connections of one gateway. Further ones are closed at once."""


HEAD_SECONDS_MAX: Final = 30.0
"""How long an HTTP/1.1 connection may take for a request head, or stay silent between requests."""
REFUSED_PEERS_MAX: Final = 10
"""Addresses in one log line about refused connections."""
POLLED_AT_ONCE: Final = 256
"""Connections that are checked for vanished clients before the task yields."""

Guard = Callable[[asyncio.Protocol], asyncio.Protocol]
"""Wraps the protocol of a new connection, to keep some machines out; see `gateway.admission`."""


class Traffic:
    """The connection counters of a gateway, over all its ports."""

    __slots__ = (
        "received_bytes",
        "refused",
        "refused_peers",
        "sent_bytes",
        "unauthenticated",
        "when_crowded",
    )

    def __init__(self) -> None:
        self.received_bytes = 0
        self.sent_bytes = 0
        self.refused: Counter[str] = Counter()
        """Refused connections, by reason."""
        self.refused_peers: dict[str, list[str]] = {}
        """The first addresses that were refused for each reason since that reason was last logged."""
        self.unauthenticated: dict[Connection, None] = {}
        """Connections that were not authenticated when last checked, oldest first."""
        self.when_crowded: Callable[[], bool] = lambda: False
        """Called when there are too many unauthenticated connections. Returns whether to close the oldest."""

    def refuse(self, reason: str, address: str = "") -> None:
        if address:
            peers = self.refused_peers.setdefault(reason, [])
            if address not in peers and len(peers) < REFUSED_PEERS_MAX:
                peers.append(address)
        self.refused[reason] += 1

    def enter(self, connection: Connection) -> None:
        self.unauthenticated[connection] = None
        if len(self.unauthenticated) <= limits.UNAUTHENTICATED_CONNECTIONS_MAX or not self.when_crowded():
            return
        while (one := next(iter(self.unauthenticated), None)) is not None:
            del self.unauthenticated[one]
            if not one.peer.is_known:
                self.refuse("too many unauthenticated connections")
                one.abort()
                return


class Connection(asyncio.Protocol):
    """One accepted socket. The first bytes tell which protocol the client speaks."""

    def __init__(self, server: HttpServer, application: Application) -> None:
        self._server = server
        self._application = application
        self._traffic = server.traffic
        self._transport: asyncio.Transport | None = None
        self._protocol: ConnectionProtocol | None = None
        self._opening = b""
        self.peer = Peer()
        """Set when the first bytes arrive."""
        self._timer: asyncio.TimerHandle | None = None
        self.write_paused = False
        self._reading_held = False
        """The protocol has paused reading."""
        self._writable: asyncio.Future[None] | None = None
        """The future that `drained` waits for."""
        self.stopping = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's has the methods, not the base class
        if not self._server.admit(self):
            self.abort()
            return
        sock = transport.get_extra_info("socket")
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        vanished.probe(sock)
        self.start_timer()

    def data_received(self, data: bytes) -> None:
        self._traffic.received_bytes += len(data)
        if self._protocol is not None:
            self._protocol.data_received(data)
            return
        self._opening += data
        http2 = speaks_http2(self._opening)
        if http2 is None:
            return
        opening, self._opening = self._opening, b""
        self.peer = self._find_peer()
        if http2:
            self.cancel_timer()
            self._protocol = Http2(self, self._application)
        else:
            self._protocol = Http1(self, self._application)
        self._protocol.data_received(opening)

    def _find_peer(self) -> Peer:
        assert self._transport is not None, "something came from a connection that is gone"
        named = self._server.knows_users_by_name
        name = self._transport.get_extra_info("common_name", "") if named else ""
        return Peer(peer_address(self._transport), name)

    def connection_lost(self, exc: Exception | None) -> None:
        self.cancel_timer()
        self._server.forget(self)
        self._transport = None
        self._wake_writer()
        if self._protocol is not None:
            self._protocol.connection_lost()

    def eof_received(self) -> bool:
        return isinstance(self._protocol, Http1) and self._protocol.eof_received()

    def pause_writing(self) -> None:
        self.write_paused = True
        self._pause_or_read()

    def resume_writing(self) -> None:
        self.write_paused = False
        self._wake_writer()
        self._pause_or_read()
        if self._protocol is not None:
            self._protocol.flush()

    def _wake_writer(self) -> None:
        if self._writable is not None:
            if not self._writable.done():
                self._writable.set_result(None)
            self._writable = None

    async def drained(self) -> None:
        if self.write_paused and self._transport is not None:
            if self._writable is None:
                self._writable = asyncio.get_running_loop().create_future()
            await asyncio.shield(self._writable)

    def switch_to(self, protocol: ConnectionProtocol) -> None:
        self._protocol = protocol

    def write(self, data: bytes) -> None:
        if self._transport is not None:
            self._traffic.sent_bytes += len(data)
            self._transport.write(data)

    def end_writing(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write_eof()

    def pause_reading(self) -> None:
        self._reading_held = True
        self._pause_or_read()

    def resume_reading(self) -> None:
        self._reading_held = False
        self._pause_or_read()

    def _pause_or_read(self) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        if self._reading_held or self.write_paused:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    # --- ends -------------------------------------------------------------------------------------

    def start_timer(self) -> None:
        self.cancel_timer()
        self._timer = asyncio.get_running_loop().call_later(HEAD_SECONDS_MAX, self.close)

    def cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def close(self) -> None:
        """Close once what was written has left."""
        if self._transport is not None:
            self._transport.close()

    @property
    def descriptor(self) -> int:
        """The socket's file descriptor, or -1 once it is closed."""
        sock = None if self._transport is None else self._transport.get_extra_info("socket")
        return -1 if sock is None else int(sock.fileno())

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def end_if_vanished(self) -> None:
        if self._transport is not None and vanished.has_vanished(self._transport.get_extra_info("socket")):
            self._transport.abort()

    def shut_down(self) -> None:
        self.stopping = True
        if self._protocol is None:
            self.close()
        else:
            self._protocol.shut_down()


class HttpServer:
    """The listening socket and its connections."""

    def __init__(
        self,
        application: Application,
        traffic: Traffic | None = None,
        tls: ServerTls | None = None,
        guard: Guard | None = None,
    ) -> None:
        """`traffic` is shared by all ports of a gateway."""
        self._guard = guard
        self._application = application
        self.traffic = traffic or Traffic()
        self._tls = tls
        self.knows_users_by_name = tls is not None and tls.settings.client_cert_auth
        """As in etcd, certificates identify users only with --client-cert-auth."""
        self._handshakes = HandshakeQueue()
        self.connections: set[Connection] = set()
        self._listener: asyncio.Server | None = None
        self._all_closed = asyncio.Event()
        self._polling: asyncio.Task[None] | None = None

    @property
    def listening_descriptors(self) -> list[int]:
        return [] if self._listener is None else [sock.fileno() for sock in self._listener.sockets]

    async def listen(self, host: str, port: int) -> int:
        """Bind this host only, and return the port; the system chooses one for port 0. Raises
        `ListenError`.
        """
        assert self._listener is None, "already listening"
        loop = asyncio.get_running_loop()
        try:
            self._listener = await listen(self._accept, host, port)
        except OSError as error:
            raise ListenError(listen_advice(host, port, error)) from error
        self._polling = loop.create_task(self._poll_for_vanished())
        bound: int = self._listener.sockets[0].getsockname()[1]
        return bound

    def _accept(self) -> asyncio.Protocol:
        connection = Connection(self, self._application)
        protocol: asyncio.Protocol = connection
        if self._tls is not None:
            protocol = SecureConnection(connection, self._tls, self._handshakes, self.traffic.refuse)
        return protocol if self._guard is None else self._guard(protocol)

    async def stop(self, grace_seconds: float) -> None:
        """Stop accepting, send GOAWAY, and wait for running requests. Abort those left after the grace
        time.
        """
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        if self._polling is not None:
            self._polling.cancel()
        for connection in list(self.connections):
            connection.shut_down()
        try:
            async with asyncio.timeout(grace_seconds):
                while self.connections:
                    self._all_closed.clear()
                    await self._all_closed.wait()
        except TimeoutError:
            for connection in list(self.connections):
                connection.abort()

    async def _poll_for_vanished(self) -> None:
        while True:
            await asyncio.sleep(vanished.POLL_SECONDS)
            for number, connection in enumerate(list(self.connections), 1):
                connection.end_if_vanished()
                if number % POLLED_AT_ONCE == 0:
                    await asyncio.sleep(0)

    def admit(self, connection: Connection) -> bool:
        if self._listener is None:
            return False
        if len(self.connections) >= CONNECTIONS_MAX:
            self.traffic.refuse("too many connections")
            return False
        self.connections.add(connection)
        self.traffic.enter(connection)
        return True

    def forget(self, connection: Connection) -> None:
        self.connections.discard(connection)
        self.traffic.unauthenticated.pop(connection, None)
        if not self.connections:
            self._all_closed.set()


def listen_advice(host: str, port: int, error: OSError) -> str:
    where = endpoint_of(host, port)
    if error.errno == errno.EADDRINUSE:
        return f"cannot listen on {where}: the port is in use. Choose another port"
    if error.errno == errno.EACCES:
        return f"cannot listen on {where}: not permitted. Choose a port above 1023"
    return f"cannot listen on {where}: {error.strerror or error}. Choose an address of this machine"
