"""Finds this machine's network address by asking Linux, without DNS lookups or network traffic."""

from __future__ import annotations

import fcntl
import socket
import struct
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

_SIOCGIFADDR: Final = 0x8915
"""The ioctl that returns an interface's IPv4 address."""
_EVERYWHERE: Final = "00000000"
"""The destination of a default route."""
_GLOBAL: Final = "00"
"""The scope of an IPv6 address that is valid beyond its link."""


def outer_address(*, is_ipv6: bool) -> str:
    """The address of the interface with the default route, else of any other, else loopback. With `is_ipv6`,
    an IPv6 address is preferred."""
    return (_ipv6_address() if is_ipv6 else "") or _ipv4_address() or _ipv6_address() or "127.0.0.1"


def _ipv4_address() -> str:
    routes = [line.split() for line in _lines("/proc/net/route")[1:]]
    routes.sort(key=lambda route: (route[1] != _EVERYWHERE, int(route[6])))
    for interface in dict.fromkeys(route[0] for route in routes):
        request = struct.pack("256s", interface.encode()[:15])
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            try:
                answer = fcntl.ioctl(any_socket, _SIOCGIFADDR, request)
            except OSError:  # the interface has no IPv4 address
                continue
        return socket.inet_ntoa(answer[20:24])
    return ""


def _ipv6_address() -> str:
    for address, _, _, scope, _, interface in map(str.split, _lines("/proc/net/if_inet6")):
        if scope == _GLOBAL and interface != "lo":
            return str(IPv6Address(bytes.fromhex(address)))
    return ""


def _lines(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except OSError:
        return []


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach the host."""
    return host in ("localhost", "::1") or host.startswith("127.")
