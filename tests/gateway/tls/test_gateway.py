"""Every kind of client works with a gateway that has TLS."""

from __future__ import annotations

import asyncio
import http.client
import pickle
import socket
import ssl
import threading
import time
from pathlib import Path

import grpc
import pytest

from etcray.client import AsyncClient, Client
from etcray.gateway.http.tls import SecureConnection
from etcray_storage.proto.rpc_pb2 import RangeRequest, RangeResponse
from tests.etcd_tools import Distribution, distributions, run_etcdctl
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Identity
from tests.waiting import wait_for

PATIENCE_SECONDS = 250.0
WITH_ETCDCTL = [found for found in distributions() if found.etcdctl is not None]


def test_the_blocking_client_writes_reads_and_watches(secure: ServingGateway, ca: str) -> None:
    with Client(f"https://{secure.address}", ca=ca) as kv, kv.watch("tls/", prefix=True) as events:
        kv.put("tls/large", "x" * 1_000_000)
        assert len(kv.get("tls/large").value) == 1_000_000  # type: ignore[union-attr]
        assert next(iter(events)).key == b"tls/large"
        with kv.lock("tls-lock"):
            kv.delete("tls/large")


def test_the_asyncio_client_makes_many_calls_at_once(secure: ServingGateway, ca: str) -> None:
    async def use() -> int:
        async with AsyncClient(secure.address, ca=ca) as kv:
            await asyncio.gather(*(kv.put(f"many/{number}", "y" * 1_000) for number in range(300)))
            return (await kv.get_prefix("many/")).count

    assert asyncio.run(use()) == 300


def test_a_pickled_client_keeps_its_certificates(closed: ServingGateway, ca: str, client: Identity) -> None:
    with Client(closed.address, ca=ca, cert=client.cert, key=client.key) as kv:
        with pickle.loads(pickle.dumps(kv)) as sent:
            assert sent.endpoints == (f"https://{closed.address}",)
            sent.put("sent", "1")
        assert kv.get("sent") is not None


@pytest.mark.parametrize("release", WITH_ETCDCTL, ids=lambda release: release.version)
@pytest.mark.slow
def test_etcdctl_with_a_certificate(
    release: Distribution, closed: ServingGateway, ca: str, client: Identity
) -> None:
    assert release.etcdctl is not None
    endpoint, authority = f"https://{closed.address}", f"--cacert={ca}"
    own = (f"--cert={client.cert}", f"--key={client.key}")
    done = run_etcdctl(release.etcdctl, endpoint, authority, *own, "put", "ctl", "1")
    assert done.stdout == b"OK\n", done.stderr
    impatient = ("--command-timeout=1s", "--dial-timeout=1s")
    assert run_etcdctl(release.etcdctl, endpoint, authority, *impatient, "get", "a").returncode == 1


def test_grpcio(closed: ServingGateway, ca: str, client: Identity) -> None:
    credentials = grpc.ssl_channel_credentials(
        *(Path(path).read_bytes() for path in (ca, client.key, client.cert))
    )
    with grpc.secure_channel(closed.address, credentials) as channel:
        call = channel.unary_unary("/etcdserverpb.KV/Range", None, None)
        answer: bytes = call(RangeRequest(key=b"a").SerializeToString(), timeout=10)
    assert RangeResponse.FromString(answer).header.cluster_id


def test_plain_http_is_served_behind_tls(secure: ServingGateway, ca: str) -> None:
    context = ssl.create_default_context(cafile=ca)
    connection = http.client.HTTPSConnection(secure.address, context=context, timeout=10)
    connection.request("GET", "/version")
    assert b"etcdserver" in connection.getresponse().read()
    connection.request("POST", "/v3/kv/range", b'{"key":"YQ=="}')  # the connection stays
    assert connection.getresponse().status == 200
    connection.close()


@pytest.mark.parametrize("protocol", ["h2", "http/1.1"])
def test_alpn_selects_the_protocol(secure: ServingGateway, ca: str, protocol: str) -> None:
    context = ssl.create_default_context(cafile=ca)
    context.set_alpn_protocols(["other", protocol])
    with (
        socket.create_connection((secure.host, secure.port), timeout=10) as plain,
        context.wrap_socket(plain, server_hostname=secure.host) as connection,
    ):
        assert connection.selected_alpn_protocol() == protocol


@pytest.mark.slow
def test_many_handshakes_do_not_stall_connected_clients(
    secure: ServingGateway, ca: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The handshakes are made slow, and connected clients must be served between them."""
    monkeypatch.setattr(AsyncClient, "_shares_connections", False)
    shake_hands, steps = SecureConnection.shake_hands, 0

    def slowly(connection: SecureConnection) -> None:
        nonlocal steps
        steps += 1
        time.sleep(0.02)
        shake_hands(connection)

    async def crowd() -> None:
        clients = [AsyncClient(secure.address, ca=ca, timeout=PATIENCE_SECONDS) for _ in range(30)]
        try:
            await asyncio.gather(*(kv.get("a") for kv in clients))
        finally:
            await asyncio.gather(*(kv.close() for kv in clients))

    with Client(secure.address, ca=ca) as early:
        early.put("early", "1")
        monkeypatch.setattr(SecureConnection, "shake_hands", slowly)
        coming = threading.Thread(target=lambda: asyncio.run(crowd()))
        coming.start()
        wait_for(lambda: steps > 0)
        before = steps
        early.put("early", "2")
        assert steps - before < 30
        coming.join(PATIENCE_SECONDS)
        assert steps >= 60  # two for each


def test_silent_connections_do_not_delay_other_clients(secure: ServingGateway, ca: str) -> None:
    silent = [socket.create_connection((secure.host, secure.port)) for _ in range(200)]
    for one in silent[::2]:
        one.send(b"\x16\x03\x01")  # the beginning of a hello
    with Client(secure.address, ca=ca, timeout=5.0) as kv:
        kv.put("among-the-silent", "1")
    for one in silent:
        one.close()
