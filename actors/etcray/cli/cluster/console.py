"""`etcray console`: finds a listening gateway and opens its web console in the browser."""

from __future__ import annotations

import os
import socket
import sys
import webbrowser
from typing import Final

from etcray.cli.cluster import shortcut
from etcray.cli.options import Running
from etcray.client.core.retry import parse_endpoints
from etcray.errors import ClusterNotFoundError, NotReadyError, OptionsError
from etcray.runtime import run_file
from etcray.support.terminal import say

CONNECT_SECONDS_MAX: Final = 3.0


def open_console(endpoints: str, *, is_secure: bool = False) -> None:
    """Print the console's URL, and open it in a browser if there is a display."""
    address = find_console(endpoints, is_secure=is_secure)
    say(address)
    if sys.platform == "linux" and not {"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"} & os.environ.keys():
        say("No display found: open that address in a browser that can reach it.", sys.stderr)
    elif not webbrowser.open(address):
        say("No browser found: open that address manually.", sys.stderr)


def endpoints_of(at: Running) -> str:
    """The gateways of a running cluster, comma-separated. Raises ClusterError."""
    record = run_file.read(at.name) if at.address is None else None
    if record is not None and record.launcher_lives and record.endpoints:
        return ",".join(record.endpoints)
    status = shortcut.status_of(at.name) if at.address is None else None
    if status is None:
        with at.connected() as cluster:
            status = cluster.status()
    if not status.endpoints:
        raise NotReadyError(f"no gateway of cluster {at.name} is serving")
    return ",".join(status.endpoints)


def find_console(endpoints: str, *, is_secure: bool) -> str:
    """The console URL of the first listening gateway. Raises OptionsError or ClusterError."""
    try:
        addresses = parse_endpoints(endpoints, is_secure=is_secure)
    except ValueError as error:
        raise OptionsError(f"--endpoints: {error}") from error
    for address in addresses:
        host, _, port = address.removeprefix("https://").rpartition(":")
        try:
            socket.create_connection((host.strip("[]"), int(port)), CONNECT_SECONDS_MAX).close()
        except (OSError, ValueError):
            continue
        return f"{address if address.startswith('https://') else f'http://{address}'}/"
    raise ClusterNotFoundError(f"nothing is listening at {endpoints}")
