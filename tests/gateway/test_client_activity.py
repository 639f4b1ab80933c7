"""A gateway tells clients from scrapes and health checks, which must not keep its machine from being idle."""

from __future__ import annotations

import socket
from contextlib import closing
from http.client import HTTPConnection

from etcray import Client
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for


def test_only_clients_count():
    with ServingGateway() as gateway:

        def activity():
            counters = gateway.call(gateway.server.counters)
            return counters.connections, counters.has_clients, counters.requests

        def get(path):
            web.request("GET", path)
            web.getresponse().read()

        address = (gateway.host, gateway.port)
        with closing(HTTPConnection(*address, timeout=60)) as web, socket.create_connection(address):
            for path in ("/metrics/gateway", "/health", "/readyz?verbose"):
                get(path)
            wait_for(lambda: activity() == (2, False, 0))
            get("/version")
            assert activity() == (2, True, 1)
        wait_for(lambda: activity() == (0, False, 1))
        with Client(gateway.address, timeout=60) as client:
            client.put("key", "value")
            assert activity() == (1, True, 2)
        wait_for(lambda: activity() == (0, False, 2))
