"""Gateways refuse clients and give the reason, and clients refuse untrusted servers."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from typing import Any

import pytest

from etcray.client import AsyncClient, Client, UnavailableError
from etcray.protocol.spec import ClientTls
from tests.gateway.local_member import MEMBER_ID
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority, Identity, self_signed
from tests.servers import gateway

__all__ = ["gateway"]


def refusal(endpoint: str, **files: Any) -> str:
    """What both clients say, at once."""

    async def ask() -> None:
        async with AsyncClient(endpoint, timeout=20.0, **files) as kv:
            await kv.put("a", "1")

    with pytest.raises(UnavailableError) as by_task:
        asyncio.run(ask())
    with Client(endpoint, timeout=20.0, **files) as kv, pytest.raises(UnavailableError) as caught:
        kv.put("a", "1")
    assert caught.value.message == by_task.value.message
    assert not caught.value.is_passing
    return caught.value.message


def test_clients_without_a_trusted_certificate_are_refused(
    closed: ServingGateway, authority: Authority, ca: str, tmp_path: Path
) -> None:
    assert "requires a client certificate" in refusal(closed.address, ca=ca)
    for identity, reason in (
        (authority.issue("expired", days=-1), "has expired"),
        (self_signed(tmp_path, "stranger"), "unknown CA"),
        (Authority(tmp_path, "other").issue("foreign"), "unknown CA"),
    ):
        assert reason in refusal(closed.address, ca=ca, cert=identity.cert, key=identity.key)


@pytest.mark.parametrize("form", ["PEM", "DER"])
def test_a_revoked_certificate_is_refused(server: Identity, tmp_path: Path, form: str) -> None:
    authority = Authority(tmp_path)
    good, bad = authority.issue("good"), authority.issue("bad")
    revoked = authority.revoke(bad, form=form)
    tls = ClientTls(
        cert_file=server.cert, key_file=server.key, trusted_ca_file=str(authority.cert), crl_file=revoked
    )
    with ServingGateway(tls=tls) as gateway:
        with Client(gateway.address, server_cert=server.cert, cert=good.cert, key=good.key) as kv:
            kv.put("a", "1")
        files = {"server_cert": server.cert, "cert": bad.cert, "key": bad.key}
        assert "was revoked" in refusal(gateway.address, **files)
        # The ports of single members are closed as well.
        port = gateway.run(gateway.server.member_ports.port_of(MEMBER_ID))
        assert "was revoked" in refusal(f"{gateway.host}:{port}", **files)


@pytest.mark.slow
def test_only_allowed_host_names_are_accepted(server: Identity, ca: str, authority: Authority) -> None:
    tls = ClientTls(
        cert_file=server.cert,
        key_file=server.key,
        trusted_ca_file=ca,
        allowed_hostnames=("worker.example", "10.0.0.7"),
    )
    with ServingGateway(tls=tls) as gateway:
        for name in ("DNS:worker.example", "DNS:*.example", "IP:10.0.0.7"):
            one = authority.issue("allowed", name)
            with Client(gateway.address, ca=ca, cert=one.cert, key=one.key) as kv:
                kv.put("a", "1")
        for name in ("DNS:example", "DNS:deep.worker.example", "IP:10.0.0.8", ""):
            one = authority.issue("strange", name)
            told = refusal(gateway.address, ca=ca, cert=one.cert, key=one.key)
            assert "names no host that is allowed" in told, name


@pytest.mark.slow
def test_clients_refuse_an_untrusted_server(
    secure: ServingGateway, authority: Authority, ca: str, tmp_path: Path
) -> None:
    assert "pass its CA certificate as ca" in refusal(f"https://{secure.address}")
    with Client(f"https://{secure.address}", insecure_skip_tls_verify=True) as kv:
        kv.put("a", "1")
    for identity, reason in (
        (authority.issue("late", days=-1), "certificate has expired"),
        (authority.issue("elsewhere", "DNS:elsewhere.example"), "not valid for '127.0.0.1'"),
        (self_signed(tmp_path, "alone"), "self-signed certificate"),
    ):
        with ServingGateway(tls=ClientTls(cert_file=identity.cert, key_file=identity.key)) as gateway:
            assert reason in refusal(gateway.address, ca=ca)
            if "expired" not in reason:  # that very certificate, whatever its names
                with Client(gateway.address, server_cert=identity.cert) as kv:
                    kv.put("a", "1")


def test_plain_clients_and_plain_servers_are_told_apart(
    secure: ServingGateway, gateway: ServingGateway, ca: str
) -> None:
    assert "use https://" in refusal(secure.address)
    assert "use http://" in refusal(f"https://{gateway.address}", ca=ca)
    with socket.create_connection((secure.host, secure.port), timeout=10) as plain:
        plain.sendall(b"GET /health HTTP/1.1\r\nhost: a\r\n\r\n")
        answer = b"".join(iter(lambda: plain.recv(4096), b""))
    assert answer.startswith(b"HTTP/1.0 400 ")
    assert b"use https://" in answer
