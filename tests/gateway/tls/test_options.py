"""The TLS options of `etcray up` and of the other commands, and how they are stored."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest
import typer.main

from etcray.cli.client_options import ClientOptions
from etcray.cli.cluster.up_options import launch_options
from etcray.cli.main import app
from etcray.config import client_tls
from etcray.config.client_tls import (
    ClientTlsOptions,
    authority_for,
    check_listen,
    settings,
)
from etcray.config.gateways import compose_gateways, with_gateways
from etcray.config.option_table import BLANK_SPEC
from etcray.errors import OptionsError
from etcray.protocol.spec import ClientTls, ClusterSpec, client_urls
from etcray.runtime import ray_private, ray_protection
from etcray.runtime.ray_connection import RaySession
from etcray.support.quantities import with_fields
from etcray_storage.protocol.types import ClusterId
from tests.cli.parsing import parse
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Identity


def chosen(stored: ClientTls | None, options: ClientTlsOptions, directory: Path) -> ClientTls | None:
    tls = client_tls.chosen(stored, options, directory)
    client_tls.check_files(tls)
    return tls


def test_up_takes_etcds_flags_its_environment_and_its_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text(
        "tls-min-version: TLS1.3\nclient-transport-security:\n  cert-file: filed.pem\n  key-file: filed.key\n"
        "  client-cert-auth: true\n  auto-tls: false\n"
    )
    monkeypatch.setenv("ETCD_CERT_FILE", "environment.pem")
    params = parse("up", "--config-file", str(file), "--trusted-ca-file=ca.pem", "--cipher-suites", "A,B")
    said = launch_options(params).client_tls
    assert (said.cert_file, said.key_file, said.trusted_ca_file) == ("environment.pem", "filed.key", "ca.pem")
    assert (said.client_cert_auth, said.auto_tls, said.tls_min_version) == (True, False, "TLS1.3")
    for spelling in ("--auto-tls", "--auto-tls=true"):
        assert parse("up", spelling)["auto_tls"] is True


def test_commands_take_etcdctls_flags_and_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_CACERT", "theirs.pem")
    monkeypatch.setenv("ETCDCTL_KEY", "theirs.key")
    monkeypatch.setenv("ETCRAY_KEY", "ours.key")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "https://a:1")
    at = ClientOptions.out_of(parse("get", "--cert=a.pem", "key"))
    assert at.endpoints == "https://a:1"
    expected = {"ca": "theirs.pem", "cert": "a.pem", "key": "ours.key", "insecure_skip_tls_verify": False}
    assert at.for_client == expected


def test_a_start_without_tls_options_keeps_the_stored_ones(server: Identity, ca: str, tmp_path: Path) -> None:
    said = ClientTlsOptions(cert_file=server.cert, key_file=server.key, trusted_ca_file=ca)
    first = chosen(None, said, tmp_path)
    assert first == ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=ca)
    assert chosen(first, ClientTlsOptions(), tmp_path) == first
    assert chosen(first, ClientTlsOptions(cert_file="", client_cert_auth=False), tmp_path) == first
    newer = chosen(first, ClientTlsOptions(tls_min_version="TLS1.3"), tmp_path)
    assert newer is not None
    assert settings(newer) == settings(first) | {"tls-min-version": "TLS1.3"}
    without = chosen(first, ClientTlsOptions(trusted_ca_file="off"), tmp_path)
    assert without is not None
    assert not without.asks_for_certificates
    assert chosen(first, ClientTlsOptions(cert_file="off"), tmp_path) is None
    assert chosen(None, ClientTlsOptions(cert_file="off", auto_tls=True), tmp_path).is_made
    made = chosen(first, ClientTlsOptions(auto_tls=True), tmp_path)
    assert made is not None
    assert (made.is_made, made.cert_file) == (True, f"{tmp_path}/.tls/cert.pem")
    assert chosen(made, ClientTlsOptions(), tmp_path) == made
    assert chosen(made, ClientTlsOptions(auto_tls=False), tmp_path) is None


def test_invalid_tls_options_are_refused(server: Identity, client: Identity, tmp_path: Path) -> None:
    files = {"cert_file": server.cert, "key_file": server.key}
    cases: list[tuple[dict[str, Any], str]] = [
        ({"cert_file": server.cert}, "--cert-file: TLS needs --cert-file and --key-file, or --auto-tls"),
        ({"trusted_ca_file": "ca.pem"}, "--trusted-ca-file: TLS needs --cert-file"),
        ({"cert_file": server.cert, "key_file": client.key}, "does not match the certificate"),
        ({**files, "tls_min_version": "SSL3"}, "--tls-min-version must be TLS1.2 or TLS1.3, not 'SSL3'"),
        ({**files, "tls_min_version": "TLS1.3", "tls_max_version": "TLS1.2"}, "is below"),
        ({**files, "cipher_suites": "RC4"}, "--cipher-suites: 'RC4' is not one of TLS_ECDHE"),
        ({**files, "client_crl_file": "a.crl"}, "--client-crl-file needs --client-cert-auth"),
        ({**files, "client_cert_file": "a.pem"}, "must be given together"),
    ]
    for said, message in cases:
        with pytest.raises(OptionsError, match=message):
            chosen(None, ClientTlsOptions(**said), tmp_path)
    with pytest.raises(OptionsError, match="give --cert-file and --key-file, or --auto-tls"):
        check_listen("https://127.0.0.1:2379", None)


def test_advertised_urls_use_https(server: Identity) -> None:
    tls = ClientTls(cert_file=server.cert, key_file=server.key)
    plain = compose_gateways(2, "127.0.0.1", 2379, urls=["https://proxy.example:443", "b.example:1"])
    assert client_urls(plain) == ("https://proxy.example:443", "http://b.example:1")
    spec = with_fields(BLANK_SPEC, gateways=plain, client_tls=tls)
    closed = with_gateways(spec, None, [], planned_for=spec).gateways
    assert client_urls(closed) == ("https://proxy.example:443", "https://b.example:1")
    assert [gateway.endpoint for gateway in closed] == list(client_urls(closed))


def test_an_unprotected_joined_ray_gets_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ray_private, "has_token_authentication", lambda: True)
    monkeypatch.setenv("RAY_USE_TLS", "0")
    elsewhere = RaySession(address="10.0.0.1:6379", worker="")
    assert ["does not use TLS" in line for line in ray_protection.notes(elsewhere)] == [True]
    for has_tls in (False, True):
        assert ("values" in next(ray_protection.notes(elsewhere, has_client_tls=has_tls))) != has_tls
    for reached_by_nobody in (
        RaySession(address="127.0.0.1:6379", worker=""),
        RaySession(address="10.0.0.1:6379", worker="", is_own=True),
    ):
        assert not [*ray_protection.notes(reached_by_nobody)]
    monkeypatch.setenv("RAY_USE_TLS", "1")
    assert not [*ray_protection.notes(elsewhere)]
    assert "no token" in ray_protection.exposure(asks_for_token=False, is_encrypted=True)


def test_a_cluster_keeps_its_certificate_authority() -> None:
    tls = ClientTls(cert_file="", key_file="")
    spec = ClusterSpec(name="a", token="", cluster_id=ClusterId(1), members=(), gateways=())
    assert authority_for(spec) is None
    closed = msgspec.structs.replace(spec, client_tls=tls)
    made = authority_for(closed)
    assert made is not None
    assert made.key not in repr(made)
    for one in (spec, closed):
        assert authority_for(msgspec.structs.replace(one, authority=made)) is made


def test_commands_go_over_tls(
    closed: ServingGateway, ca: str, client: Identity, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    command = typer.main.get_command(app)
    files = [f"--cacert={ca}", f"--cert={client.cert}", f"--key={client.key}"]
    command.main(["put", "cli", "1", f"--endpoints={closed.address}", *files], standalone_mode=False)
    command.main(["get", "cli", f"--endpoints=https://{closed.address}", *files], standalone_mode=False)
    assert capfdbinary.readouterr().out == b"OK\ncli\n1\n"
    with pytest.raises(OptionsError, match="cannot read the CA certificate /no/ca"):
        command.main(["get", "cli", "--cacert=/no/ca"], standalone_mode=False)
