"""A gateway in front of real members, with a record of the calls between them."""

from __future__ import annotations

from etcray.protocol.spec import Timing
from etcray.testing.gateway import LocalGateway
from etcray.transport.link import Links
from etcray.transport.memory import MemoryAddress
from etcray.transport.selection import transport_of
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
        self._gateway = LocalGateway(self.spec.cluster_id, self._connect).__enter__()
        self.run, self.server, self.endpoint = self._gateway.run, self._gateway.server, self._gateway.address

    @property
    def largest_reply(self):
        """Since `calls` was cleared."""
        return max(self.sizes[-len(self.calls) :])

    def held(self):
        return self.leader()._require_open().calls.held

    def followers(self):
        return [member for member in self.board.members if member != self.leader().spec.id]

    def _connect(self):
        self._links = Links(transport_of(self.spec).async_link)
        self._links.set_addresses({member: self.address_for_gateway(member) for member in self.board.members})
        return {member: RecordedLink(self, member, link) for member, link in self._links.by_member.items()}

    def __exit__(self, *exception):
        self._gateway.close(self._links.close)
        super().__exit__(*exception)


class ServedByCalls(Served, LocalCluster):
    """The transport `ray`, with function calls in place of actor calls."""

    def address_for_gateway(self, member):
        return MemoryAddress(self.board.members[member].answer)


class ServedBySockets(Served, StreamCluster):
    def address_for_gateway(self, member):
        return address_of(self.spec, member)
