"""The transport `direct`: sockets between the actors. Its addresses are `StreamAddress`es."""

from __future__ import annotations

from collections.abc import Mapping

from etcray.protocol.member import StreamAddress
from etcray.protocol.spec import ClusterSpec, MemberSpec
from etcray.transport.direct.async_link import AsyncDirectLink
from etcray.transport.direct.handshake import credentials_of
from etcray.transport.direct.link import DirectLink
from etcray.transport.direct.server import StreamServer
from etcray.transport.direct.sockets import socket_path
from etcray.transport.link import Observer, Service
from etcray_storage.protocol.types import MemberId


class DirectTransport:
    """See `link.PeerTransport`."""

    def __init__(self, cluster: ClusterSpec, member: MemberSpec | None = None) -> None:
        self._cluster = cluster
        self._member = member
        self._credentials = credentials_of(cluster)
        self._server: StreamServer | None = None

    def listen(self, service: Service) -> StreamServer:
        """Listen on a Unix socket, and also on TCP if an actor is, or may come to be, on another host."""
        cluster, member = self._cluster, self._member
        assert member is not None, "only a member listens"
        self._server = StreamServer(service, self._credentials, socket_path(member.id, member.data_directory))
        pins = [one.pin for one in cluster.members] + [one.pin for one in cluster.gateways]
        pins += [cluster.history.pin] if cluster.history is not None else []
        if cluster.gateway_plan or len({pin.hostname for pin in pins if pin is not None}) > 1:
            self._listen_on_tcp(self._server)
        return self._server

    def introduced(self, addresses: Mapping[int, StreamAddress]) -> None:
        server = self._server
        if server is not None and any(at.hostname != server.address.hostname for at in addresses.values()):
            self._listen_on_tcp(server)

    def _listen_on_tcp(self, server: StreamServer) -> None:
        """Listen at the address of the member's Ray node."""
        if self._member is not None and self._member.pin is not None:
            server.listen_on_tcp(self._member.pin.address, self._cluster.transport_ports)

    def link(self, member: MemberId, address: StreamAddress, observer: Observer | None = None) -> DirectLink:
        return DirectLink(self._credentials, member, address, observer)

    def async_link(self, member: MemberId, address: StreamAddress) -> AsyncDirectLink:
        return AsyncDirectLink(self._credentials, member, address)
