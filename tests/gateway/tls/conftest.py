"""One authority, and a gateway that has a certificate from it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray.protocol.spec import ClientTls
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority, Identity


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="session")
def ca(authority: Authority) -> str:
    """Its own certificate."""
    return str(authority.cert)


@pytest.fixture(scope="session")
def server(authority: Authority) -> Identity:
    return authority.issue("server")


@pytest.fixture(scope="session")
def client(authority: Authority) -> Identity:
    return authority.issue("client")


@pytest.fixture(scope="session")
def secure(server: Identity) -> Iterator[ServingGateway]:
    """Anybody may come who speaks TLS."""
    with ServingGateway(tls=ClientTls(cert_file=server.cert, key_file=server.key)) as gateway:
        yield gateway


@pytest.fixture(scope="session")
def closed(server: Identity, ca: str) -> Iterator[ServingGateway]:
    """Only who has a certificate from the authority."""
    tls = ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=ca)
    with ServingGateway(tls=tls) as gateway:
        yield gateway
