"""Computes the addresses that gateways listen on and advertise.

In a Ray that etcray started, or if `--listen` names a host, `--gateways` gateways listen on consecutive
ports. Otherwise each machine of the joined Ray has one gateway, all on the same port, like Ray Serve's
proxies, so every client has a local one.

A gateway advertises its reachable address, or the one from `--advertise-client-urls`. The wildcard addresses
0.0.0.0 and [::] are never advertised, because clients cannot connect to them.
"""

from __future__ import annotations

import errno
import re
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from operator import attrgetter
from typing import Final

import msgspec

from etcray.config.gateway_plan import LOOPBACK, compose_gateway, gateways_on
from etcray.config.option_types import AUTO
from etcray.errors import OptionsError, PortInUseError
from etcray.protocol.spec import (
    ClientApi,
    ClusterSpec,
    GatewayPlan,
    GatewaySpec,
    ListenAddress,
    NodePin,
    client_urls,
    endpoint_of,
)
from etcray.support.listening import bound_socket, is_every_address
from etcray.support.own_address import is_loopback
from etcray.support.shell import shell_word
from etcray_storage.protocol.limits import GATEWAYS_MAX

PORTS_TRIED_MAX: Final = 100
"""How many ports after a taken one are tried for the advice."""
_PORT_IN_URL: Final = re.compile(r":(\d+)/?\s*(?:,|$)")

FREE_PORTS: Final = range(20_000, 30_000)
"""The range from which port 0 is chosen. By default it lies between Ray's worker ports and the kernel's
ephemeral ports, either of which Ray could take before the gateway has started."""
PORT_DEFAULT: Final = 2379
_PLANNED_BY: Final = attrgetter(
    "client_api.listen", "client_api.gateways", "client_api.advertise_client_urls", "placement.gateways_on"
)


# --- options ----------------------------------------------------------------------------------


def parse_listen(listen: str | None, gateways: int) -> tuple[str, int]:
    """The main address of the first gateway. The host is empty if none is given; `plan_gateways` then chooses
    it. Raises OptionsError."""
    if listen in (None, AUTO):
        return "", PORT_DEFAULT
    main = _addresses("listen", str(listen), gateways)[0]
    return main.host, main.port


def _addresses(flag: str, text: str, gateways: int = 1) -> list[ListenAddress]:
    """Parses a list of addresses, and sorts the best for remote clients first: with TLS, and not loopback.
    Raises OptionsError."""
    found = []
    for url in map(str.strip, text.split(",")):
        host, colon, port_text = re.sub(r"^https?://|/$", "", url).rpartition(":")
        is_bare_ipv6 = ":" in host and not (host.startswith("[") and host.endswith("]"))
        if not colon or not port_text.isdecimal() or is_bare_ipv6:
            raise OptionsError(
                f"--{flag} must be HOST:PORT, such as 127.0.0.1:2379 or http://[::1]:2379, not {url!r}"
            )
        port = int(port_text)
        if port + gateways - 1 > 65535:
            raise OptionsError(f"--{flag} {url}: {gateways} gateways need ports up to {port + gateways - 1}")
        is_secure = not url.startswith("http://")
        found.append(ListenAddress(host=host.strip("[]"), port=port, is_secure=is_secure))
    return sorted(
        found, key=lambda one: (not one.is_secure, not is_every_address(one.host), is_loopback(one.host))
    )


def extra_addresses(api: ClientApi) -> tuple[ListenAddress, ...]:
    """The gateways' addresses other than the main one. If the cluster uses TLS, so do these, except for those
    given with http://. Raises OptionsError."""
    count = api.gateways or 1
    main, *more = _addresses("listen", api.listen or f":{PORT_DEFAULT}", count)
    if api.listen_client_http_urls:
        more += _addresses("listen-client-http-urls", api.listen_client_http_urls, count)
    if api.listen_metrics_urls:
        metrics = _addresses("listen-metrics-urls", api.listen_metrics_urls)
        more += [msgspec.structs.replace(one, is_metrics=True) for one in metrics]
    if api.listen_sql:
        sql = _addresses("listen-sql", api.listen_sql, count)
        more += [msgspec.structs.replace(one, is_sql=True) for one in sql]
    found = [main]
    for one in more:
        if not one.host or not one.port:
            raise OptionsError(f"an additional listen address needs a host and a port, not {one.endpoint!r}")
        if not any(_covers(other, one) for other in found):
            found.append(one)
    return tuple(found[1:])


