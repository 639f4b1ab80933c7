"""TLS files that are renewed halfway, damaged or expired, and what the log says about them."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from etcray.client import Client, UnavailableError
from etcray.client.core.tls import Tls, TlsOptions
from etcray.config.client_tls import notes
from etcray.gateway.tls import reload, validity
from etcray.gateway.tls.reload import ServerTls
from etcray.protocol.spec import ClientTls, ClusterSpec
from etcray_storage.protocol.types import ClusterId
from tests.gateway.local_member import MEMBER_ID
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority, Identity, joined

DAY = 86_400


class Log:
    def __init__(self) -> None:
        self._events: list[tuple[str, dict[str, Any]]] = []

    def note(self, event: str, **fields: Any) -> None:
        self._events.append((event, fields))

    def take(self, event: str, field: str) -> list[str]:
        """And forget all events."""
        events, self._events = self._events, []
        return [fields[field] for name, fields in events if name == event]


class Site:
    """A gateway with files of its own, and a client that it accepts."""

    def __init__(self, folder: Path) -> None:
        self.ca = Authority(folder)
        self.server, self.client = self.ca.issue("server"), self.ca.issue("client")
        self.trusted = joined(folder / "trusted.pem", self.ca.cert)
        self.crl = self.ca.revoke()
        files = {"cert_file": self.server.cert, "key_file": self.server.key}
        self.gateway = ServingGateway(tls=ClientTls(**files, trusted_ca_file=self.trusted, crl_file=self.crl))

    def put(self, client: Identity, port: int = 0) -> None:
        address = f"{self.gateway.host}:{port or self.gateway.port}"
        with Client(address, ca=str(self.ca.cert), cert=client.cert, key=client.key) as kv:
            kv.put("a", "1")

    def logged(self, event: str, field: str) -> list[str]:
        log = Log()
        self.gateway.server.log_to(log.note).poll()
        return log.take(event, field)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(reload, "POLL_SECONDS", 0.0)
    site = Site(tmp_path)
    with site.gateway:
        yield site


@pytest.mark.slow
def test_a_half_finished_renewal_is_logged_and_holds_back_nothing_else(site: Site, tmp_path: Path) -> None:
    renewed = site.ca.issue("renewed")
    shutil.copy(renewed.cert, site.server.cert)
    (warning,) = site.logged("tls_warning", "reason")  # although no client has connected
    assert f"{site.server.key} does not match the certificate {site.server.cert}; still using" in warning
    assert site.logged("tls_warning", "reason") == []
    assert site.gateway.server.tls_warnings == (warning.replace(f"{Path(site.server.key).parent}/", ""),)
    site.put(site.client)
    port = site.gateway.run(site.gateway.server.member_ports.port_of(MEMBER_ID))
    assert port is not None, "a port that opens meanwhile has the previous certificate, too"
    site.put(site.client, port)

    site.ca.revoke(site.client)
    with pytest.raises(UnavailableError, match="revoked"):
        site.put(site.client)
    kept = site.ca.issue("kept")
    site.put(kept)
    shutil.copy(Authority(tmp_path, "next").cert, site.trusted)
    with pytest.raises(UnavailableError, match="unknown CA"):
        site.put(kept)
    assert site.logged("tls_reloaded", "files") == [f"{site.crl},{site.trusted}"]

    shutil.copy(renewed.key, site.server.key)
    assert site.logged("tls_reloaded", "files") == [f"{site.server.key},{site.server.cert}"]


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["missing", "empty", "truncated"])
def test_a_damaged_file_keeps_its_previous_content(site: Site, damage: str) -> None:
    gone = site.ca.issue("gone")
    site.ca.revoke(gone)
    assert site.logged("tls_reloaded", "files") == [site.crl]
    for path in map(Path, (site.server.key, site.trusted, site.crl)):
        content = path.read_bytes()
        path.write_bytes(content[: len(content) // 2] if damage == "truncated" else b"")
        if damage == "missing":
            path.unlink()
        (warning,) = site.logged("tls_warning", "reason")
        assert str(path) in warning.partition("; still using the previous ")[0]
        site.put(site.client)
        with pytest.raises(UnavailableError, match="revoked"):
            site.put(gone)
        path.write_bytes(content)


def test_a_renewal_counts_while_the_revocation_list_is_damaged(site: Site) -> None:
    os.truncate(site.crl, 100)
    renewed = site.ca.issue("renewed")
    shutil.copy(renewed.cert, site.server.cert)
    shutil.copy(renewed.key, site.server.key)
    own = {"cert": site.client.cert, "key": site.client.key}
    with Client(site.gateway.address, server_cert=renewed.cert, **own) as kv:
        kv.put("a", "1")


@pytest.mark.slow
def test_large_bundles_load_without_shared_memory(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcray.support.tls_files.IN_MEMORY", str(tmp_path / "missing"))
    other = Authority(tmp_path, "other")
    joined(Path(site.trusted), *[site.ca.cert] * 200, other.cert)
    joined(Path(site.crl), *[site.crl] * 300, other.revoke())
    site.put(other.issue("last"))


def test_a_refusal_is_logged_with_its_reason_and_peer(site: Site) -> None:
    with pytest.raises(UnavailableError):
        site.put(site.ca.issue("old", days=-1))
    assert site.logged("refused", "peer") == ["127.0.0.1"]
    (reason,) = site.logged("refused", "reason")
    assert reason.endswith("client certificate rejected: certificate has expired")


def test_expiry_is_logged_before_and_after_and_repeated(tmp_path: Path) -> None:
    ca = Authority(tmp_path)  # for two days, as are its lists
    server = ca.issue("server", days=365)
    tls = ClientTls(
        cert_file=server.cert,
        key_file=server.key,
        trusted_ca_file=str(ca.cert),
        crl_file=ca.revoke(form="DER"),
    )
    log, begin, passed = Log(), time.time() + 1, 0.0
    files = ServerTls(tls, lambda: begin + passed)

    def warnings(days: float) -> list[str]:
        nonlocal passed
        passed = days * DAY
        files.poll(log.note)
        return [
            text.replace(f" {tmp_path}/", " ").rsplit(" ", 3)[0] for text in log.take("tls_warning", "reason")
        ]

    assert warnings(0) == warnings(1.7) == []
    assert warnings(1.9) == ["the CA certificate ca.pem expires on", "the revocation list ca.crl expires on"]
    assert warnings(1.91) == []
    expired = ["the CA certificate ca.pem expired on", "the revocation list ca.crl expired on"]
    assert warnings(2.1) == warnings(2.2) == warnings(350) == expired
    assert warnings(352) == ["the server certificate server.pem expires on", *expired]
    assert not files.certificate_problem
    assert warnings(366) == ["the server certificate server.pem expired on", *expired]
    assert "expired on" in files.certificate_problem
    assert warnings(-1)[0] == "the server certificate server.pem is not valid before"
    assert "not valid before" in files.certificate_problem
    assert (warnings(0), files.certificate_problem) == ([], "")


def test_dates_are_read_from_every_certificate_of_a_chain(authority: Authority, tmp_path: Path) -> None:
    late = authority.issue("century", days=36_500, rsa_bits=1024)  # dates after 2049 have another encoding
    chain = Path(joined(tmp_path / "chain.pem", late.cert, authority.cert)).read_bytes()
    found = [*validity.warnings("chain", chain, "CERTIFICATE", time.time() + 3 * DAY)]
    assert [text[: text.index(" on ")] for text in found] == ["chain (number 2 of 2) expired"]
    assert len([*validity.warnings("chain", chain, "CERTIFICATE", time.time() + 36_501 * DAY)]) == 2
    damaged = b"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n"
    assert [*validity.warnings("it", damaged, "CERTIFICATE", 0)] == ["cannot read when it expires"]


def test_up_warns_of_an_expired_server_certificate(authority: Authority, server: Identity) -> None:
    def warnings(identity: Identity) -> list[str]:
        tls = ClientTls(cert_file=identity.cert, key_file=identity.key)
        spec = ClusterSpec(
            name="a", token="", cluster_id=ClusterId(1), members=(), gateways=(), client_tls=tls
        )
        return [*notes(spec)]

    assert warnings(server) == []
    old = authority.issue("lapsed", days=-1)
    (warning,) = warnings(old)
    assert warning.startswith(f"warning: the server certificate {old.cert} expired on 20")


def test_a_client_warns_of_its_own_half_finished_renewal(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    tls = Tls(TlsOptions(cert=site.client.cert, key=site.client.key))
    before = tls.context("https://a:1")
    shutil.copy(site.server.cert, site.client.cert)
    assert tls.context("https://a:1") is before
    assert "does not match the certificate" in caplog.text
