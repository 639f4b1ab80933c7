"""The ports that port 0 picks."""

import socket

import pytest

from etcray.config import gateways
from etcray.errors import OptionsError


def test_they_are_distinct_and_below_those_that_the_kernel_gives_to_connections():
    ports = gateways.free_ports(1_000, "127.0.0.1")
    assert len(set(ports)) == 1_000
    assert max(ports) < 32_768


def test_a_port_in_use_is_not_picked(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        monkeypatch.setattr(gateways, "FREE_PORTS", range(port, port + 1))
        with pytest.raises(OptionsError, match="too few ports"):
            gateways.free_ports(1, "127.0.0.1")
    assert gateways.free_ports(1, "127.0.0.1") == [port]
