"""Three members that talk by sockets, and a gateway in front of them."""

from __future__ import annotations

import asyncio
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from etcray.protocol.spec import ClientTls, Timing
from etcray.testing.gateway import LocalGateway
from etcray.transport.link import AsyncLink, Links
from etcray.transport.selection import transport_of
from etcray_storage.protocol.types import MemberId
from tests.elections import LONG_ELECTION_MS
from tests.member.local_cluster import make_spec
from tests.transport.stream_cluster import StreamCluster, address_of

LONG_TIMING = Timing(heartbeat_ms=50, election_ms=LONG_ELECTION_MS)
SHORT_TIMING = Timing(heartbeat_ms=50, election_ms=400)
"""For tests that wait for the leader to be lost."""


class ServedCluster(StreamCluster):
    """With `address`, where clients and Prometheus find it."""

    def __init__(
        self, directory: Path, nodes: int = 3, tls: ClientTls | None = None, timing: Timing = LONG_TIMING
    ) -> None:
        super().__init__(directory, nodes, make_spec(directory, nodes, timing))
        self._gateway = LocalGateway(self.spec.cluster_id, self._connect, tls=tls).__enter__()
        self.server, self.address = self._gateway.server, self._gateway.address
        self.server.metrics.cluster_name = self.spec.name

    def _run(self, work: Any) -> Any:
        return self._gateway.run(work)

    def _connect(self) -> Mapping[MemberId, AsyncLink]:
        self._streams = Links(transport_of(self.spec).async_link)
        self._streams.set_addresses({one.id: address_of(self.spec, one.id) for one in self.spec.members})
        return self._streams.by_member

    def __exit__(self, *exception: object) -> None:
        self._gateway.close(self._disconnect)
        super().__exit__(*exception)

    async def _disconnect(self) -> None:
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
