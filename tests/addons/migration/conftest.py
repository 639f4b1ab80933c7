from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray.addons.migration import migrator
from etcray.addons.source import store
from etcray.client import Client
from tests.gateway.serving import ServingGateway


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrator, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(store, "RETRY_SECONDS", 0.05)


@pytest.fixture
def serving() -> Iterator[ServingGateway]:
    with ServingGateway() as gateway:
        yield gateway


@pytest.fixture
def target(serving: ServingGateway) -> Iterator[Client]:
    with Client(serving.address, timeout=30) as client:
        yield client
