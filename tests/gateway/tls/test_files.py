"""Unusable TLS files, and reloading of files that change."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path

import pytest

from etcray.client import AsyncClient, Client, UnavailableError
from etcray.client.core import http2, sharing
from etcray.gateway.tls.context import server_context
from etcray.protocol.spec import ClientTls
from etcray.support.tls_files import TlsFileError
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority, Identity, openssl


def test_the_error_names_the_unusable_file(
    server: Identity, client: Identity, ca: str, authority: Authority, tmp_path: Path
) -> None:
    weak = authority.issue("weak", rsa_bits=1024)
    text = tmp_path / "text.pem"
    text.write_text("hello\n")
    locked = tmp_path / "locked.key"
    openssl("ec", "-in", server.key, "-out", locked, "-aes128", "-passout", "pass:secret")
    for tls, message in (
        (
            ClientTls(cert_file="/no/cert", key_file=server.key),
            "cannot read the certificate /no/cert: No",
        ),
        (ClientTls(cert_file=server.cert, key_file="/no/key"), "cannot read the key /no/key: No such"),
        (ClientTls(cert_file=server.cert, key_file=client.key), "client.key does not match the certificate"),
        (ClientTls(cert_file=server.cert, key_file=weak.key), "weak.key does not match the certificate"),
        (ClientTls(cert_file=weak.cert, key_file=weak.key), "weak.pem is too weak for OpenSSL"),
        (
            ClientTls(cert_file=str(text), key_file=server.key),
            "text.pem and .* are not a certificate and",
        ),
        (ClientTls(cert_file=server.cert, key_file=str(locked)), "locked.key are not .* without a password"),
        (
            ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=str(text)),
            "text.pem contains no .*PEM certificate",
        ),
        (
            ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=ca, crl_file=ca),
            "ca.pem contains no valid revocation list",
        ),
    ):
        with pytest.raises(TlsFileError, match=message):
            server_context(tls)


def test_a_client_reports_an_unusable_file_before_it_connects(server: Identity, client: Identity) -> None:
    with pytest.raises(ValueError, match="cannot read the CA certificate /no/ca"):
        Client("127.0.0.1:1", ca="/no/ca")
    with pytest.raises(ValueError, match="does not match"):
        Client("127.0.0.1:1", cert=client.cert, key=server.key)
    with pytest.raises(ValueError, match="both cert and key"):
        Client("127.0.0.1:1", cert=client.cert)


def test_certificates_are_read_anew_for_new_connections(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(Client, "_shares_connections", False)
    old, new = Authority(tmp_path / "old"), Authority(tmp_path / "new")
    before, after = old.issue("server"), new.issue("server")
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    shutil.copy(before.cert, cert)
    shutil.copy(before.key, key)
    with (
        ServingGateway(tls=ClientTls(cert_file=str(cert), key_file=str(key))) as gateway,
        Client(gateway.address, ca=str(old.cert)) as early,
    ):
        early.put("a", "1")
        shutil.copy(after.cert, tmp_path / "next")
        os.replace(tmp_path / "next", cert)  # its key is not there yet: the old pair goes on
        with Client(gateway.address, ca=str(old.cert)) as kv:
            kv.put("a", "2")
        shutil.copy(after.key, key)
        with Client(gateway.address, ca=str(new.cert)) as kv:
            kv.put("a", "3")
        with Client(gateway.address, ca=str(old.cert)) as kv, pytest.raises(UnavailableError):
            kv.put("a", "4")
        early.put("a", "5")  # its connection is as it was


def test_a_revoked_client_cannot_reconnect(server: Identity, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    one = authority.issue("one")
    revoked = authority.revoke()
    tls = ClientTls(
        cert_file=server.cert, key_file=server.key, trusted_ca_file=str(authority.cert), crl_file=revoked
    )
    with ServingGateway(tls=tls) as gateway:
        files = {"server_cert": server.cert, "cert": one.cert, "key": one.key}
        with Client(gateway.address, **files) as kv:
            kv.put("a", "1")
        authority.revoke(one)
        with Client(gateway.address, **files) as kv, pytest.raises(UnavailableError, match="revoked"):
            kv.put("a", "2")


def test_versions_and_suites_are_those_that_were_chosen(server: Identity) -> None:
    files = {"cert_file": server.cert, "key_file": server.key}
    suite = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    context = server_context(ClientTls(**files, max_version="TLS1.2", cipher_suites=(suite,)))
    names = {cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"}
    assert names == {"ECDHE-ECDSA-AES256-GCM-SHA384"}
    assert context.maximum_version.name == "TLSv1_2"


@pytest.mark.parametrize("change", ["its own files", "the server's list"])
def test_a_ray_workers_connection_does_not_hide_a_revoked_certificate(server, tmp_path, monkeypatch, change):
    monkeypatch.setattr(sharing, "_registry", sharing._Registry())
    monkeypatch.setattr(sharing, "outlives_clients", lambda: True)
    authority = Authority(tmp_path)
    good, bad = authority.issue("good"), authority.issue("bad")
    files = {"trusted_ca_file": str(authority.cert), "crl_file": authority.revoke(bad)}
    with ServingGateway(tls=ClientTls(cert_file=server.cert, key_file=server.key, **files)) as gateway:

        def task():
            kv = AsyncClient(gateway.address, server_cert=server.cert, cert=good.cert, key=good.key)
            asyncio.run(kv.put("large", bytes(1_000_000)))

        task()
        task()
        if change == "its own files":
            shutil.copy(bad.cert, good.cert)
            shutil.copy(bad.key, good.key)
        else:
            authority.revoke(good)
            monkeypatch.setattr(http2, "HANDSHAKE_VALID_SECONDS", 0)
        with pytest.raises(UnavailableError, match="revoked"):
            task()
