"""Both clients, against a real etcd and a gateway of etcray. Each test has an empty store."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray.client import Client
from tests.servers import etcd, gateway, local_server, server

__all__ = ["etcd", "gateway", "local_server", "server"]


@pytest.fixture
def kv(server: str) -> Iterator[Client]:
    with Client(server) as client:
        client.delete("", prefix=True)
        yield client


@pytest.fixture
def local(gateway) -> Iterator[Client]:
    """For what does not depend on the server. Leases of this one end only when they are revoked."""
    with Client(gateway.address) as client:
        client.delete("", prefix=True)
        yield client


@pytest.fixture
def timed(local_server) -> Iterator[Client]:
    """As `local`, for what needs a store with a real clock."""
    with Client(local_server.endpoint) as client:
        client.delete("", prefix=True)
        yield client
