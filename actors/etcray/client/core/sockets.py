"""Endpoints as sockets, for both clients."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any, Final

from etcray.client.core import forks

Address = tuple[Any, ...]
"""As `socket.getaddrinfo` gives it: family, kind and protocol, a name, and what to connect to."""

CONNECT_SECONDS_MAX: Final = 1.0
"""For one address, until the server has greeted. A server that restarts should be found again soon."""
SECURE_CONNECT_SECONDS_MAX: Final = 4.0
"""The same with TLS: a server may have to shake many hands at once, and begins anew with who comes again."""
STREAM_CONNECT_SECONDS_MAX: Final = 5.0
"""With the look-up of the name, for calls that may last for ever."""
UNACKNOWLEDGED_MILLISECONDS_MAX: Final = 5_000
"""For what was sent: then that machine is gone, and the next call connects anew."""
_UNIX: Final = "unix:"
SECURE: Final = "https://"


def is_secure(endpoint: str) -> bool:
    """It speaks TLS."""
    return endpoint.startswith(SECURE)


def scheme(endpoint: str) -> str:
    """Of the URLs of its requests."""
    return "https" if is_secure(endpoint) else "http"


def connect_seconds(endpoint: str) -> float:
    """For one of its addresses."""
    return SECURE_CONNECT_SECONDS_MAX if is_secure(endpoint) else CONNECT_SECONDS_MAX


def authority(endpoint: str) -> str:
    """Whom requests name as their receiver."""
    return "localhost" if endpoint.startswith(_UNIX) else endpoint.removeprefix(SECURE)


def host_and_port(endpoint: str) -> tuple[str, int]:
    """Raises ValueError if there is no port."""
    host, _, port = endpoint.removeprefix(SECURE).rpartition(":")
    if not port.isdecimal():
        raise ValueError(f"{endpoint}: an endpoint must be HOST:PORT")
    return host.removeprefix("[").removesuffix("]"), int(port)


def known_addresses(endpoint: str) -> list[Address]:
    """Those that need no look-up: empty for a host's name."""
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
    """For that address, and not connected yet."""
    family, kind, protocol, _, _ = address
    opened = socket.socket(family, kind, protocol)
    forks.keep_file(opened)
    if family != socket.AF_UNIX:
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if hasattr(socket, "TCP_USER_TIMEOUT"):  # on Linux only
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MILLISECONDS_MAX)
    return opened
