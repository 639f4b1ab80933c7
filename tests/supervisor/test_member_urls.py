"""The member list gives each member the URL of its own machine."""

from __future__ import annotations

from itertools import permutations

import pytest

from etcray.config.gateway_plan import urls_in_member_order
from etcray.gateway.services.client_urls import deal
from etcray.protocol.spec import GatewaySpec, NodePin


def pin(host):
    return NodePin(hostname=host, address=host)


def listed(gateway_hosts, homes):
    """By member name, the hosts of its URLs."""
    gateways = [
        GatewaySpec(index=n, host=host, port=1, pin=pin(host)) for n, host in enumerate(gateway_hosts)
    ]
    urls = urls_in_member_order(gateways, {name: pin(host) for name, host in homes.items()})
    assert sorted(urls) == sorted(gateway.url for gateway in gateways)
    hosts = dict.fromkeys(homes, "")
    for url, names in zip(urls, deal([(name, name) for name in homes], len(urls)), strict=True):
        for name in names:
            hosts[name] += url.removeprefix("http://")[0]
    return hosts


@pytest.mark.parametrize("hosts", list(permutations("abc")))
def test_every_member_has_the_gateway_of_its_machine(hosts):
    homes = dict(zip(("member2", "member10", "member4"), hosts, strict=True))
    assert listed("abc", homes) == homes


def test_gateways_of_other_machines_are_further_urls():
    assert listed("abcde", {"m1": "e", "m2": "b", "m3": "d"}) == {"m1": "ea", "m2": "bc", "m3": "d"}


def test_a_member_without_a_gateway_takes_none_from_a_later_member():
    assert listed("abc", {"m1": "x", "m2": "a", "m3": "b"}) == {"m1": "c", "m2": "a", "m3": "b"}
