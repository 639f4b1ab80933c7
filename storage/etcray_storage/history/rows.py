"""What passes into the history and out of it, as Arrow tables."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import pyarrow as pa

from etcray_storage.mvcc.tables.schema import REVISIONS_ARROW

ROWS_SCHEMA: Final = REVISIONS_ARROW
"""One row per changed key of a revision, with the meaning of `mvcc.rows.RevisionRow`: the columns in which
the members send them, so that they are stored as they come."""

HIDDEN: Final = "sub"
"""The column that is NULL for who may not read every key: it counts the changes of others."""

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
"""Who asked a gateway for what, and how it went."""

COMPACTIONS_SCHEMA: Final = pa.schema([("revision", pa.int64()), ("time_ms", pa.int64())])

LOST_DELETION_SUB: Final = -1
"""The sub revision of a deletion that the history did not see: the key was there before a gap and is not
there after it, and the row stands at the gap's end."""


class Compaction(NamedTuple):
    revision: int
    time_ms: int
    """When it was noticed, in the clock of the one who follows."""


class HistoryBatch(NamedTuple):
    """Every change of the revisions above `after_revision`, up to and including `through_revision`.

    Whole revisions only, ordered by (main, sub). That nothing is missing is the sender's word: a member
    that compacted above `after_revision` before it read may not claim it.
    """

    after_revision: int
    through_revision: int
    rows: pa.Table
    """In ROWS_SCHEMA."""
    compactions: list[Compaction]
    """Noticed since the last batch; a batch may bring nothing else."""


class Gap(NamedTuple):
    """Revisions whose state is not known any more. Single rows of them may be."""

    first: int
    last: int


def merged(gaps: Iterable[Gap]) -> list[Gap]:
    """In order, with those joined that overlap or touch."""
    joined: list[Gap] = []
    for gap in sorted(gaps):
        if joined and gap.first <= joined[-1].last + 1:
            joined[-1] = Gap(joined[-1].first, max(joined[-1].last, gap.last))
        else:
            joined.append(gap)
    return joined


class Requests(NamedTuple):
    """What a query sees of who asked for what."""

    files: list[str]
    rows: pa.Table
    """In REQUESTS_SCHEMA, newer than the files."""
    are_kept: bool = True


class MemberLogs(NamedTuple):
    """The log entries that a query asked for."""

    rows: pa.Table
    """In `raft_log.LOG_ROWS_SCHEMA`."""
    has_payloads: bool


class SideTables(NamedTuple):
    """What has no history of its own: shipped with every query."""

    leases: pa.Table
    """In LEASES_SCHEMA."""
    members: pa.Table
    """In MEMBERS_SCHEMA."""
    requests: Requests
    are_known: bool = True
    """False: no member said which leases and members there are."""
    logs: MemberLogs | None = None


def empty_sides() -> SideTables:
    return SideTables(
        LEASES_SCHEMA.empty_table(),
        MEMBERS_SCHEMA.empty_table(),
        Requests([], REQUESTS_SCHEMA.empty_table(), are_kept=False),
    )
