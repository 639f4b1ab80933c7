"""A machine full of clients vanishes: `unshare --map-root-user --net python -m tests.gateway.vanishing`.

The gateway and the clients each have a network of their own, joined by a cable, and the clients' end of it is
taken down. Prints after how many seconds the gateway had let go of all watches, and of all connections.
`--hurry` has it wait for seconds where it waits for minutes.
"""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from typing import Final

from wsproto import ConnectionType, WSConnection
from wsproto.events import Request, TextMessage

from etcray import Client
from etcray.gateway.http import vanished
from tests.gateway.serving import ServingGateway

GATEWAY: Final = "10.99.0.1"
QUIET: Final = '{"create_request": {"key": "cXVpZXQ="}}'
BUSY: Final = '{"create_request": {"key": "YnVzeQ=="}}'
CONNECTIONS: Final = 8
WATCHES: Final = 7
SECONDS_MAX: Final = 150.0


def ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)


# --- the clients' machine -------------------------------------------------------------------------


def watch_over_http1(port: int, request: str, behind: bytes = b"") -> socket.socket:
    head = f"POST /v3/watch HTTP/1.1\r\nHost: gateway\r\nContent-Length: {len(request)}\r\n\r\n"
    return ask(port, (head + request).encode() + behind)


def watch_over_websocket(port: int, request: str) -> socket.socket:
    frames = WSConnection(ConnectionType.CLIENT)
    connection = ask(port, frames.send(Request(host="gateway", target="/v3/watch")))
    frames.receive_data(connection.recv(65536))
    connection.sendall(frames.send(TextMessage(data=request)))
    return connection


def ask(port: int, request: bytes) -> socket.socket:
    connection = socket.create_connection((GATEWAY, port))
    connection.sendall(request)
    return connection


def be_clients() -> None:
    """Until the process is killed."""
    print("here", flush=True)
    port = int(input())
    ip("addr add 10.99.0.2/24 dev clients")
    ip("link set clients up")
    quiet, busy, idle = [Client(f"{GATEWAY}:{port}") for _ in range(3)]
    _kept = [
        quiet.watch("quiet"),
        busy.watch("busy"),
        watch_over_http1(port, QUIET),
        watch_over_http1(port, BUSY),
        watch_over_http1(port, QUIET, behind=b"this is not read while the watch is answered"),
        watch_over_websocket(port, QUIET),
        watch_over_websocket(port, BUSY),
    ]
    idle.put("idle", "")
    print("connected", flush=True)
    input()
    ip("link set clients down")
    print("vanished", flush=True)
    input()


# --- the gateway's --------------------------------------------------------------------------------


def watch_them_vanish(gateway: ServingGateway, clients: subprocess.Popen[str]) -> None:
    with Client(gateway.address) as writer:

        def until(connections: int, watches: int) -> float:
            began = time.monotonic()
            while True:
                writer.put("busy", "")
                counters = gateway.call(gateway.server.counters)
                elapsed = time.monotonic() - began
                if counters.connections <= connections and counters.watchers == watches:
                    return elapsed
                assert elapsed < SECONDS_MAX, (
                    f"{counters.connections} connections, {counters.watchers} watches"
                )
                time.sleep(0.05)

        writer.put("busy", "")
        hear(clients, str(gateway.port), "connected")
        until(1 + CONNECTIONS, WATCHES)
        hear(clients, "", "vanished")
        print(f"watches: {until(1 + CONNECTIONS, 0):.1f} s", flush=True)
        print(f"connections: {until(1, 0):.1f} s later", flush=True)


def hear(clients: subprocess.Popen[str], said: str, wanted: str) -> None:
    assert clients.stdin is not None
    assert clients.stdout is not None
    if said or wanted == "vanished":
        clients.stdin.write(f"{said}\n")
        clients.stdin.flush()
    heard = clients.stdout.readline().strip()
    assert heard == wanted, f"the clients say {heard!r} and not {wanted!r}"


def main() -> None:
    if "--hurry" in sys.argv:
        vanished.IDLE_SECONDS = vanished.PROBE_SECONDS = 1  # type: ignore[misc]
        vanished.SILENT_SECONDS, vanished.POLL_SECONDS = 2.0, 0.2  # type: ignore[misc]
    ip("link set lo up")
    program = ["unshare", "--net", sys.executable, "-m", "tests.gateway.vanishing", "--clients"]
    clients = subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        hear(clients, "", "here")
        ip(f"link add gateway type veth peer name clients netns {clients.pid}")
        ip(f"addr add {GATEWAY}/24 dev gateway")
        ip("link set gateway up")
        with ServingGateway(GATEWAY) as gateway:
            watch_them_vanish(gateway, clients)
    finally:
        clients.kill()
        clients.communicate()


if __name__ == "__main__":
    be_clients() if "--clients" in sys.argv else main()
