"""A gateway in front of real members, with a record of the calls between them."""

from __future__ import annotations

import random

from etcray.gateway.server import GatewayServer
from etcray.protocol.spec import Timing
from etcray.transport.link import Links
from etcray.transport.memory import MemoryAddress
from etcray.transport.selection import transport_of
from tests.loop_thread import LoopThread
from tests.member.local_cluster import LocalCluster, make_spec
from tests.transport.stream_cluster import StreamCluster, address_of


class RecordedLink:
    def __init__(self, served, member, link):
        self._served, self._member, self._link = served, member, link

    async def call(self, kind, request):
        served = self._served
        served.calls.append(kind)
        if served.intercept is not None:
            served.intercept(self._member, kind)
        reply = await self._link.call(kind, request)
        served.sizes.append(len(reply))
        return reply


class Served:
    """`calls` has the kind of each call of the gateway. `intercept(member, kind)` runs before each."""

    def __init__(self, directory):
        super().__init__(directory, spec=make_spec(directory, 3, Timing(heartbeat_ms=100, election_ms=3_000)))
        self.calls, self.sizes, self.intercept = [], [], None
        self._loop = LoopThread()
        self.run = self._loop.run
        self.run(self._open())

    @property
    def largest_reply(self):
        """Since `calls` was cleared."""
        return max(self.sizes[-len(self.calls) :])

    def held(self):
        return self.leader()._require_open().replica.calls.held

    def followers(self):
        return [member for member in self.board.members if member != self.leader().spec.id]

    async def _open(self):
        self._links = Links(transport_of(self.spec).async_link)
        self._links.set_addresses({member: self.address_for_gateway(member) for member in self.board.members})
        links = {member: RecordedLink(self, member, link) for member, link in self._links.by_member.items()}
        self.server = GatewayServer(self.spec.cluster_id, links, [], random.Random(1))
        self.endpoint = f"127.0.0.1:{await self.server.open('127.0.0.1', 0)}"

    async def _close(self):
        await self.server.stop(1.0)
        self._links.close()

    def __exit__(self, *_):
        self.run(self._close())
        self._loop.close()
        super().__exit__()


class ServedByCalls(Served, LocalCluster):
    """The transport `ray`, with function calls in place of actor calls."""

    def address_for_gateway(self, member):
        return MemoryAddress(self.board.members[member].answer)


class ServedBySockets(Served, StreamCluster):
    def address_for_gateway(self, member):
        return address_of(self.spec, member)
