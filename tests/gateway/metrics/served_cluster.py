"""Three members that talk by sockets, and a gateway in front of them."""

from __future__ import annotations

import asyncio
import random
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from etcray.gateway.server import GatewayServer
from etcray.protocol.spec import ClientTls, Timing
from etcray.transport.link import Links
from etcray.transport.selection import transport_of
from etcray_storage.types import MemberId
from tests.loop_thread import LoopThread
from tests.member.local_cluster import make_spec
from tests.transport.stream_cluster import StreamCluster, address_of


class ServedCluster(StreamCluster):
    """With `address`, where clients and Prometheus find it."""

    def __init__(
        self, directory: Path, nodes: int = 3, tls: ClientTls | None = None, timing: Timing | None = None
    ) -> None:
        super().__init__(directory, nodes, timing and make_spec(directory, nodes, timing))
        self._tls = tls
        self._loop = LoopThread()
        self.server, self.address = self._run(self._open_gateway())

    def _run(self, work: Any) -> Any:
        return self._loop.run(work)

    async def _open_gateway(self) -> tuple[GatewayServer, str]:
        self._streams = Links(transport_of(self.spec).async_link)
        self._streams.set_addresses({one.id: address_of(self.spec, one.id) for one in self.spec.members})
        endpoints: list[str] = []
        server = GatewayServer(
            self.spec.cluster_id,
            self._streams.by_member,
            endpoints,
            random.Random(1),
            client_tls=self._tls,
        )
        server.metrics.cluster_name = self.spec.name
        address = f"127.0.0.1:{await server.open('127.0.0.1', 0)}"
        endpoints.append(f"{'http' if self._tls is None else 'https'}://{address}")
        return server, address

    def __exit__(self, *_: object) -> None:
        self._run(self._close_gateway())
        self._loop.close()
        super().__exit__()

    async def _close_gateway(self) -> None:
        await self.server.stop(1.0)
        self._streams.close()
        for channel in self._streams.by_member.values():
            if channel._dialling is not None:
                await asyncio.wait([channel._dialling])

    def get(self, path: str) -> tuple[int, str]:
        """The status and the text of an answer."""
        try:
            with urllib.request.urlopen(f"http://{self.address}{path}", timeout=10) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as refused:
            with refused:
                return refused.code, refused.read().decode()

    def followers(self) -> list[MemberId]:
        leader = self.leader()
        return [member for member in self.board.members if member != leader.spec.id]

    def name_of(self, member: MemberId) -> str:
        return next(one.name for one in self.spec.members if one.id == member)

    def slow_disk(self, member: MemberId, seconds: float) -> None:
        """Each write to its log takes so much longer."""
        log = self.board.members[member]._require_open().storage.log
        append = log.append

        def append_slowly(*arguments: Any) -> None:
            time.sleep(seconds)
            append(*arguments)

        log.append = append_slowly  # type: ignore[method-assign]
