"""The status that a gateway reports."""

from __future__ import annotations

import msgspec


class GatewayCounters(msgspec.Struct, frozen=True, kw_only=True):
    """Totals since the gateway started, and its current load."""

    connections: int = 0
    calls: int = 0
    commands: int = 0
    command_batches: int = 0
    reads: int = 0
    read_batches: int = 0
    resends: int = 0
    pending: int = 0
    watchers: int = 0
    watch_streams: int = 0
    requests: int = 0
    """Calls and plain HTTP requests, without scrapes and health checks."""
    has_clients: bool = True
    """Whether a connection is open for more than scrapes and health checks."""


class GatewayStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A gateway's reply to the supervisor's poll, encoded as msgpack."""

    index: int
    endpoint: str
    """HOST:PORT; empty before `open`."""
    process_id: int
    counters: GatewayCounters | None
    unreachable: dict[int, str] = {}
    """For each unreachable member: its address and the reason."""
    leader_silence_seconds: float = 0.0
    """Time since a leader last responded, or since the gateway opened. It probes every few seconds."""
    tls_warnings: tuple[str, ...] = ()
    """Which TLS files are unusable, have expired or expire soon."""
    audit_problem: str = ""
    """Why audit records do not reach the history; empty if they do."""
    supported_version: int = 1
    """The highest cluster version that the gateway's release supports."""
    certificate_problem: str = ""
    """Why clients refuse the dates of the server certificate; empty if they do not."""
    is_guarded: bool = False
    """See `GatewayReport.is_guarded`."""
