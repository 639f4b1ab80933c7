"""Finds the local gateway, and keeps the endpoints of a client from `Cluster` up to date.

Such a client has a `Finder`, which asks the cluster's supervisor. It is called in a background thread, so
that no call of the client waits for Ray. All clients of a cluster in one process share its answers.
"""

from __future__ import annotations

import math
import socket
import threading
import time
from collections.abc import Hashable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, Protocol

from etcray.client.core import sockets
from etcray.client.core.retry import Listing
from etcray.support.own_address import is_loopback

AFTER_FAILURE_SECONDS: Final = 0.5
ON_ARRIVAL_SECONDS: Final = 5.0
"""The minimum intervals between requests to a supervisor: after an endpoint has failed, and after a client
was unpickled on a machine without a known gateway."""
CLUSTERS_MAX: Final = 64
"""Clusters whose gateways a process caches for future clients."""


class Finder(Hashable, Protocol):
    """Lists a cluster's gateways. It can be pickled, and equals other finders of the same cluster."""

    def __call__(self) -> Sequence[str]:
        """The endpoints, the nearest first; empty if they cannot be found now."""


class Gateways:
    """The newest known gateways of one cluster."""

    def __init__(self, finder: Finder) -> None:
        self.newest: Listing | None = None
        self._finder = finder
        self._asked_at = -math.inf
        self._asking = threading.Lock()

    def refresh(self, unless_within: float = AFTER_FAILURE_SECONDS) -> None:
        """Start a lookup, unless one is running or ended less than `unless_within` seconds ago."""
        if time.monotonic() >= self._asked_at + unless_within and self._asking.acquire(blocking=False):
            try:
                # Not a daemon: Ray's exit handler must not run during a call into Ray.
                threading.Thread(target=self._ask, name="etcray-gateways", daemon=False).start()
            except RuntimeError:  # the interpreter is shutting down
                self._asking.release()

    def _ask(self) -> None:
        try:
            if endpoints := tuple(self._finder()):
                self.newest = Listing(endpoints, is_local(endpoints[0]))
        finally:
            self._asked_at = time.monotonic()
            self._asking.release()


@lru_cache(CLUSTERS_MAX)
def gateways_of(finder: Finder) -> Gateways:
    return Gateways(finder)


def on_arrival(endpoints: tuple[str, ...], finder: Finder | None) -> tuple[str, ...]:
    """The endpoints for a client that was just unpickled, local ones first."""
    if finder is not None and not any(map(is_local, endpoints)):
        gateways = gateways_of(finder)
        if gateways.newest is not None and gateways.newest.has_local:
            return gateways.newest.endpoints
        gateways.refresh(ON_ARRIVAL_SECONDS)
    return tuple(sorted(endpoints, key=lambda endpoint: not is_local(endpoint)))


def is_local(endpoint: str) -> bool:
    """Whether the endpoint's host is an address of this machine. No name is looked up, and nothing is
    sent."""
    with suppress(OSError, ValueError):
        if is_loopback(sockets.host_and_port(endpoint)[0]):
            return True
        for family, _, _, _, (host, _, *scope) in sockets.known_addresses(endpoint):
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.bind((host, 0, *scope))
                return True
    return False
