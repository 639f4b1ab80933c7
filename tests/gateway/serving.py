"""A gateway over a `LocalMember`, on a loop of its own thread, so that blocking clients can use it."""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Self, TypeVar

from etcray.gateway.server import GatewayServer
from etcray.protocol.spec import ClientTls
from etcray_storage.types import ClusterId
from tests.gateway.local_member import CLUSTER_ID, MEMBER_ID, LocalMember
from tests.loop_thread import LoopThread

ResultT = TypeVar("ResultT")


class ServingGateway:
    """A context manager: serves on a free port."""

    def __init__(self, host: str = "127.0.0.1", tls: ClientTls | None = None, **options: Any) -> None:
        """`options`: what else a `GatewayServer` takes."""
        self.host = host
        self.tls = tls
        self.options = options
        self.member: LocalMember
        self.server: GatewayServer
        self.port = 0

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def run(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Run this on the gateway's loop and wait for it."""
        return self._loop.run(work)

    def call(self, function: Callable[[], ResultT]) -> ResultT:
        async def run() -> ResultT:
            return function()

        return self.run(run())

    async def _open(self) -> None:
        self.member = LocalMember()
        endpoints: list[str] = []
        self.server = GatewayServer(
            ClusterId(CLUSTER_ID),
            {MEMBER_ID: self.member},
            endpoints,
            random.Random(1),
            client_tls=self.tls,
            **self.options,
        )
        self.port = await self.server.open(self.host, 0)
        endpoints.append(f"{'http' if self.tls is None else 'https'}://{self.address}")

    def __enter__(self) -> Self:
        self._loop = LoopThread()
        self.run(self._open())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.run(self.server.stop(1.0))
        self._loop.close()
