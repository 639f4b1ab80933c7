"""The advice for a port that is taken can be followed, and changes nothing but that port."""

from __future__ import annotations

import re
import shlex
import socket

import pytest
from msgspec.structs import replace

from etcray.config import gateways
from etcray.errors import PortInUseError
from etcray.protocol.spec import ClientApi, ListenAddress

HOST = "127.0.0.1"


def addresses_of(api: ClientApi) -> list[ListenAddress]:
    count = api.gateways or 1
    first = [ListenAddress(host=HOST, port=gateways.parse_listen(api.listen or None, count)[1])]
    return [
        replace(one, port=one.port + offset)
        for one in (*first, *gateways.extra_addresses(api))
        for offset in range(1 if one.is_metrics else count)
    ]


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("listen", ""),
        ("listen", ":{port}"),
        ("listen", "127.0.0.1:{port}"),
        ("listen", "127.0.0.1:{other},http://127.0.0.1:{port}/"),
        ("listen_client_http_urls", "http://127.0.0.1:{port}"),
        ("listen_metrics_urls", "http://127.0.0.1:{port}"),
        ("listen_sql", "127.0.0.1:{port}"),
    ],
)
def test_the_advice_keeps_the_hosts_and_works(field, text, count, monkeypatch) -> None:
    other = gateways.free_ports(1, HOST)[0]
    port = other + 20
    monkeypatch.setattr(gateways, "PORT_DEFAULT", port if not text else other)
    api = ClientApi(gateways=count, **{field: text.format(port=port, other=other)})
    with socket.create_server((HOST, port)):
        with pytest.raises(PortInUseError, match=f"listens on {HOST}:{port}. Choose") as refusal:
            gateways.check_ports(addresses_of(api), api)
        flag, value = shlex.split(str(refusal.value).split("`")[1])
        assert flag == "--" + field.replace("_", "-")
        assert re.fullmatch((text or ":{port}").format(port=r"\d+", other=other), value)
        followed = replace(api, **{field: value})
        gateways.check_ports(addresses_of(followed), followed)