def _covers(wide: ListenAddress, narrow: ListenAddress) -> bool:
    """Whether a socket at the first address serves the second as well."""
    has_host = wide.host == narrow.host or is_every_address(wide.host)
    return has_host and msgspec.structs.replace(wide, host=narrow.host) == narrow


def parse_client_urls(urls: str | Sequence[str] | None) -> tuple[str, ...]:
    """The HOST:PORTs of `--advertise-client-urls`, without those that no client can connect to, such as
    0.0.0.0. Raises OptionsError."""
    return tuple(url for url, is_usable in _client_urls(urls) if is_usable)


def _client_urls(urls: str | Sequence[str] | None) -> Iterator[tuple[str, bool]]:
    if not urls or urls == AUTO:
        return
    from etcray.client.core.retry import parse_endpoints

    try:
        told = parse_endpoints(urls)
    except ValueError as error:
        raise OptionsError(f"--advertise-client-urls: {error}") from error
    for endpoint in told:
        host, _, port = endpoint.removeprefix("https://").rpartition(":")
        if not host or not port.isdecimal() or not 0 < int(port) <= 65535:
            raise OptionsError(
                f"--advertise-client-urls must be comma-separated http://HOST:PORT URLs, not {endpoint!r}"
            )
        yield endpoint, not is_every_address(host.strip("[]"))


def notes(spec: ClusterSpec) -> Iterator[str]:
    """Warnings to print at the start."""
    if spec.client_api.listen_sql and not spec.has_history:
        yield "warning: queries to --listen-sql will fail, because this cluster runs with --no-history"
    if spec.client_api.gateway_idle_seconds and spec.gateway_plan is None:
        yield "warning: --gateway-idle-timeout has no effect without a gateway per machine of a joined Ray"
    for url, is_usable in _client_urls(spec.client_api.advertise_client_urls):
        if not is_usable:
            instead = ", ".join(client_urls(spec.gateways))
            yield f"warning: clients cannot reach {url} of --advertise-client-urls; advertising {instead}"


# --- planning gateways ------------------------------------------------------------------------


def plan_gateways(
    count: int | None,
    host: str,
    port: int,
    urls: tuple[str, ...],
    here: NodePin | None,
    machines: Sequence[NodePin],
) -> tuple[tuple[GatewaySpec, ...], GatewayPlan | None]:
    """The initial gateways, and the plan for machines that join later (None if they get no gateway).

    `here` is this machine in a joined Ray, or None in a Ray that etcray started. `machines` are the machines
    that may have a gateway. Raises OptionsError."""
    if here is None or (host and not is_every_address(host)):
        return compose_gateways(count or 1, host or LOOPBACK, port, here, urls), None
    if not machines:
        raise OptionsError("--gateways-on matches no live Ray node")
    port = port or free_ports(1, host or here.address)[0]
    plan = GatewayPlan(host=host, port=port, limit=count or GATEWAYS_MAX, client_urls=urls)
    return gateways_on(plan, machines, ()), plan


def with_gateways(
    spec: ClusterSpec, here: NodePin | None, machines: Sequence[NodePin], *, planned_for: ClusterSpec | None
) -> ClusterSpec:
    """The spec with the gateways that its settings ask for. They keep their addresses if they were
    `planned_for` a spec that asks for the same. Raises OptionsError."""
    gateways, plan, api = spec.gateways, spec.gateway_plan, spec.client_api
    if planned_for is None or _PLANNED_BY(planned_for) != _PLANNED_BY(spec):
        host, port = parse_listen(api.listen or None, api.gateways or 1)
        urls = parse_client_urls(api.advertise_client_urls)
        gateways, plan = plan_gateways(api.gateways, host, port, urls, here, machines)
    replace, is_secure = msgspec.structs.replace, spec.client_tls is not None
    gateways = tuple(replace(one, is_secure=is_secure) for one in gateways)
    return replace(spec, gateways=gateways, gateway_plan=plan and replace(plan, is_secure=is_secure))


