"""Turns a gateway plan into gateways on the machines of a Ray cluster, with their listen and client URLs."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from etcray.protocol.spec import GatewayPlan, GatewaySpec, NodePin, client_urls, endpoint_of
from etcray.support.listening import is_every_address
from etcray.support.own_address import is_loopback, outer_address

LOOPBACK: Final = "127.0.0.1"


def gateways_on(
    plan: GatewayPlan, nodes: Iterable[NodePin], present: Sequence[GatewaySpec]
) -> tuple[GatewaySpec, ...]:
    """One gateway for each machine, up to the limit. Existing gateways stay while their machine is in
    `nodes`."""
    machines = {
        node.address: NodePin(hostname=node.hostname, address=node.address, is_exact=True) for node in nodes
    }
    gateways = [one for one in present if one.pin is not None and one.pin.address in machines]
    served = {one.reached for one in gateways}
    taken = {one.index for one in gateways}
    numbers = (number for number in itertools.count() if number not in taken)
    for address, pin in machines.items():
        if len(gateways) < plan.limit and address not in served:
            host = plan.host or address
            one = compose_gateway(next(numbers), host, plan.port, pin, plan.client_urls)
            gateways.append(msgspec.structs.replace(one, is_secure=plan.is_secure))
    return tuple(gateways)


def compose_gateway(
    index: int, host: str, port: int, pin: NodePin | None, urls: Sequence[str]
) -> GatewaySpec:
    reached, also = host, ""
    if is_every_address(host):
        reached = pin.address if pin is not None else outer_address(is_ipv6=":" in host)
    elif pin is not None and pin.is_exact and not is_loopback(host):
        also = LOOPBACK
    told = urls[index % len(urls)] if urls else ""
    if told.removeprefix("https://") == endpoint_of(reached, port):
        told = ""  # etcd's configurations always advertise a URL, often the gateway's own
    return GatewaySpec(
        index=index, host=host, also=also, port=port, pin=pin, reached=reached, advertised=told
    )


def urls_in_member_order(
    gateways: Sequence[GatewaySpec], homes: Mapping[str, NodePin | None]
) -> tuple[str, ...]:
    """Order the gateways' URLs so that each member gets one on its own machine, where possible. Gateways
    assign these URLs to the members sorted by name. `homes` maps member names to machines."""
    left = list(client_urls(gateways))
    places: list[str | None] = [None] * len(left)
    for place, (_, home) in zip(range(len(left)), sorted(homes.items()), strict=False):
        beside = (one.url for one in gateways if home and one.pin and one.pin.address == home.address)
        if (url := next((url for url in beside if url in left), None)) is not None:
            places[place] = url
            left.remove(url)
    return tuple(url or left.pop(0) for url in places)
