"""A gateway on a loop of its own thread, so that blocking clients in the same process can use it.

A test may fork, and a socket stays open while any process has a descriptor of it. So a child gives up the
gateway's descriptors. It misses a connection that is just being accepted, so `break_connections` also shuts
sockets down.
"""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, Self
from weakref import WeakSet

from etcray.addons.console.pages import find_page
from etcray.addons.postgres.server import PostgresServer
from etcray.gateway.server import GatewayServer
from etcray.protocol.spec import ClientTls
from etcray.testing.loop_thread import LoopThread
from etcray.transport.link import AsyncLink
from etcray_storage.protocol.types import ClusterId, MemberId

STOP_GRACE_SECONDS: Final = 1.0

_serving: Final[WeakSet[GatewayServer]] = WeakSet()


class LocalGateway:
    """A context manager that serves on a free port."""

    server: GatewayServer

    def __init__(
        self,
        cluster_id: ClusterId,
        connect: Callable[[], Mapping[MemberId, AsyncLink]],
        host: str = "127.0.0.1",
        tls: ClientTls | None = None,
        **options: Any,
    ) -> None:
        """`connect` runs on the gateway's loop. `options` are passed to `GatewayServer`."""
        self._cluster_id = cluster_id
        self._connect = connect
        self._options = options
        self.host = host
        self.tls = tls
        self.port = 0

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def __enter__(self) -> Self:
        self._loop = LoopThread()
        self.run, self.call = self._loop.run, self._loop.call
        try:
            self.run(self._open())
        except BaseException:
            self._loop.close()
            raise
        return self

    async def _open(self) -> None:
        urls: list[str] = []
        self.server = GatewayServer(
            self._cluster_id,
            self._connect(),
            urls,
            random.Random(1),
            client_tls=self.tls,
            find_page=find_page,
            create_sql_server=PostgresServer,
            **self._options,
        )
        self.port = await self.server.open(self.host, 0)
        _serving.add(self.server)
        urls.append(f"{'http' if self.tls is None else 'https'}://{self.address}")

    def break_connections(self) -> None:
        """Close the connections of all clients without a word, and keep listening."""

        async def abort() -> None:
            for server in self.server.http_servers:
                for connection in list(server.connections):
                    if connection.descriptor >= 0:
                        _shut_down(os.dup(connection.descriptor))
                    connection.abort()

        self.run(abort())

    def close(self, disconnect: Callable[[], object] = lambda: None) -> None:
        """`disconnect` runs on the loop once the gateway has stopped, to close the links."""
        self.run(self.server.stop(STOP_GRACE_SECONDS))
        _serving.discard(self.server)
        self.call(disconnect)
        self._loop.close()

    def __exit__(self, *_: object) -> None:
        self.close()


def _shut_down(descriptor: int) -> None:
    """End the socket for all processes, and close this descriptor."""
    with socket.socket(fileno=descriptor) as sock, suppress(OSError):  # the peer may have reset it
        sock.shutdown(socket.SHUT_RDWR)


def _release_sockets_in_child() -> None:
    """Each becomes /dev/null, because objects in the child still have its number."""
    with open(os.devnull, "r+b", buffering=0) as nothing:
        for http in [http for server in _serving for http in server.http_servers]:
            for descriptor in [*http.listening_descriptors, *(one.descriptor for one in http.connections)]:
                if descriptor >= 0:
                    os.dup2(nothing.fileno(), descriptor, inheritable=False)
    _serving.clear()


os.register_at_fork(after_in_child=_release_sockets_in_child)
