"""Real members whose peers reach them by real sockets, with a supervisor's part played by the test."""

from __future__ import annotations

import socket
from pathlib import Path

import msgspec

from etcray.protocol.member import StreamAddress
from etcray.protocol.spec import ClientTls, ClusterSpec, Timing, Transport
from etcray.runtime.authority import found
from etcray.transport.direct.handshake import credentials_of
from etcray.transport.direct.member_calls import MemberCalls
from etcray.transport.direct.sockets import socket_path
from etcray_storage.protocol.types import MemberId
from tests.member.local_cluster import LocalCluster, make_spec


def make_stream_spec(directory: Path, nodes: int = 3) -> ClusterSpec:
    return make_spec(directory, nodes, Timing(heartbeat_ms=50, election_ms=400))


def address_of(spec: ClusterSpec, member_id: MemberId) -> StreamAddress:
    """Where a member listens on this host, whether its process lives or not."""
    directory = next(member.data_directory for member in spec.members if member.id == member_id)
    return StreamAddress(hostname=socket.gethostname(), unix_path=str(socket_path(member_id, directory)))


def calls_of(spec: ClusterSpec, member_id: MemberId, role: str = "history") -> MemberCalls:
    """A way to call a member from outside."""
    return MemberCalls(credentials_of(spec), member_id, role, lambda: address_of(spec, member_id))


class StreamCluster(LocalCluster):
    """In one process, but for the messages between the members."""

    transport = Transport.DIRECT

    def __init__(self, directory: Path, nodes: int = 3, spec: ClusterSpec | None = None) -> None:
        super().__init__(directory, spec=spec or make_stream_spec(directory, nodes))

    def introduce(self) -> None:
        addresses = {member: self.address(member) for member in self.board.members}
        for member in self.board.members.values():
            member.connect({known: at for known, at in addresses.items() if at is not None})

    def address(self, member: MemberId) -> StreamAddress | None:
        """As the others are told."""
        return self.board.members[member].status().stream


class SpreadCluster(StreamCluster):
    """Its members take each other to be on other hosts, and speak TLS."""

    def __init__(self, directory: Path, nodes: int = 3) -> None:
        spec = make_stream_spec(directory, nodes)
        tls = ClientTls(cert_file="of gateways", key_file="")
        super().__init__(
            directory, spec=msgspec.structs.replace(spec, client_tls=tls, authority=found("test"))
        )

    def address(self, member: MemberId) -> StreamAddress | None:
        server = self.board.members[member]._server
        if server is None:
            return None
        server.listen_on_tcp("127.0.0.1")
        return msgspec.structs.replace(server.address, hostname="elsewhere")
