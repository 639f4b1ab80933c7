"""The files of the console, without a browser."""

from __future__ import annotations

import http.client
import re
from pathlib import Path
from typing import NamedTuple

import pytest

import etcray.addons.console
from etcray import Client
from etcray.protocol.spec import ClientTls
from tests.addons.console.browser import Browser
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority

pytestmark = pytest.mark.slow

FILES = Path(etcray.addons.console.__file__).parent / "static"
BYTES_MAX = 300_000


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


def get(address: str, path: str, **headers: str) -> Answer:
    connection = http.client.HTTPConnection(address, timeout=10)
    try:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return Answer(response.status, response.headers, response.read())
    finally:
        connection.close()


def test_the_console_is_small_and_loads_nothing_from_elsewhere() -> None:
    files = [path for path in FILES.rglob("*") if path.is_file()]
    assert sum(path.stat().st_size for path in files) < BYTES_MAX
    texts = [path.read_text().replace("http://www.w3.org/", "") for path in files]
    assert not [address for text in texts for address in re.findall(r"https?://[^\s\"'`]+", text)]


def test_other_sites_can_neither_frame_the_console_nor_add_to_it(cluster: ServedCluster) -> None:
    for path, kind in (
        ("/", "text/html"),
        ("/console/main.js", "text/javascript"),
        ("/console/style.css", "text/css"),
    ):
        answer = get(cluster.address, path)
        assert answer.status == 200
        assert (answer.headers["content-type"] or "").startswith(kind)
        policy = answer.headers["content-security-policy"]
        assert "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy
        assert answer.headers["x-content-type-options"] == "nosniff"


def test_a_file_is_sent_once(cluster: ServedCluster) -> None:
    tag = get(cluster.address, "/console/main.js").headers["etag"]
    again = get(cluster.address, "/console/main.js", **{"if-none-match": tag})
    assert (again.status, again.body) == (304, b"")


def test_paths_outside_the_console_are_not_served(cluster: ServedCluster) -> None:
    for path in (
        "/console/",
        "/console/nothing.js",
        "/console/../pages.py",
        "/console/%2e%2e/pages.py",
        "/consol",
    ):
        assert get(cluster.address, path).status == 404


def test_the_console_works_over_tls(browser: Browser, tmp_path: Path) -> None:
    """With TLS, browsers use HTTP/2, and open a separate connection for watches."""
    authority = Authority(tmp_path)
    server = authority.issue("server")
    tls = ClientTls(cert_file=server.cert, key_file=server.key)
    with (
        ServingGateway(tls=tls) as gateway,
        Client(f"https://{gateway.address}", ca=str(authority.cert)) as client,
    ):
        client.put("/a", "one")
        page = browser.open(f"https://{gateway.address}/#/keys?key=/a")
        page.wait_for_text("one", "pre.value")
        client.put("/a", "two")
        page.wait_for_text("two", "pre.value")
        page.close()
