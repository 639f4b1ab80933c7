"""Whose pages may ask: what a browser sends for them, at every kind of route."""

from __future__ import annotations

import pytest

from etcray.gateway.http.origins import ANY, LOCAL, PRIVATE, Origins, is_origin
from etcray.gateway.http.request_head import HeaderFields
from etcray.protocol.spec import DEFAULT_AUTH
from tests.gateway.json_calls import request
from tests.gateway.serving import ServingGateway

STRANGER = "https://games.example.com"


def may(origin: str | None, allowed: str = PRIVATE, site: str = "", host: str = "10.0.0.5:2379") -> bool:
    fields = [("host", host.encode())]
    if origin is not None:
        fields.append(("origin", origin.encode()))
    if site:
        fields.append(("sec-fetch-site", site.encode()))
    return Origins(allowed).refusal(HeaderFields(fields)) is None


@pytest.mark.parametrize(
    "origin",
    [
        None,
        "http://localhost:3000",
        "http://127.0.0.1:8080",
        "http://[::1]:8080",
        "https://192.168.1.7",
        "http://10.0.0.5",
        "http://dashboard",
        "http://dashboard.internal:80",
        "chrome-extension://abcdefgh",
    ],
)
def test_programs_and_pages_of_private_networks_may_ask(origin: str | None) -> None:
    assert may(origin)
    is_local = origin is None or any(word in origin for word in ("localhost", "127.", "::1", "extension"))
    assert may(origin, DEFAULT_AUTH.cors, host="db.example") == is_local


@pytest.mark.parametrize(
    "origin", [STRANGER, "null", "http://8.8.8.8", "file://", "", "http://[", "http://localhost.example.com"]
)
def test_pages_of_anonymous_may_not(origin: str) -> None:
    assert not may(origin)
    assert may(origin, ANY)


def test_pages_of_the_same_site_may_ask_wherever_it_is() -> None:
    assert may("https://etcd.example.com", host="etcd.example.com:2379")
    assert may("https://www.example.com", host="etcd.example.com", site="same-site")
    assert not may("https://www.example.com", host="etcd.example.com", site="cross-site")


def test_a_list_is_the_whole_list() -> None:
    allowed = "https://other.example.com,https://tools.example.com"
    assert may("https://tools.example.com", allowed)
    assert not may("http://localhost:3000", allowed)
    assert may("http://10.0.0.5:80", allowed)
    assert may("http://localhost:3000", f"{allowed},{PRIVATE}")


def test_what_is_no_origin_is_refused_as_an_option() -> None:
    assert all(map(is_origin, ("*", LOCAL, "private", "https://tools.example.com:8443", "http://[::1]:80")))
    assert not any(
        map(is_origin, ("", "tools.example.com", "https://tools.example.com/", "https://a b", "null"))
    )


def test_a_stranger_is_refused_at_every_door(shared_gateway: ServingGateway) -> None:
    upgrade = {
        "connection": "Upgrade",
        "upgrade": "websocket",
        "sec-websocket-version": "13",
        "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
    }
    for method, path, headers in (
        ("OPTIONS", "/v3/kv/range", {}),
        ("POST", "/v3/kv/put", {}),
        ("POST", "/v3/watch", {}),
        ("GET", "/v3/watch", upgrade),
        ("POST", "/sql", {}),
        ("POST", "/tree", {}),
        ("GET", "/health", {}),
    ):
        answer = request(shared_gateway.address, method, path, "", {"origin": STRANGER, **headers})
        assert (answer.status, f"--cors local,{STRANGER}" in answer.body) == (403, True), path