def compose_gateways(
    count: int, host: str, port: int, pin: NodePin | None = None, urls: Sequence[str] = ()
) -> tuple[GatewaySpec, ...]:
    """Gateways on consecutive ports, or on free ports if `port` is 0. Free ports are chosen here, not by the
    gateway, so that a restarted gateway keeps its address."""
    ports = range(port, port + count) if port else free_ports(count, host)
    return tuple(compose_gateway(index, host, port, pin, urls) for index, port in enumerate(ports))


# --- ports ------------------------------------------------------------------------------------


def free_ports(count: int, host: str) -> list[int]:
    """The next free ports after a random one. Raises OptionsError if this machine cannot bind `host`."""
    found: list[int] = []
    first = secrets.choice(FREE_PORTS)
    for port in chain(range(first, FREE_PORTS.stop), range(FREE_PORTS.start, first)):
        if len(found) == count:
            break
        with suppress(PortInUseError):
            _try_port(host, port, reuses_address=False)
            found.append(port)
    if len(found) < count:
        raise OptionsError(f"too few ports from {FREE_PORTS[0]} to {FREE_PORTS[-1]} are free on {host}")
    return found


def check_extra_addresses(spec: ClusterSpec, here: Sequence[GatewaySpec]) -> None:
    """Checks the additional addresses of `here`, this machine's gateways. Raises like `check_ports`."""
    for one in spec.extra_addresses if spec.gateway_plan is not None else ():
        if not is_every_address(one.host) and not is_loopback(one.host):
            raise OptionsError(
                f"each machine has a gateway, and only one of them can listen on {one.endpoint}: use "
                "0.0.0.0 or 127.0.0.1, or give --listen an address of this machine"
            )
    taken: list[GatewaySpec | ListenAddress] = list(here)
    for one in [one for gateway in here for one in spec.extra_addresses_of(gateway)]:
        for other in taken:
            is_wide = is_every_address(one.host) or is_every_address(other.host)
            if one.port == other.port and (one.host == other.host or is_wide):
                raise OptionsError(f"{one.endpoint} is needed twice: gateways take consecutive ports")
        check_ports([one], spec.client_api)
        taken.append(one)


def check_ports(gateways: Iterable[GatewaySpec | ListenAddress], api: ClientApi) -> None:
    """Tries to bind each address on this machine. Raises PortInUseError if a port is taken, and OptionsError
    for any other failure. `api` has the options that gave the addresses."""
    for gateway in gateways:
        try:
            _try_port(gateway.host, gateway.port, reuses_address=True)
        except PortInUseError as error:
            raise PortInUseError(f"{error}. {_other_port(api, gateway.host, gateway.port)}") from error


def _other_port(api: ClientApi, host: str, taken: int) -> str:
    """Advice with a free port in place of `taken`. It changes nothing else in the option, because the hosts
    there decide where the gateways run. The process that has the port may be a serving cluster."""
    count = api.gateways or 1
    options = {
        "listen": api.listen if api.listen not in ("", AUTO) else f":{PORT_DEFAULT}",
        "listen-client-http-urls": api.listen_client_http_urls,
        "listen-metrics-urls": api.listen_metrics_urls,
        "listen-sql": api.listen_sql,
    }
    given = [(flag, int(port)) for flag, text in options.items() for port in _PORT_IN_URL.findall(text)]
    below = [(flag, port) for flag, port in given if port <= taken < port + count]
    flag, old = max(below, key=lambda one: one[1], default=given[0])
    planned = {port + offset for _, port in given for offset in range(count)}
    for new in range(taken + 1, min(taken + PORTS_TRIED_MAX, 65536 - count + 1)):
        if all(port not in planned and _is_free(host, port) for port in range(new, new + count)):
            value = re.sub(rf":0*{old}(?=/?\s*(,|$))", f":{new}", options[flag])
            return f"Choose another port, such as with `--{flag} {shell_word(value)}`"
    return f"Choose another port in --{flag}"


def _is_free(host: str, port: int) -> bool:
    try:
        bound_socket(host, port, reuses_address=True).close()
    except OSError:
        return False
    return True


def _try_port(host: str, port: int, *, reuses_address: bool) -> None:
    try:
        bound_socket(host, port, reuses_address=reuses_address).close()
    except OSError as error:
        where = endpoint_of(host, port)
        if error.errno == errno.EADDRINUSE:
            raise PortInUseError(f"another process listens on {where}") from error
        raise OptionsError(f"cannot listen on {where}: {error.strerror or error}") from error
