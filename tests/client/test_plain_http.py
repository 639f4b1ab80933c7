"""SQL and the other requests that are not gRPC also work at a port that speaks only HTTP/2."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcray.client import Client
from etcray.client.core.http2 import STREAM_WINDOW_BYTES
from etcray.client.core.plain_http import Exchange, Request
from etcray.client.core.tls import Tls, TlsOptions
from etcray.client.errors import SqlError
from etcray.gateway.api.sql import SqlApi
from etcray.gateway.http import listener
from etcray.gateway.http.messages import HttpResponse, json_response
from etcray.protocol import http2_frames as frames
from etcray.protocol.spec import ClientTls
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority

REJECTIONS = {"frames": frames.settings({}), "closing": b"", "status": b"HTTP/1.1 505 No\r\n\r\n"}


def only_http2(monkeypatch, handle, rejection=REJECTIONS["frames"], tls=None):
    """A gateway that answers HTTP/1.1 with `rejection`, and queries with `handle`."""
    receive = listener.Connection.data_received

    def reject(connection, data):
        if connection._protocol is not None or (handle and data.startswith(b"PRI")):
            receive(connection, data)
        else:
            connection.write(rejection)
            connection.close()

    monkeypatch.setattr(listener.Connection, "data_received", reject)
    monkeypatch.setattr(SqlApi, "handle", handle)
    return ServingGateway(tls=tls)


def exchange(gateway):
    return Exchange(gateway.address, Tls(TlsOptions()), 30)


@pytest.mark.parametrize("is_secure", [False, True])
@pytest.mark.parametrize("rejection", REJECTIONS.values(), ids=REJECTIONS)
def test_a_query_arrives_and_its_error_returns(rejection, is_secure, monkeypatch, tmp_path):
    async def refuse(_api, request):
        return json_response(400, {"code": "invalid", "message": request.body.decode()})

    server = Authority(tmp_path).issue("server") if is_secure else None
    tls = server and ClientTls(cert_file=server.cert, key_file=server.key)
    with (
        only_http2(monkeypatch, refuse, rejection, tls) as gateway,
        Client(gateway.address, server_cert=server and server.cert) as client,
        pytest.raises(SqlError, match="SELECT 42"),
    ):
        client.sql("SELECT 42")


def test_bodies_may_be_empty_or_exceed_the_windows(monkeypatch):
    async def repeat(_api, request):
        return HttpResponse(200, "text/plain", request.body * 33)

    with only_http2(monkeypatch, repeat) as gateway:
        for body in (b"", b"\1\2" * (STREAM_WINDOW_BYTES // 64)):
            status, headers, answer = exchange(gateway).send(Request("POST", "/sql", body=body))
            assert (status, headers["content-type"], answer == body * 33) == (200, "text/plain", True)
        assert exchange(gateway).send(Request("GET", "/version", response_bytes_max=2)).body == b'{"'


def test_aborting_cancels_the_query_at_the_gateway(monkeypatch):
    begun, cancelled = threading.Event(), threading.Event()

    async def wait(_api, _request):
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    with only_http2(monkeypatch, wait) as gateway, ThreadPoolExecutor() as pool:
        running = exchange(gateway)
        sent = pool.submit(running.send, Request("POST", "/sql"))
        assert begun.wait(30)
        running.abort()
        assert isinstance(sent.exception(), ConnectionError)
        assert cancelled.wait(30)


@pytest.mark.parametrize("rejection", [*REJECTIONS.values(), bytes(range(256))], ids=[*REJECTIONS, "other"])
def test_an_endpoint_that_speaks_neither_is_described_in_words(rejection, monkeypatch):
    words = r"^by HTTP/1.1: [\w ]+; by HTTP/2: [\w \[\]]+$"
    with only_http2(monkeypatch, None, rejection) as gateway, pytest.raises(ConnectionError, match=words):
        exchange(gateway).send(Request("GET", "/version"))
