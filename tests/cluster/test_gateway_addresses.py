"""Where gateways listen, and which addresses they advertise."""

from __future__ import annotations

import socket

import pytest

from etcray.config.gateway_plan import gateways_on
from etcray.config.gateways import compose_gateways, parse_client_urls, parse_listen, plan_gateways
from etcray.protocol.spec import NodePin, client_urls
from etcray.protocol.status import ClusterStatus, GatewayReport, SupervisorReport, nearest_first
from etcray.supervisor.placement.matching import choose_node
from etcray.support.own_address import outer_address
from etcray_storage.protocol.limits import GATEWAYS_MAX
from etcray_storage.protocol.types import ClusterId, MemberId

A, B, C = (NodePin(hostname=name, address=f"10.0.0.{n}") for n, name in enumerate("abc", 1))


def test_an_address_may_be_left_out_and_an_ipv6_one_is_in_brackets() -> None:
    assert parse_listen(None, 1) == ("", 2379)
    assert parse_listen(":2380", 1) == ("", 2380)
    assert parse_listen("[::1]:2379", 1) == ("::1", 2379)
    assert [gateway.endpoint for gateway in compose_gateways(2, "::1", 2379)] == ["[::1]:2379", "[::1]:2380"]


def test_in_a_ray_of_its_own_gateways_take_consecutive_ports_on_loopback() -> None:
    gateways, plan = plan_gateways(3, "", 2379, (), None, ())
    assert plan is None
    assert [gateway.endpoint for gateway in gateways] == [f"127.0.0.1:{port}" for port in (2379, 2380, 2381)]
    chosen = {gateway.port for gateway in plan_gateways(2, "", 0, (), None, ())[0]}
    assert len(chosen) == 2
    assert 0 not in chosen


def test_in_a_joined_ray_each_machine_has_one_on_the_same_port() -> None:
    second_node_of_a = NodePin(hostname="a", address="10.0.0.1", node_name="second")
    gateways, plan = plan_gateways(None, "", 2379, (), A, [A, B, second_node_of_a])
    assert [gateway.endpoint for gateway in gateways] == ["10.0.0.1:2379", "10.0.0.2:2379"]
    assert [(gateway.host, gateway.also) for gateway in gateways] == [
        ("10.0.0.1", "127.0.0.1"),
        ("10.0.0.2", "127.0.0.1"),
    ]
    assert plan is not None
    later = gateways_on(plan, [C, B], gateways)
    assert [gateway.endpoint for gateway in later] == ["10.0.0.2:2379", "10.0.0.3:2379"]
    assert later[0] == gateways[1]
    assert len({gateway.index for gateway in later}) == 2


def test_the_gateway_limit_holds_and_a_lost_gateway_is_replaced_elsewhere() -> None:
    gateways, plan = plan_gateways(2, "", 2379, (), A, [A, B, C])
    assert [gateway.name for gateway in gateways] == ["gateway-10.0.0.1", "gateway-10.0.0.2"]
    assert plan is not None
    assert gateways_on(plan, [C, B, A], gateways) == gateways
    assert [gateway.name for gateway in gateways_on(plan, [A, C], gateways)] == [
        "gateway-10.0.0.1",
        "gateway-10.0.0.3",
    ]


def test_the_number_of_gateways_is_capped() -> None:
    machines = [NodePin(hostname=str(n), address=f"10.0.{n // 250}.{n % 250}") for n in range(1_500)]
    gateways, _ = plan_gateways(None, "", 2379, (), machines[0], machines)
    assert [gateway.index for gateway in gateways] == list(range(GATEWAYS_MAX))


@pytest.mark.parametrize("host", ["0.0.0.0", "0", "::", "0:0::0"])
def test_a_wildcard_address_is_never_advertised(host: str) -> None:
    joined, _ = plan_gateways(None, host, 2379, (), A, [A, B])
    assert [(one.host, one.endpoint) for one in joined] == [(host, "10.0.0.1:2379"), (host, "10.0.0.2:2379")]
    (own,), _ = plan_gateways(1, host, 2379, (), None, ())
    with socket.create_server(
        (own.reached, 0), family=socket.AF_INET6 if ":" in own.reached else socket.AF_INET
    ):
        pass  # it is an address of this machine
    assert own.reached == outer_address(is_ipv6=":" in host)


def test_with_an_explicit_address_all_gateways_run_on_its_machine() -> None:
    gateways, plan = plan_gateways(2, "192.168.7.7", 2379, (), A, [A, B])
    assert plan is None
    assert [(one.endpoint, one.pin) for one in gateways] == [("192.168.7.7:2379", A), ("192.168.7.7:2380", A)]


def test_configured_client_urls_are_advertised() -> None:
    urls = parse_client_urls("http://one.example:2379,http://[fd00::7]:2379")
    gateways, _ = plan_gateways(None, "", 2379, urls, A, [A, B, C])
    told = ["one.example:2379", "[fd00::7]:2379", "one.example:2379"]
    assert [gateway.endpoint for gateway in gateways] == told
    assert [gateway.address for gateway in gateways] == [f"10.0.0.{n}:2379" for n in (1, 2, 3)]
    assert client_urls(gateways) == ("http://one.example:2379", "http://[fd00::7]:2379")
    assert parse_client_urls("https://proxy.example:443") == ("https://proxy.example:443",)


def test_advertising_the_listen_address_equals_the_default() -> None:
    """So members that share the gateway may still get ports of their own."""
    (own,), _ = plan_gateways(1, "localhost", 2379, parse_client_urls("http://localhost:2379"), None, ())
    assert (own.advertised, own.endpoint) == ("", "localhost:2379")
    (forwarded,), _ = plan_gateways(1, "localhost", 2379, parse_client_urls("http://localhost:80"), None, ())
    assert (forwarded.advertised, forwarded.endpoint) == ("localhost:80", "localhost:80")


def reported(address: str, phase: str = "serving") -> GatewayReport:
    return GatewayReport(
        name=address,
        phase=phase,
        problem="",
        restarts=0,
        silent_seconds=0.0,
        process_id=1,
        ray_node="",
        index=0,
        endpoint="db.example:2379",
        address=address,
    )


def test_clients_in_the_same_ray_try_the_local_gateway_first() -> None:
    gateways = (
        reported("10.0.0.1:2379", "refused"),
        reported("10.0.0.2:2379", "opening"),
        reported("10.0.0.3:2379"),
        reported("[fd00::4]:2379"),
    )
    told = nearest_first(cluster_with(gateways), "fd00::4")
    assert told == ["[fd00::4]:2379", "10.0.0.3:2379", "10.0.0.2:2379"]
    assert nearest_first(cluster_with(gateways[:1]), "10.0.0.9") == ["10.0.0.1:2379"]


def cluster_with(gateways: tuple[GatewayReport, ...]) -> ClusterStatus:
    return ClusterStatus(
        name="c",
        cluster_id=ClusterId(1),
        serving=True,
        ready=True,
        leader=MemberId(1),
        endpoints=(),
        members=(),
        gateways=gateways,
        history=None,
        supervisor=SupervisorReport(process_id=1, ray_node=""),
    )


def test_a_gateway_is_created_only_on_the_node_with_its_address() -> None:
    (gateway,), _ = plan_gateways(1, "", 2379, (), A, [A])
    assert gateway.pin is not None
    moved = {"NodeID": "x", "NodeManagerHostname": "a", "NodeManagerAddress": "10.0.0.9", "Alive": True}
    with pytest.raises(LookupError):
        choose_node(gateway.pin, [moved], 0)
