# etcray: pure
"""Endpoint rotation, retry rules and backoff. Pure: the time is an argument.

The rules are those of etcd's Go client: a read is repeated while the code is Unavailable, a write
only while no server can have acted on it; see the docstring of `etcray.client`.
"""

from __future__ import annotations

import ipaddress
import random
from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from etcray.client.errors import CallError, EtcrayError, Reach, error_for
from etcray_storage.errors import Code

PORT_DEFAULT: Final = 2379
"""Where etcd serves its clients."""

PAUSE_FIRST_SECONDS: Final = 0.025
PAUSE_MAX_SECONDS: Final = 0.4
JITTER: Final = 0.1
"""A pause is longer or shorter by up to this share, so that clients do not return all at once."""


_NOT_ANSWERING: Final = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED})


def parse_endpoints(endpoints: str | Sequence[str], *, is_secure: bool = False) -> tuple[str, ...]:
    """Parse a list, or a comma-separated string, into `host:port` strings.

    `http://` is dropped. `https://` stays, and is added to an endpoint without a scheme if `is_secure`. The
    default port is etcd's. IPv6 addresses are put in brackets.
    """
    listed = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
    parsed = tuple(_parse_endpoint(endpoint.strip(), is_secure) for endpoint in listed if endpoint.strip())
    if not parsed:
        raise ValueError("no endpoint given: a client needs at least one HOST:PORT")
    return parsed


def _parse_endpoint(endpoint: str, is_secure: bool) -> str:
    scheme, separator, address = endpoint.rpartition("://")
    if scheme in ("http", "https", ""):
        is_secure = is_secure if not separator else scheme == "https"
    else:  # unix://, as it is
        is_secure, address = False, endpoint
    address = address.rstrip("/")
    if _is_ipv6(address):
        address = f"[{address}]:{PORT_DEFAULT}"
    elif ":" not in address.rpartition("]")[2]:
        address = f"{address}:{PORT_DEFAULT}"
    port = address.rpartition(":")[2]
    if not address.startswith("unix:") and not (port.isdecimal() and int(port) < 65536):
        raise ValueError(f"an endpoint must be HOST:PORT, not {endpoint}")
    return ("https://" if is_secure and not address.startswith("unix:") else "") + address


def _is_ipv6(address: str) -> bool:
    try:
        ipaddress.IPv6Address(address)
    except ValueError:
        return False
    return True


class Listing(NamedTuple):
    """The gateways of a cluster at one time."""

    endpoints: tuple[str, ...]
    """The endpoints, nearest first."""
    has_local: bool
    """Whether the first endpoint is on this machine."""


class ListingSource(Protocol):
    """Provides the current gateways; see `gateways`."""

    newest: Listing | None

    def refresh(self) -> None:
        """Start a lookup, without blocking."""


class EndpointRotation:
    """Which endpoint is used now. All calls of a client stay on one until it fails, or until the `source`
    lists a new one on this machine."""

    def __init__(self, endpoints: tuple[str, ...], source: ListingSource | None = None) -> None:
        self._state = endpoints, 0
        """The endpoints and the index of the current one. Replaced as a whole, because threads share it."""
        self._source = source
        self._seen = None if source is None else source.newest

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._newest_state()[0]

    @property
    def current(self) -> str:
        endpoints, index = self._newest_state()
        return endpoints[index]

    def after_failure(self, code: Code, endpoint: str) -> None:
        """Go on to the next if this endpoint did not answer, unless another call did so already."""
        endpoints, index = self._newest_state()
        if code in _NOT_ANSWERING and endpoints[index] == endpoint:
            self._state = endpoints, (index + 1) % len(endpoints)
            if self._source is not None:
                self._source.refresh()

    def _newest_state(self) -> tuple[tuple[str, ...], int]:
        listing = None if self._source is None else self._source.newest
        if listing is not None and listing is not self._seen:
            (before, index), now = self._state, listing.endpoints
            stays = before[index] in now and not (listing.has_local and now[0] not in before)
            self._state, self._seen = (now, now.index(before[index]) if stays else 0), listing
        return self._state


class Attempts:
    """The attempts of one call. `deadline` is on the caller's clock, in seconds."""

    def __init__(self, *, writes: bool, endpoints: int, deadline: float, jitter: random.Random) -> None:
        self._writes = writes
        self._endpoints = endpoints
        self._deadline = deadline
        self._jitter = jitter
        self._failures = 0
        self._unreached = ""
        """Why the last attempt reached no server, which one that the deadline cuts short cannot tell."""

    def seconds_left(self, now: float) -> float:
        return max(0.0, self._deadline - now)

    def after_failure(self, failure: CallError, now: float) -> float | EtcrayError:
        """Seconds to wait before the next attempt, or the error that ends the call."""
        self._failures += 1
        before, self._unreached = self._unreached, failure.message * (failure.reach is Reach.NOT_RECEIVED)
        if before and self._unreached and failure.code is Code.DEADLINE_EXCEEDED:
            failure = CallError(failure.code, f"{failure.message}; before that: {before}", failure.reach)
        pause = pause_seconds(self._failures, self._endpoints, self._jitter)
        was_seen = failure.reach in (Reach.ANSWERED, Reach.UNKNOWN)
        repeatable = failure.code is Code.UNAVAILABLE and not (self._writes and was_seen)
        if failure.reach is Reach.MISCONFIGURED and self._failures >= self._endpoints:
            repeatable = False
        if not repeatable or now + pause >= self._deadline:
            return error_for(failure, writes=self._writes)
        return pause


def pause_seconds(failures: int, endpoints: int, jitter: random.Random) -> float:
    """The backoff: 0 until every endpoint has failed once, then doubling with every round."""
    rounds, within = divmod(failures, endpoints)
    if within != 0:
        return 0.0
    pause = min(PAUSE_FIRST_SECONDS * 2.0 ** min(rounds - 1, 10), PAUSE_MAX_SECONDS)
    return pause * jitter.uniform(1 - JITTER, 1 + JITTER)
