"""Answers a command that names its cluster through a gateway, because joining Ray takes about a second.

The gateway is one that this machine has recorded. A command joins Ray only if that gives no answer: with
`--address`, if authentication is enabled, or if the gateway or the supervisor is down.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import msgspec
import typer

from etcray.cli.client_options import client_of
from etcray.cli.options import Running
from etcray.client import Client
from etcray.client.core import sockets
from etcray.client.core.plain_http import Exchange
from etcray.client.errors import EtcrayError
from etcray.client.sql import answer_of
from etcray.errors import OptionsError
from etcray.health import kinds
from etcray.launching import finding, survivors
from etcray.operations import listing
from etcray.protocol import gateway_view
from etcray.protocol.status import ClusterStatus, from_json
from etcray.runtime import run_file

SECONDS: Final = 1.0
"""How long the gateway may take before Ray is joined."""

Result = TypeVar("Result")


def ask(at: Running, use: Callable[[ClusterStatus, Client], Result]) -> Result | None:
    """Call `use` with the supervisor's status and a client of the gateway. Returns None if the command has to
    join Ray, also if a request of `use` fails."""
    if at.address is not None:
        return None
    name, is_guessed = (at.given_name, False) if at.given_name else listing.name_without_ray(None)
    result = None if is_guessed else _ask(name, use)
    if result is not None and at.given_name is None and name != listing.DEFAULT_NAME:
        typer.echo(f"using cluster {name}", err=True)
    return result


def status_of(name: str) -> ClusterStatus | None:
    return _ask(name, lambda status, _: status)


def get(client: Client, path: str, seconds: float) -> bytes:
    """Raises EtcrayError."""
    return answer_of(Exchange(client.endpoints[0], client._tls, seconds), "GET", path, ())[1]


def _ask(name: str, use: Callable[[ClusterStatus, Client], Result]) -> Result | None:
    record, gateways = run_file.read(name), survivors.recorded(name)
    cluster_id = record.cluster_id if record is not None and finding.may_run(record) else 0
    endpoint = next(iter(gateways.certain or (gateways.endpoints if cluster_id else ())), None)
    if endpoint is None:
        return None
    url = endpoint if sockets.is_secure(endpoint) else f"http://{endpoint}"
    tls = {key: value for key, value in gateways.tls._asdict().items() if value}
    try:
        with client_of(url, "--endpoints", SECONDS, tls) as client:
            supervised = gateway_view.decode_view(get(client, gateway_view.PATH, SECONDS)).supervised
            if supervised is None or "tuning" not in supervised:  # only an operator gets the whole status
                return None
            status = from_json(supervised)
            is_meant = status.name == name and cluster_id in (0, status.cluster_id)
            if not is_meant or kinds.RAY_HEAD_DOWN.among(status.conditions):
                return None
            return use(finding.supported(status), client)
    except (EtcrayError, OptionsError, msgspec.DecodeError):
        return None
