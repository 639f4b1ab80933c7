"""Detects clients whose machine has gone without closing its connections.

TCP keep-alive probes an idle connection: first after etcd's 30 seconds, then more often. With unacknowledged
data the kernel retransmits instead, for a quarter of an hour. TCP_USER_TIMEOUT would shorten that, but would
also close the connections of live clients that pause reading, such as `curl` piped to a pager. Those still
answer the kernel's probes, so the gateway closes only connections that do not.
"""

from __future__ import annotations

import socket
import struct
from typing import Final, Protocol

IDLE_SECONDS: Final = 30
"""Idle time before the first keep-alive probe."""
PROBE_SECONDS: Final = 10
"""The interval between probes."""
PROBES: Final = 3
"""Unanswered probes after which the kernel closes the connection."""
SILENT_SECONDS: Final = 60.0
"""How long a client with unacknowledged data may stay silent."""
POLL_SECONDS: Final = 15.0
"""How often connections are checked for silent clients."""

_INFO: Final = struct.Struct("BxBB52xI")
"""The fields that are read from Linux's `struct tcp_info`: the state, the retransmissions and the probes
since the client's last acknowledgement, and the milliseconds since that acknowledgement.
"""
_CLOSED: Final = 7


class TcpSocket(Protocol):
    """The socket methods used here, which the socket wrappers of asyncio transports have too."""

    def getsockopt(self, level: int, option: int, size: int, /) -> bytes: ...

    def setsockopt(self, level: int, option: int, value: int, /) -> None: ...


def probe(connection: TcpSocket) -> None:
    """Turn on TCP keep-alive."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, IDLE_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, PROBES)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def has_vanished(connection: TcpSocket) -> bool:
    """Whether the kernel has closed the connection, or has retransmitted without an answer for too long. One
    unanswered attempt does not count: it may be lost, or still in transit.
    """
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
    state, repeated, asked, silent_ms = map(int, _INFO.unpack(info))
    return state == _CLOSED or (repeated + asked > 1 and silent_ms >= SILENT_SECONDS * 1000)
