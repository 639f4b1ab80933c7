"""A member's counters since it was opened, for metrics.

Each is a plain integer, updated by the thread that does the work and copied only for a `MemberStatus`.
`gateway.metrics` gives them their public names.
"""

from __future__ import annotations

import msgspec

from etcray.support.process_usage import ProcessUsage
from etcray_storage.protocol.types import MemberId
from etcray_storage.support.histogram import Histogram


class Durations(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A copy of a `Histogram`."""

    first: float
    counts: list[int]
    seconds: float


class PeerCounts(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The traffic between this member and one peer."""

    member: MemberId
    is_connected: bool
    sent_bytes: int
    received_bytes: int
    failures: int
    """The number of failed sends and broken connections."""
    round_trips: Durations
    snapshots_sent: int
    snapshots_failed: int
    problem: str = ""
    """The address of an unreachable peer, and the reason."""


class MemberCounts(msgspec.Struct, frozen=True, kw_only=True):
    log_writes: Durations
    """Includes the fsync, unless the durability is `written`."""
    log_bytes: int
    table_writes: Durations
    defragmentations: Durations
    """Only defragmentations that a client requested."""
    leader_changes: int
    """The number of leader changes that this member has seen."""
    failed_proposals: int
    """Batches that were dropped because of overload, or lost their leader."""
    puts: int
    deletes: int
    ranges: int
    txns: int
    keys: int
    leases: int
    waiting_rows: int
    """Rows that are applied but not yet flushed to the tables."""
    unread_revisions: int
    """The history's lag; 0 if there is no history or it has long been silent."""
    peers: list[PeerCounts]
    process: ProcessUsage
    cached_bytes: int = 0
    uncached_values: int = 0
    cache_misses: int = 0


def durations(histogram: Histogram) -> Durations:
    return Durations(histogram.first, list(histogram.counts), histogram.seconds)
