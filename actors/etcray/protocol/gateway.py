"""What a gateway says of itself."""

from __future__ import annotations

import msgspec


class GatewayCounters(msgspec.Struct, frozen=True, kw_only=True):
    """What a gateway did since it started, and what it has to do now."""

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


class GatewayStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What the gateway says of itself, as msgpack."""

    index: int
    endpoint: str
    """HOST:PORT; empty before `open`."""
    process_id: int
    counters: GatewayCounters | None
    unreachable: dict[int, str] = {}
    """Members that it cannot reach: at which address, and why."""
