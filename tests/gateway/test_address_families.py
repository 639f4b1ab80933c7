"""A wildcard address serves IPv4 and IPv6 on every kind of port, as in etcd."""

from __future__ import annotations

import socket

import pytest

from etcray.client import Client
from etcray.config.gateways import check_ports, extra_addresses
from etcray.errors import PortInUseError
from etcray.protocol.spec import ClientApi, ListenAddress
from tests.gateway.serving import ServingGateway


@pytest.fixture
def ipv6_port():
    """A port that is taken only for IPv6."""
    try:
        server = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        pytest.skip("this machine has no IPv6")
    with server:
        yield server.getsockname()[1]


def open_ports(gateway, host):
    kinds = ({}, {"is_metrics": True}, {"is_sql": True})
    return [
        gateway.run(gateway.server.open_extra(ListenAddress(host=host, port=0, **kind))) for kind in kinds
    ]


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "::"])
def test_both_families_are_served_and_clients_keep_their_addresses(wildcard, ipv6_port):
    with ServingGateway() as gateway:
        ports = open_ports(gateway, wildcard)
        with Client(f"127.0.0.1:{ports[0]}") as four, Client(f"[::1]:{ports[0]}") as six:
            four.put("a", "1")
            six.put("a", "2")
            peers = {one.peer.address for http in gateway.server.http_servers for one in http.connections}
        assert peers == {"127.0.0.1", "::1"}
        for port in ports:
            for host in peers:
                socket.create_connection((host, port)).close()
    with pytest.raises(PortInUseError):
        check_ports([ListenAddress(host=wildcard, port=ipv6_port)], ClientApi())


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "::"])
def test_a_machine_without_ipv6_serves_ipv4(wildcard, monkeypatch):
    create = socket.socket.__init__

    def without_ipv6(self, family=-1, *arguments, **keywords):
        if family == socket.AF_INET6:
            raise OSError("Address family not supported by protocol")
        create(self, family, *arguments, **keywords)

    monkeypatch.setattr(socket.socket, "__init__", without_ipv6)
    check_ports([ListenAddress(host=wildcard, port=0)], ClientApi())
    with ServingGateway() as gateway, Client(f"127.0.0.1:{open_ports(gateway, wildcard)[0]}") as client:
        client.put("a", "1")


def test_a_wildcard_covers_the_addresses_of_both_families():
    assert not extra_addresses(ClientApi(listen="0.0.0.0:1,[::]:1,[::1]:1,127.0.0.1:1"))
