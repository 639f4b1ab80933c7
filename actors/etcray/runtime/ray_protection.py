"""Warnings about a joined Ray without authentication or TLS: its ports bypass the cluster's own security."""

from __future__ import annotations

import os
from collections.abc import Iterator

from etcray.runtime import ray_private
from etcray.runtime.ray_connection import RaySession
from etcray.support.own_address import is_loopback


def notes(session: RaySession, *, has_client_tls: bool = False) -> Iterator[str]:
    """A warning if other hosts can reach an unsecured Ray. Only while connected: Ray admits only processes
    with its own security settings, so this process's settings are Ray's."""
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
