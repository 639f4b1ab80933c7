"""The Arrow schemas and records that go into and out of the history."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import pyarrow as pa

from etcray_storage.mvcc.tables.schema import REVISIONS_ARROW

ROWS_SCHEMA: Final = REVISIONS_ARROW
"""One row per changed key and revision; see `mvcc.rows.RevisionRow`. Members send these columns, and they are
stored unchanged."""

HIDDEN: Final = "sub"
"""This column counts changes of other keys, so it is NULL for a user who may not read all keys."""

LEASES_SCHEMA: Final = pa.schema(
    [("id", pa.int64()), ("ttl_seconds", pa.int64()), ("remaining_ms", pa.int64())]
)

MEMBERS_SCHEMA: Final = pa.schema(
    [
        ("id", pa.string()),
        ("name", pa.string()),
        ("is_learner", pa.bool_()),
        ("is_leader", pa.bool_()),
        ("peer_urls", pa.list_(pa.string())),
        ("client_urls", pa.list_(pa.string())),
    ]
)

REQUESTS_SCHEMA: Final = pa.schema(
    [
        ("time_us", pa.int64()),
        ("gateway", pa.string()),
        ("user_name", pa.string()),
        ("address", pa.string()),
        ("method", pa.string()),
        ("key", pa.binary()),
        ("range_end", pa.binary()),
        ("received_bytes", pa.int64()),
        ("sent_bytes", pa.int64()),
        ("microseconds", pa.int64()),
        ("code", pa.string()),
    ]
)
"""One row per client request in the audit log."""

COMPACTIONS_SCHEMA: Final = pa.schema([("revision", pa.int64()), ("time_ms", pa.int64())])

LOST_DELETION_SUB: Final = -1
"""The sub revision of an inferred deletion: the key existed before a gap and not after it. The row is at the
revision after the gap."""


class Compaction(NamedTuple):
    revision: int
    time_ms: int
    """When the history noticed it, by its own clock."""


class HistoryBatch(NamedTuple):
    """Every change after `after_revision`, up to and including `through_revision`.

    It has whole revisions, ordered by (main, sub). The sender guarantees that none is missing, so a member
    that has dropped any of them must not send a batch.
    """

    after_revision: int
    through_revision: int
    rows: pa.Table
    """The rows have ROWS_SCHEMA."""
    compactions: list[Compaction]
    """The compactions noticed since the last batch. A batch may have compactions and no rows."""


class Gap(NamedTuple):
    """Revisions whose states are unknown. Some of their rows may exist."""

    first: int
    last: int


def merged(gaps: Iterable[Gap]) -> list[Gap]:
    """Sort the gaps, and join those that overlap or touch."""
    joined: list[Gap] = []
    for gap in sorted(gaps):
        if joined and gap.first <= joined[-1].last + 1:
            joined[-1] = Gap(joined[-1].first, max(joined[-1].last, gap.last))
        else:
            joined.append(gap)
    return joined


RAFT_EVENTS_SCHEMA: Final = pa.schema(
    [
        ("position", pa.int64()),
        ("time", pa.timestamp("us", "UTC")),
        ("member", pa.string()),
        ("event", pa.string()),
        ("term", pa.int64()),
        ("role", pa.string()),
        ("peer", pa.string()),
        ("index", pa.int64()),
        ("reason", pa.string()),
        ("previous_leader", pa.string()),
    ]
)


class Requests(NamedTuple):
    """The audit log as one query sees it."""

    files: list[str]
    rows: pa.Table
    """The rows have REQUESTS_SCHEMA, and are newer than those in the files."""
    are_kept: bool = True


class MemberLogs(NamedTuple):
    """The log entries that a query asked for."""

    rows: pa.Table
    """The rows have `raft_log.LOG_ROWS_SCHEMA`."""
    has_payloads: bool


class SideTables(NamedTuple):
    """Tables without a history, which are sent with every query."""

    leases: pa.Table
    """The table has LEASES_SCHEMA."""
    members: pa.Table
    """The table has MEMBERS_SCHEMA."""
    requests: Requests
    are_known: bool = True
    """False if no member reported the leases and members."""
    logs: MemberLogs | None = None
    raft_events: pa.Table = RAFT_EVENTS_SCHEMA.empty_table()


def empty_sides() -> SideTables:
    return SideTables(
        LEASES_SCHEMA.empty_table(),
        MEMBERS_SCHEMA.empty_table(),
        Requests([], REQUESTS_SCHEMA.empty_table(), are_kept=False),
    )
