"""Watchers of real gRPC libraries that read more slowly than the gateway sends.

Both libraries widen their windows with SETTINGS frames as they estimate the bandwidth-delay product, while
their streams are stalled. On loopback the estimate stays small, so the gateway reads with some latency here.
"""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import subprocess
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from etcray import Client
from etcray.gateway.http.listener import Connection
from etcray_storage.proto import rpc_pb2 as rpc
from tests.cluster.test_client_libraries import GO_MODULE, GO_VERSION, SECONDS_MAX
from tests.gateway.serving import ServingGateway
from tests.gateway.watch_calls import WATCH

pytestmark = pytest.mark.slow

WATCHERS = 10
EVENTS = 200
VALUE_BYTES = 100_000
LATENCY_SECONDS = 0.02


@pytest.fixture
def distant(gateway: ServingGateway, monkeypatch: pytest.MonkeyPatch) -> str:
    """The address of a gateway that has 20 MB of events on the key "slow"."""
    with Client(gateway.address) as client:
        for _ in range(EVENTS):
            client.put("slow", bytes(VALUE_BYTES))
    receive = Connection.data_received
    in_transit = deque()

    def receive_later(connection: Connection, data: bytes) -> None:
        in_transit.append((connection, data))
        asyncio.get_running_loop().call_later(LATENCY_SECONDS, deliver)

    def deliver() -> None:
        connection, data = in_transit.popleft()
        if connection in gateway.server._http.connections:
            receive(connection, data)

    monkeypatch.setattr(Connection, "data_received", receive_later)
    return gateway.address


def test_slow_grpcio_watchers_receive_every_event(distant: str) -> None:
    request = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"slow", start_revision=1))
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]

    def watch(seed: int) -> list[int]:
        pauses, versions = random.Random(seed), []
        with grpc.insecure_channel(distant, options=options) as channel:
            responses = channel.stream_stream(WATCH)(iter([request.SerializeToString()]), timeout=60)
            while len(versions) < EVENTS:
                events = rpc.WatchResponse.FromString(next(responses)).events
                versions += [event.kv.version for event in events]
                time.sleep(pauses.random() * 0.2 if events else 0)
        return versions

    with ThreadPoolExecutor(WATCHERS) as pool:
        assert list(pool.map(watch, range(WATCHERS))) == [list(range(1, EVENTS + 1))] * WATCHERS


def test_slow_go_watchers_receive_every_event(distant: str, tmp_path: Path) -> None:
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    program = str(Path(__file__).with_name("go_slow_watchers.go"))
    (tmp_path / "go.mod").write_text(f"module slow\n\ngo 1.24\n\nrequire {GO_MODULE} {GO_VERSION}\n")
    settings = os.environ | {"GOFLAGS": "-mod=mod", "GOPROXY": "off", "GOSUMDB": "off"}

    def go(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["go", *arguments],
            cwd=tmp_path,
            env=settings,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )

    if go("list", "-deps", program).returncode != 0:
        pytest.skip(f"go cannot find the library. In any module: go get {GO_MODULE}@{GO_VERSION}")
    done = go("run", program, distant, str(WATCHERS), str(EVENTS))
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == [str(EVENTS)] * WATCHERS
