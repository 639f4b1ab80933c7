"""Which machines a guarded gateway serves. Each loopback address stands for one, and 127.0.0.1 is its own."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress

import pytest

from etcray.gateway import admission
from etcray.protocol.spec import ListenAddress
from etcray_storage.proto import rpc_pb2 as rpc
from tests.gateway.local_member import MEMBER_ID
from tests.gateway.serving import ServingGateway
from tests.gateway.test_auth import CHEAP, change, login, populate
from tests.waiting import wait_for

OWN, STRANGER = "127.0.0.1", "127.0.0.9"
MACHINES = [f"127.0.0.{number}" for number in range(2, 6)]


class Ray:
    def __init__(self) -> None:
        self.nodes: frozenset[str] | None = frozenset()
        self.answers = threading.Event()
        self.answers.set()

    def __call__(self) -> frozenset[str] | None:
        self.answers.wait()
        return self.nodes


@pytest.fixture
def ray() -> Ray:
    return Ray()


@pytest.fixture
def gateway(ray: Ray, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServingGateway]:
    monkeypatch.setattr(admission, "is_loopback", lambda _address: False)
    for name in ("PAUSE_SECONDS", "LOGINS_SECONDS"):
        monkeypatch.setattr(admission, name, 0.005)
    with ServingGateway(client_auth=CHEAP, find_nodes=ray) as serving:
        yield serving
        ray.answers.set()


def connect(source: str, port: int) -> socket.socket:
    return socket.create_connection((OWN, port), 10, (source, 0))


def answers(connection: socket.socket) -> bool:
    with suppress(ConnectionError):
        connection.sendall(b"GET /version HTTP/1.1\r\nHost: here\r\n\r\n")
        return bool(connection.recv(4096))
    return False


def is_served(source: str, port: int) -> bool:
    with suppress(ConnectionError), connect(source, port) as connection:
        return answers(connection)
    return False


@pytest.mark.parametrize("seed", range(3))
def test_only_nodes_guests_and_users_are_served_at_any_port(gateway: ServingGateway, ray: Ray, seed: int):
    rng, guard = random.Random(seed), gateway.server.admission
    ports = [gateway.port, gateway.run(gateway.server.member_ports.port_of(MEMBER_ID))]
    populate(gateway)
    has_logins, guests = True, set()
    for _ in range(12):
        step = rng.choice(("nodes", "nodes", "logins", "logins", "guest"))
        if step == "nodes":
            ray.nodes = frozenset(rng.sample(MACHINES, rng.randrange(3)))
        elif step == "guest":
            guests.add(rng.choice(MACHINES))
            gateway.call(guard.add_guests, guests)
        elif has_logins:
            change(gateway, "AuthDisable", rpc.AuthDisableRequest(), login(gateway, "root", "root-canary"))
        else:
            change(gateway, "AuthEnable", rpc.AuthEnableRequest())
        has_logins ^= step == "logins"
        wait_for(lambda: is_served(STRANGER, gateway.port) == has_logins)  # noqa: B023
        for machine in (OWN, *MACHINES):
            expected = has_logins or machine in {OWN, *ray.nodes, *guests}
            assert is_served(machine, rng.choice(ports)) == expected, (step, machine)


def test_disabling_authentication_cuts_off_strangers_only(gateway: ServingGateway, ray: Ray):
    root = populate(gateway)
    ray.nodes = frozenset(MACHINES)
    with connect(STRANGER, gateway.port) as stranger, connect(MACHINES[0], gateway.port) as node:
        assert answers(stranger)
        assert answers(node)
        change(gateway, "AuthDisable", rpc.AuthDisableRequest(), root)
        wait_for(lambda: not is_served(STRANGER, gateway.port))
        with suppress(ConnectionError):
            while stranger.recv(4096):
                pass
        assert answers(node)


def test_known_nodes_are_served_while_rays_head_is_down(gateway: ServingGateway, ray: Ray, monkeypatch):
    ray.nodes = frozenset(MACHINES)
    assert is_served(MACHINES[0], gateway.port)
    ray.nodes = None
    assert not is_served(STRANGER, gateway.port)
    monkeypatch.setattr(admission, "LOOKUP_SECONDS_MAX", 0.05)
    ray.answers.clear()
    assert not is_served(STRANGER, gateway.port)
    assert is_served(MACHINES[1], gateway.port)


def test_a_guest_expires_and_a_named_address_is_open(gateway: ServingGateway, monkeypatch):
    monkeypatch.setattr(admission, "GUEST_SECONDS", 0.0)
    gateway.call(gateway.server.admission.add_guests, [STRANGER])
    assert not is_served(STRANGER, gateway.port)
    events = []
    gateway.server.log_to(lambda event, **fields: events.append((event, fields.get("peer")))).poll()
    assert ("refused", STRANGER) in events
    assert is_served(STRANGER, gateway.run(gateway.server.open_extra(ListenAddress(host=OWN, port=0))))
