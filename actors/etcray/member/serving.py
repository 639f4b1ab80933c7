"""What a member answers peers, gateways and the history, who come by streams.

See `etcray.transport`: this is where a member and its listener meet.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from etcray.member import api
from etcray.member.opened import OpenMember
from etcray.member.waiters import Steps
from etcray.transport.addresses import socket_path
from etcray.transport.frames import Kind
from etcray.transport.peer_stream import PeerStreams
from etcray.transport.server import StreamServer

if TYPE_CHECKING:
    from etcray.member.member import Member


class Serving:
    """What one opening of a member does with what comes in."""

    def __init__(self, member: Member, opened: OpenMember) -> None:
        self.member = member.spec.id
        self.fail = opened.fail
        self.calls: dict[int, Callable[[bytes], bytes]] = {
            Kind.SNAPSHOT_CHUNK: member.receive_snapshot_chunk,
            Kind.HISTORY: _encoded(member.history),
            Kind.STATUS: lambda _empty: api.encode(member.status()),
            Kind.TRANSFER_LEADERSHIP: _encoded(member.transfer_leadership),
            Kind.HASH_KV: _encoded(member.hash_kv),
            Kind.DEFRAGMENT: _encoded(member.defragment),
            Kind.BACKUP: _encoded(member.backup),
            Kind.HISTORY_ROWS: _encoded(member.history_rows),
        }
        """By their `Kind`: those that may block,"""
        calls = opened.replica.calls
        self.waiting_calls: dict[int, Callable[[bytes], Steps[Any]]] = {
            Kind.PROPOSE: partial(calls.propose, settles=True),
            Kind.READ: member.read_later,
            Kind.KEEP_ALIVE: calls.keep_alive,
            Kind.WATCH: opened.watching.watch,
        }
        """and those that take moments, but for what they wait for."""
        self.hear = member.hear
        self.settle = member.settle


def _encoded(call: Callable[[bytes], Any]) -> Callable[[bytes], bytes]:
    return lambda request: api.encode(call(request))


def serve(member: Member, opened: OpenMember, streams: PeerStreams) -> StreamServer:
    """Listen, for other hosts too if anything is on one, or a gateway may be. Raises DataDirectoryError,
    OSError."""
    path = socket_path(member.spec.id, member.spec.data_directory)
    server = StreamServer(Serving(member, opened), streams.credentials, path)
    cluster = member.cluster
    pins = [one.pin for one in cluster.members] + [one.pin for one in cluster.gateways]
    pins += [cluster.history.pin] if cluster.history is not None else []
    if cluster.gateway_plan or len({pin.hostname for pin in pins if pin is not None}) > 1:
        listen_beyond(member, server)
    return server


def listen_beyond(member: Member, server: StreamServer) -> None:
    """Somebody is on another host: listen on the address by which this Ray node is known."""
    if member.spec.pin is not None:
        server.listen_beyond(member.spec.pin.address)
