"""Keeps the store and its Ray equally hard to reach.

Where Ray demands credentials, gateways are guarded (`gateway.admission`). A joined Ray without authentication
or TLS gets a warning, because its ports bypass the cluster's own security. Use this module only while
connected: Ray admits only processes with its own security settings, so this process's settings are Ray's.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from etcray.protocol.spec import ClusterSpec
from etcray.runtime import ray_private, ray_runtime
from etcray.runtime.ray_connection import RaySession
from etcray.support.own_address import is_loopback

_REMEDY: Final = (
    "To serve other machines, enable authentication or client certificates, or name an address, as in "
    "--listen 0.0.0.0:PORT"
)


def is_guarded(spec: ClusterSpec) -> bool:
    """Whether the gateways admit only the machines of their Ray, unless authentication is enabled. The
    addresses for metrics and SQL are never guarded, because they always name a host."""
    plan = spec.gateway_plan
    is_named = bool(plan.host) if plan is not None else not spec.client_api.listen.startswith(":")
    if is_named or all(is_loopback(gateway.host) for gateway in spec.gateways):
        return False
    if spec.client_tls is not None and spec.client_tls.asks_for_certificates:
        return False
    has_protected_source = bool(spec.source.endpoints and (spec.source.user or spec.source.cert))
    return has_protected_source or ray_private.has_token_authentication() or _is_encrypted()


def node_addresses() -> frozenset[str] | None:
    """The IP addresses of the live nodes, or None if Ray's head does not answer. It may block for long."""
    try:
        hosts = {node["NodeManagerAddress"] for node in ray_runtime.living_nodes()}
    except Exception:  # the type depends on Ray's version
        return None
    found: set[str] = set()
    for host in hosts:
        with suppress(OSError):
            found.update(str(one[4][0]) for one in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
    return frozenset(found)


def start_notes(spec: ClusterSpec) -> Iterator[str]:
    if is_guarded(spec):
        yield (
            "unless authentication is enabled, the gateways serve only the machines of this Ray cluster. "
            f"{_REMEDY}"
        )


def notes(session: RaySession, *, has_client_tls: bool = False) -> Iterator[str]:
    """A warning if other hosts can reach an unsecured Ray."""
    if session.is_own or is_loopback(session.address.rpartition(":")[0].strip("[]")):
        return
    has_token = ray_private.has_token_authentication()
    if found := exposure(
        asks_for_token=has_token, is_encrypted=_is_encrypted(), has_client_tls=has_client_tls
    ):
        yield f"warning: {found}"


def exposure(*, asks_for_token: bool, is_encrypted: bool, has_client_tls: bool = False) -> str:
    """Describe what is unsecured. Empty if Ray has both token authentication and TLS."""
    exposed = "settings, status and event logs" if has_client_tls else "keys, values and SQL results"
    unencrypted = f"the cluster's {exposed} are sent unencrypted"
    if not asks_for_token:
        also = "" if is_encrypted else f"; and {unencrypted}"
        return (
            "this Ray cluster has no token authentication: anyone who reaches its ports can run code in it "
            f"and control all its clusters{also}. Set RAY_AUTH_MODE=token and RAY_USE_TLS=1 for all of "
            "Ray's processes"
        )
    if is_encrypted:
        return ""
    return f"this Ray cluster does not use TLS: {unencrypted}. Set RAY_USE_TLS=1 for all of Ray's processes"


def _is_encrypted() -> bool:
    return os.environ.get("RAY_USE_TLS", "0").lower() in ("1", "true")
