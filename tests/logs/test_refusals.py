"""A gateway logs the clients that it refuses."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from etcray.client import Client
from etcray.client.errors import UnavailableError
from etcray.gateway.grpc.tally import Tally
from etcray.gateway.http import listener
from etcray.gateway.http.listener import HttpServer, Traffic
from etcray.gateway.http.tls import NOT_TLS
from etcray.gateway.refusals import REFUSALS_SECONDS, Refusals
from etcray.protocol.spec import ClientTls
from etcray_storage.errors import Code
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority


class Log:
    def __init__(self) -> None:
        self.noted: list[dict[str, Any]] = []
        self.now = 0.0

    def note(self, _event: str, **fields: Any) -> None:
        self.noted.append(fields)

    def take(self) -> list[dict[str, Any]]:
        noted, self.noted = self.noted, []
        return noted


def test_the_first_refusal_is_logged_at_once_and_later_ones_are_summed_up() -> None:
    log, put = Log(), Tally()
    refusals = Refusals({"/etcdserverpb.KV/Put": put}, Traffic(), log.note, lambda: log.now)
    put.end(Code.INVALID_ARGUMENT)
    refusals.poll()
    assert not log.take(), "a mistake of the client's is none of the operator's"
    told = []
    for _ in range(200):
        put.end(Code.RESOURCE_EXHAUSTED)
        log.now += REFUSALS_SECONDS / 100
        refusals.poll()
        told += log.take()
    log.now += REFUSALS_SECONDS
    refusals.poll()
    told += log.take()
    assert all((one["method"], one["reason"]) == ("KV/Put", "RESOURCE_EXHAUSTED") for one in told)
    assert told[0]["times"] == 1
    assert len(told) <= 4
    assert sum(one["times"] for one in told) == 200


def test_a_connection_over_the_limit_is_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "CONNECTIONS_MAX", 1)
    log, traffic = Log(), Traffic()

    async def scenario() -> None:
        server = HttpServer(None, traffic)  # type: ignore[arg-type]
        port = await server.listen("127.0.0.1", 0)
        _, first = await asyncio.open_connection("127.0.0.1", port)
        reader, second = await asyncio.open_connection("127.0.0.1", port)
        with suppress(ConnectionResetError):
            assert await reader.read() == b""
        first.close()
        second.close()
        await server.stop(1.0)

    asyncio.run(scenario())
    Refusals({}, traffic, log.note, lambda: log.now).poll()
    assert log.take() == [{"method": "connect", "reason": "too many connections", "times": 1}]


def test_tls_refusals_are_logged_with_their_reason(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    ca, server = str(authority.cert), authority.issue("server")
    tls = ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=ca)
    log = Log()
    with ServingGateway(tls=tls) as gateway:
        for files in ({}, {"ca": ca}):
            with Client(gateway.address, **files) as kv, pytest.raises(UnavailableError):
                kv.put("a", "1")
        gateway.server.log_to(log.note).poll()
    told = {one["reason"] for one in log.take() if one["method"] == "connect"}
    assert told == {NOT_TLS, "TLS: PEER_DID_NOT_RETURN_A_CERTIFICATE"}
