"""Asks gateways for the facts that need neither Ray nor a login: their metrics and health checks."""

from __future__ import annotations

import http.client
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from etcray.client.core.plain_http import Exchange, Request
from etcray.client.core.tls import Tls, TlsOptions, explain
from etcray.protocol.conditions import Condition

CONNECT_SECONDS: Final = 2.0
ANSWER_SECONDS: Final = 8.0
"""A gateway waits up to 5 s for a member."""
ENDPOINTS_MAX: Final = 64
REQUESTS_MAX: Final = 8
"""The most concurrent requests to one gateway."""
LISTING_ATTEMPTS: Final = 3
"""A gateway waits only briefly for the member list, so a busy member can miss one attempt."""
ANSWER_BYTES_MAX: Final = 1 << 20
NOT_A_GATEWAY: Final = "it is not an etcray gateway"
_READ: Final = "/readyz/linearizable_read"
_HAS_LEADER: Final = b"\netcd_server_has_leader 1\n"
_IS_LEARNER: Final = b"\netcd_server_is_learner 1\n"


class Probe(NamedTuple):
    """What one endpoint answered."""

    endpoint: str
    problem: str = ""
    """Why no etcray gateway was found there; empty if one was."""
    cluster: str = ""
    """The cluster's name. Empty, like `listed`, if the gateway reaches no member."""
    listed: Mapping[str, str] = {}
    """The names of all members, by hexadecimal ID."""
    members: tuple[str, ...] = ()
    """The names of the members that answer."""
    has_quorum: bool = False
    """A linearizable read succeeds."""
    has_leader: bool = False
    """A voter knows a leader. Without `has_quorum`, this gateway does not reach that leader."""


class _Target(msgspec.Struct):
    labels: dict[str, str]


class _NoAnswerError(Exception):
    """The connection failed."""


def probe_all(endpoints: Sequence[str], options: TlsOptions) -> list[Probe]:
    """Asks the first `ENDPOINTS_MAX` endpoints at the same time."""
    tls, asked = Tls(options), list(dict.fromkeys(endpoints))[:ENDPOINTS_MAX]
    with ThreadPoolExecutor(max(1, len(asked))) as pool:
        return list(pool.map(lambda endpoint: _probe(endpoint, tls), asked))


def identify(endpoint: str, tls: Tls) -> Probe:
    """Only the fields up to `listed` are set."""
    try:
        labels = _labels(endpoint, tls)
    except _NoAnswerError as error:
        return Probe(endpoint, str(error))
    if labels is None:
        return Probe(endpoint, NOT_A_GATEWAY)
    names = {
        one.get("__metrics_path__", "").rpartition("/")[2]: one.get("instance", "")
        for one in labels
        if one.get("role") == "member"
    }
    return Probe(endpoint, cluster=labels[0].get("cluster", "") if labels else "", listed=names)


def reads(endpoint: str, tls: Tls) -> bool:
    """Whether a linearizable read succeeds."""
    return bool(_page(endpoint, _READ, tls))


def conditions_at(endpoint: str, tls: Tls) -> list[Condition] | None:
    """The conditions as anybody may see them, or None if the gateway does not tell them."""
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(_page(endpoint, "/metrics/conditions/json", tls), type=list[Condition])
    return None


def _probe(endpoint: str, tls: Tls) -> Probe:
    if (probe := identify(endpoint, tls)).problem:
        return probe
    paths = [_READ, *(f"/metrics/members/{member}" for member in probe.listed)]
    with ThreadPoolExecutor(REQUESTS_MAX) as pool:
        read, *metrics = pool.map(lambda path: _page(endpoint, path, tls), paths)
    return probe._replace(
        members=tuple(name for name, own in zip(probe.listed.values(), metrics, strict=True) if own),
        has_quorum=bool(read),
        has_leader=any(_HAS_LEADER in own and _IS_LEARNER not in own for own in metrics),
    )


def _page(endpoint: str, path: str, tls: Tls) -> bytes:
    """The result is empty if the request fails."""
    with suppress(_NoAnswerError):
        status, body = _get(endpoint, path, tls)
        return body if status == http.client.OK else b""
    return b""


def _labels(endpoint: str, tls: Tls) -> list[dict[str, str]] | None:
    """The labels of each scrape target; empty if no member answers. None if this is another server."""
    for _ in range(LISTING_ATTEMPTS):
        status, body = _get(endpoint, "/metrics/targets", tls)
        if status != http.client.SERVICE_UNAVAILABLE or b"no member answers" not in body:
            with suppress(msgspec.DecodeError):
                return [target.labels for target in msgspec.json.decode(body, type=list[_Target])] or None
            return None
    return []


def _get(endpoint: str, path: str, tls: Tls) -> tuple[int, bytes]:
    """The status and the body. Raises _NoAnswerError."""
    try:
        exchange = Exchange(endpoint, tls, ANSWER_SECONDS, CONNECT_SECONDS)
        status, _, body = exchange.send(Request("GET", path, response_bytes_max=ANSWER_BYTES_MAX))
        return status, body
    except (OSError, ValueError) as error:
        raise _NoAnswerError(explain(error)) from error
