"""Turns endpoints into socket addresses and sockets, for both clients."""

from __future__ import annotations

import codecs
import socket
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from etcray.client.core import forks

# Else the first call imports it, and a signal handler that interrupts that import cannot connect.
codecs.lookup("idna")

Address = tuple[Any, ...]
"""An entry of `socket.getaddrinfo`."""

CONNECT_SECONDS_MAX: Final = 1.0
"""The timeout for one address, until the server's preface. Short, to find a restarted server soon."""
SECURE_CONNECT_SECONDS_MAX: Final = 4.0
"""The same with TLS. Longer, because a server may have many handshakes queued, and a retry adds one."""
PENDING_READS_MAX: Final = 16
"""The reads before a call, to find out whether the end of the connection follows the unread input."""
STREAM_CONNECT_SECONDS_MAX: Final = 5.0
"""The connect timeout, including name resolution, for calls without a deadline."""
UNACKNOWLEDGED_MILLISECONDS_MAX: Final = 5_000
"""The value of TCP_USER_TIMEOUT. After this time the connection is dropped, and the next call reconnects."""
NO_GREETING: Final = (
    "it accepts connections, but does not answer: the gateway hangs or is overloaded, "
    "or another program has the port"
)
_UNIX: Final = "unix:"
SECURE: Final = "https://"


def is_secure(endpoint: str) -> bool:
    """Whether the endpoint uses TLS."""
    return endpoint.startswith(SECURE)


def scheme(endpoint: str) -> str:
    return "https" if is_secure(endpoint) else "http"


def connect_seconds(endpoint: str) -> float:
    """The connect timeout for each address of the endpoint."""
    return SECURE_CONNECT_SECONDS_MAX if is_secure(endpoint) else CONNECT_SECONDS_MAX


def authority(endpoint: str) -> str:
    """The value of the `:authority` header."""
    return "localhost" if endpoint.startswith(_UNIX) else endpoint.removeprefix(SECURE)


def host_and_port(endpoint: str) -> tuple[str, int]:
    """Raises ValueError if there is no port."""
    host, _, port = endpoint.removeprefix(SECURE).rpartition(":")
    if not port.isdecimal():
        raise ValueError(f"{endpoint}: an endpoint must be HOST:PORT")
    return host.removeprefix("[").removesuffix("]"), int(port)


def known_addresses(endpoint: str) -> list[Address]:
    """The addresses that need no name resolution; empty for a host name."""
    if endpoint.startswith(_UNIX):
        path = endpoint.removeprefix(_UNIX).removeprefix("//")
        return [(socket.AF_UNIX, socket.SOCK_STREAM, 0, "", path)]
    with suppress(socket.gaierror):
        return [
            *socket.getaddrinfo(
                *host_and_port(endpoint), type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
            )
        ]
    return []


def open_socket(address: Address) -> socket.socket:
    """An unconnected socket for the address."""
    family, kind, protocol, _, _ = address
    opened = socket.socket(family, kind, protocol)
    forks.register_file(opened)
    if family != socket.AF_UNIX:
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if hasattr(socket, "TCP_USER_TIMEOUT"):  # on Linux only
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MILLISECONDS_MAX)
    return opened


def close_with(owner: object, *sockets: socket.socket) -> Callable[[], None]:
    """Close the sockets when their owner is garbage-collected, or when the result is called."""

    def close() -> None:
        for each in sockets:
            each.close()

    weakref.finalize(owner, close).atexit = False
    return close
