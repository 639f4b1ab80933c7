"""A proxy keeps the client's connection open, but passes nothing on. New connections work."""

from __future__ import annotations

import threading
from contextlib import suppress

import pytest

from etcray.client import EtcrayError
from tests.addons.migration.support import Proxy
from tests.waiting import wait_for


class SilentProxy(Proxy):
    def __init__(self, address):
        self._silenced, self._ends = [], threading.Event()
        super().__init__(address)
        self.drops_answer = lambda: threading.current_thread() in self._silenced and self._ends.wait()

    def silence(self):
        self._silenced = self._threads[1:]

    def __exit__(self, *error):
        self._ends.set()
        super().__exit__(*error)


@pytest.fixture
def proxy(gateway, monkeypatch):
    monkeypatch.setattr("etcray.client.core.http2.PING_SECONDS", 0.5)
    monkeypatch.setattr("etcray.client.core.http2.PING_ANSWER_SECONDS", 0.5)
    with SilentProxy(gateway.address) as made:
        yield made


def eventually(read):
    def attempt():
        with suppress(EtcrayError):
            return read()

    return wait_for(attempt, "an answer on a new connection")


def test_calls_that_give_up_before_a_ping_is_due_get_a_new_connection(proxy, make_client, gateway):
    make_client(gateway.address).put("silent/a", "1")
    client = make_client(proxy.address, timeout=0.3)
    eventually(lambda: client.get("silent/a"))
    proxy.silence()
    assert eventually(lambda: client.get("silent/a")).value == b"1"


def test_a_watch_goes_on(proxy, make_client, gateway):
    with make_client(proxy.address).watch("silent/b") as watch:
        proxy.silence()
        make_client(gateway.address).put("silent/b", "1")
        assert next(watch).kv.value == b"1"


@pytest.mark.slow
def test_a_cached_view_goes_on(proxy, make_client, gateway):
    direct = make_client(gateway.address)
    direct.put("silent/c/key", "old")
    view = eventually(lambda: make_client(proxy.address, timeout=0.3).cached("silent/c/", max_staleness=0.1))
    eventually(lambda: view.get("silent/c/key"))
    proxy.silence()
    direct.put("silent/c/key", "new")
    eventually(lambda: view.get("silent/c/key").value == b"new" or None)


@pytest.mark.slow
def test_a_lease_is_renewed_again(proxy, make_client, monkeypatch):
    monkeypatch.setattr("etcray.client.core.leases.RENEWALS_PER_TTL", 600)
    monkeypatch.setattr("etcray.client.core.leases.ATTEMPTS_PER_TTL", 600)
    with make_client(proxy.address).session(ttl=120) as session:
        proxy.silence()
        promised = session.lease.deadline
        wait_for(lambda: session.lease.deadline > promised + 0.6 or None, "a renewal on a new connection")
