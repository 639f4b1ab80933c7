"""What a member has counted since it was opened, for whoever draws curves of it.

Each thing is counted by the thread that does it, in plain integers, and copied only for a `MemberStatus`.
What they are called to the outside is the gateway's matter: see `gateway.metrics`.
"""

from __future__ import annotations

import msgspec

from etcray.support.process_usage import ProcessUsage
from etcray_storage.histogram import Histogram
from etcray_storage.types import MemberId


class Durations(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A copy of a `Histogram`."""

    first: float
    counts: list[int]
    seconds: float


class PeerCounts(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What passed between this member and another one."""

    member: MemberId
    is_connected: bool
    sent_bytes: int
    received_bytes: int
    failures: int
    """Messages could not be brought, or the connection broke."""
    round_trips: Durations
    snapshots_sent: int
    snapshots_failed: int
    problem: str = ""
    """The address at which it cannot be reached, and why."""


class MemberCounts(msgspec.Struct, frozen=True, kw_only=True):
    """All of it."""

    log_writes: Durations
    """Synced, if the cluster's durability says so."""
    log_bytes: int
    table_writes: Durations
    defragmentations: Durations
    """Those that were asked for."""
    leader_changes: int
    """How often a leader was seen that was not there before."""
    failed_proposals: int
    """Batches that were refused, because too much waits, or lost their leader on the way."""
    puts: int
    deletes: int
    ranges: int
    txns: int
    keys: int
    leases: int
    waiting_rows: int
    """Applied and in the log, but not in the tables yet."""
    unread_revisions: int
    """How far the history is behind; 0 also if there is none, or it has not been heard of for long."""
    peers: list[PeerCounts]
    process: ProcessUsage
    cached_bytes: int = 0
    uncached_values: int = 0
    cache_misses: int = 0


def durations(histogram: Histogram) -> Durations:
    return Durations(histogram.first, list(histogram.counts), histogram.seconds)
