"""One browser and one cluster for each module, and a tab for each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.addons.console.browser import Browser, Page, find_browser, launched
from tests.addons.console.served import served_console
from tests.gateway.metrics.served_cluster import ServedCluster


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    if (program := find_browser()) is None:
        pytest.skip("no Chromium: Debian's package chromium-headless-shell has one")
    with launched(program) as browser:
        yield browser


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedCluster]:
    with served_console(tmp_path_factory.mktemp("console")) as cluster:
        yield cluster


@pytest.fixture
def page(browser: Browser, cluster: ServedCluster) -> Iterator[Page]:
    """The console of that cluster."""
    page = browser.open(f"http://{cluster.address}/")
    yield page
    page.close()
    assert not page.errors
