"""Binds the sockets that clients connect to. As in etcd, 0.0.0.0 and [::] both mean IPv4 and IPv6."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

BACKLOG: Final = 1024


def is_every_address(host: str) -> bool:
    """Whether the host is a wildcard address, such as 0.0.0.0 or ::, in any spelling."""
    with suppress(OSError):
        return not any(socket.inet_pton(socket.AF_INET6, host))
    with suppress(OSError):
        return not any(socket.inet_aton(host))
    return False


def bound_socket(host: str, port: int, *, reuses_address: bool = True) -> socket.socket:
    """On a machine without IPv6, a wildcard means all IPv4 addresses. Raises OSError."""
    if is_every_address(host):
        host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"
    bound = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, proto=socket.IPPROTO_TCP)
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuses_address)
        if host == "::":
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, False)
        bound.bind((host, port))
    except OSError:
        bound.close()
        raise
    return bound


async def listen(accept: Callable[[], asyncio.BaseProtocol], host: str, port: int) -> asyncio.Server:
    """A host name is served at each of its addresses. Raises OSError."""
    loop = asyncio.get_running_loop()
    if is_every_address(host):
        return await loop.create_server(accept, sock=bound_socket(host, port), backlog=BACKLOG)
    return await loop.create_server(accept, host, port, reuse_address=True, backlog=BACKLOG)


def peer_address(transport: asyncio.BaseTransport) -> str:
    """Return the client's address, or an empty string. An IPv4 address is in dotted form, also on an IPv6
    socket."""
    address: str = (transport.get_extra_info("peername") or ("",))[0]
    return address.removeprefix("::ffff:") if "." in address else address
