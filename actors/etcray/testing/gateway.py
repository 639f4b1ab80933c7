"""A gateway on a loop of its own thread, so that blocking clients in the same process can use it."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from typing import Any, Final, Self

from etcray.gateway.server import GatewayServer
from etcray.protocol.spec import ClientTls
from etcray.testing.loop_thread import LoopThread
from etcray.transport.link import AsyncLink
from etcray_storage.types import ClusterId, MemberId

STOP_GRACE_SECONDS: Final = 1.0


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
            self._cluster_id, self._connect(), urls, random.Random(1), client_tls=self.tls, **self._options
        )
        self.port = await self.server.open(self.host, 0)
        urls.append(f"{'http' if self.tls is None else 'https'}://{self.address}")

    def break_connections(self) -> None:
        """Close the connections of all clients without a word, and keep listening."""

        async def abort() -> None:
            for server in self.server.http_servers:
                for connection in list(server.connections):
                    connection.abort()

        self.run(abort())

    def close(self, disconnect: Callable[[], object] = lambda: None) -> None:
        """`disconnect` runs on the loop once the gateway has stopped, to close the links."""
        self.run(self.server.stop(STOP_GRACE_SECONDS))
        self.call(disconnect)
        self._loop.close()

    def __exit__(self, *_: object) -> None:
        self.close()
