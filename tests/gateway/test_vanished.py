"""Clients that are gone without a word, and those that only seem so."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import time

import pytest

from etcray.gateway.http import vanished
from tests.gateway.json_calls import b64, ok
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for

A_NETWORK = ["unshare", "--map-root-user", "--net"]


def may_have_networks() -> bool:
    try:
        return subprocess.run([*A_NETWORK, "ip", "link"], capture_output=True).returncode == 0
    except FileNotFoundError:
        return False


@pytest.mark.slow
def test_connections_and_watches_of_a_vanished_machine_come_back() -> None:
    if not may_have_networks():
        pytest.skip("no network namespaces here")
    program = [*A_NETWORK, sys.executable, "-m", "tests.gateway.vanishing", "--hurry"]
    subprocess.run(program, check=True, timeout=200)


def test_accepted_connections_are_probed(gateway: ServingGateway) -> None:
    with socket.create_connection(("127.0.0.1", gateway.port)):
        connections = gateway.server._http.connections
        wait_for(lambda: gateway.call(lambda: bool(connections)))
        (connection,) = connections
        assert connection._transport is not None
        accepted = connection._transport.get_extra_info("socket")
        wanted = {
            (socket.SOL_SOCKET, socket.SO_KEEPALIVE): 1,
            (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE): vanished.IDLE_SECONDS,
            (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL): vanished.PROBE_SECONDS,
            (socket.IPPROTO_TCP, socket.TCP_KEEPCNT): vanished.PROBES,
        }
        assert {option: accepted.getsockopt(*option) for option in wanted} == wanted


@pytest.mark.slow
def test_client_that_does_not_read_for_long_gets_its_whole_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(vanished, "SILENT_SECONDS", 0.2)
    monkeypatch.setattr(vanished, "POLL_SECONDS", 0.02)
    with ServingGateway() as gateway:
        for number in range(12):
            ok(gateway.address, "kv/put", {"key": b64(b"%d" % number), "value": b64(bytes(1_000_000))})
        with socket.create_connection(("127.0.0.1", gateway.port)) as client:
            body = json.dumps({"key": b64(b"0"), "range_end": b64(b"a")})
            head = f"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n"
            client.sendall(f"{head}Connection: close\r\n\r\n{body}".encode())
            time.sleep(2.0)
            received = 0
            while chunk := client.recv(1 << 20):
                received += len(chunk)
    assert received > 12 * 1_000_000
