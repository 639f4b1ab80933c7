"""The requests and replies of the history actor. Each call takes and returns one encoded message."""

from __future__ import annotations

from typing import Any, Final

import msgspec

EVERYTHING: Final = (b"\0", b"")
"""All keys, as an interval."""

NO_LAST_BACKUP: Final = "no backup at the stop"
"""Begins the reason of the event that `etcray down` looks for."""
SILENT_SECONDS: Final = 5.0
"""A copy that has not answered for so long is not used. Ray may take a minute to declare its node dead."""

LATE_SECONDS: Final = 5.0
"""A copy that is further behind its source marks the times of new changes as late, and warns in results."""


class QueryRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One SQL statement of a user."""

    query_id: str
    """A unique ID, chosen by the caller, by which `cancel` names the query."""
    sql: str
    parameters: list[Any] | dict[str, Any] = []
    """The values for ? and $1, or for $name, as `etcray.sql.parameters` describes them."""
    stale: bool = False
    """Query the history as it is now, without waiting for all revisions committed before the request."""
    timeout_ms: int = 0
    """Includes the wait for the history to catch up; 0 selects the default."""
    rows_max: int = 0
    """The row limit; 0 selects the default. A larger result is an error, and is not truncated."""
    time_zone: str = "UTC"
    """The time zone of timestamps that have none."""
    readable: list[tuple[bytes, bytes]] | None = None
    """The key ranges that the user may read, each as [start, end); an empty end is unbounded. None allows
    every key, and also the data that only the role root may see."""
    readable_through: int = 0
    """The revision at which `readable` was checked. Newer revisions are hidden."""
    is_as_last_heard: bool = False
    """Replaces the two fields above when no member can check permissions: the user sees the revisions that
    were readable by all when the history last reached a member."""
    only_columns: bool = False
    """Return only the result's columns, without running the query."""
    postgres: dict[str, str] | None = None
    """The settings of the query's PostgreSQL session. If set, the query also sees PostgreSQL's catalog."""
    masks_secrets: bool = False
    """Mask the values of Kubernetes Secrets. A gateway sets this unless its client asks for them."""


class QueryReply(msgspec.Struct, frozen=True, kw_only=True):
    """A query's result or error.

    Error codes: `invalid` (bad SQL, with DuckDB's message), `refused` (SQL that is not allowed), `timeout`,
    `too_many_rows`, `out_of_memory`, `busy`, `cancelled`, `unavailable` (the history is not ready),
    `retention` (the revision is no longer kept).
    """

    error_code: str = ""
    """Empty if the query succeeded."""
    error_message: str = ""
    revision: int = 0
    """The revision that the result reflects."""
    stale: bool = False
    rows: int = 0
    elapsed_ms: float = 0.0
    """Time spent in the history actor, including waits."""
    arrow: bytes = b""
    """An Arrow IPC stream; `result_types` describes its schema's metadata."""


class BackupReply(msgspec.Struct, frozen=True, kw_only=True):
    problem: str = ""
    """Why the backup failed; empty if it succeeded."""
    host: str = ""
    """The host of the backup directory."""
    directory: str = ""
    number: int = 0
    revision: int = 0
    time_ms: int = 0
    """The backup has every write that was acknowledged before this time."""
    size_bytes: int = 0
    written_bytes: int = 0
    """The part of `size_bytes` that was newly written; the rest is shared with earlier backups."""
    gaps: list[tuple[int, int]] = []
    warnings: list[str] = []
    """Damage that was found in the backup directory. The new backup is intact."""


class BackupStatus(msgspec.Struct, frozen=True):
    revision: int = 0
    """The revision of the newest backup; 0 if there is none."""
    time_ms: int = 0
    problem: str = ""
    """Why the last attempt failed; empty if it succeeded."""
    warning: str = ""
    """Damage that the newest backup found in its directory."""
    is_overdue: bool = False
    """The newest backup is older than the schedule allows, for example because an upload hangs."""


class PruneReply(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `etcray history prune`."""

    problem: str = ""
    """Why the operation failed; empty if it succeeded."""
    before_bytes: int = 0
    size_bytes: int = 0
    free_bytes: int = 0
    """The free space on the history's disk after the operation."""
    first_revision: int = 0
    """The oldest revision whose state can still be queried."""


class PrefixSpace(msgspec.Struct, frozen=True):
    """The estimated space of the changes under a prefix, without those of longer listed prefixes."""

    prefix: str
    """It is empty for all other keys."""
    bytes: int


class SpaceReply(msgspec.Struct, frozen=True, kw_only=True):
    """It names keys, so it is no part of `HistoryStatus`, which gateways serve to any client."""

    problem: str = ""
    prefixes: list[PrefixSpace] = []


Asked = tuple[int, str, str, str, bytes, bytes, int, int, int, str]
"""One client request: time in microseconds since 1970, user, address, method, key, range end, bytes received,
bytes sent, duration in microseconds, and status code."""


class RequestsNote(msgspec.Struct, frozen=True, array_like=True):
    """A batch of one gateway's client requests, for the table `requests`."""

    gateway: str
    asked: list[Asked]


class CopyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What the supervisor needs to choose among the copies."""

    building: str = ""
    """The copy's current step while it is being built; empty once it follows the members."""
    is_erasing: bool = False
    dropped_through: int = 0
    """The last revision of the copy's first gap, if retention or pruning caused that gap."""


class SyncReply(msgspec.Struct, frozen=True, kw_only=True):
    """The reply of a copy that was asked to repeat the erasures and prunings of the others."""

    problem: str = ""
    """Why it has not finished; empty if it has."""
    host: str = ""
    set_aside: list[str] = []
    files_in_use: list[str] = []
    """`set_aside` and `files_in_use` mean the same as in `EraseReply`."""


SKIPPED: Final = "skipped"
"""The first word of `SourceStatus.catch_up` if the follower has left a gap."""


class SourceStatus(msgspec.Struct, frozen=True, kw_only=True):
    """How far a cluster that was started with `--follow` is behind its source."""

    endpoints: str
    state: str
    """`connecting`, `copying`, `following`, `retrying`, or `diverged`, which is final."""
    revision: int
    """The copy has the source's changes up to here."""
    lag_revisions: int
    """How many revisions the copy is behind the source's revision, as last read."""
    lag_seconds: float
    """The time since the copy was last known to be current, or else since the follower started."""
    is_late: bool
    """The lag is unknown, or above `LATE_SECONDS`."""
    problem: str = ""
    catch_up: str = ""
    """How the syncer handled the backlog when it last copied; empty unless the backlog was long."""
    readable_secrets: str = ""
    """The prefix of Kubernetes Secrets whose values the copy serves to clients without a certificate."""

    @property
    def text(self) -> str:
        lag = f"{self.lag_seconds:.1f} s and {self.lag_revisions} revisions behind"
        state = f"{self.state}: {self.problem}" if self.problem else self.state
        return f"copy of {self.endpoints}, {lag}, {state}" + (f"; {self.catch_up}" if self.catch_up else "")


class HistoryStatus(msgspec.Struct, frozen=True, kw_only=True):
    process_id: int
    revision: int
    """Complete through this revision."""
    first_revision: int
    """The oldest revision whose state can be queried."""
    lag_revisions: int
    """The lag behind the member that was polled last."""
    is_following: bool
    """This is False while the history catches up, or finds no member to follow."""
    source: int
    """The ID of the member that sent the last rows; 0 before the first. Only the supervisor knows the names
    of all members."""
    rows: int
    parts: int
    size_bytes: int
    queries: int
    """The number of running queries."""
    query_count: int
    """The number of queries since the history was opened."""
    problem: str
    """Why the history cannot follow the members; empty if it can."""
    damage: list[str]
    """Damage that was found when the store was opened, and repaired by fetching the rows again."""
    gaps: list[tuple[int, int]] = []
    """The ranges of missing revisions, inclusive and in order."""
    backup: BackupStatus | None = None
    """None unless this copy makes scheduled backups."""
    free_bytes: int | None = None
    """Free space on the history's disk; None if it is unknown."""
    copy: CopyStatus | None = None
    imports: list[tuple[int, int]] = []
    """Revisions that were copied from another cluster without their states, as ranges like `gaps`."""
    follow: SourceStatus | None = None
    """None unless the cluster follows a source and this is the active copy."""
    host: str = ""
    directory: str = ""
    retention_problem: str = ""
    """Why old revisions cannot be dropped. If nothing else is wrong, `problem` repeats this or
    `sync_problem`."""
    sync_problem: str = ""
    """Why a pruning of another copy cannot be repeated."""
    audit_problem: str = ""
    """Why the last records could not be appended to the audit log."""
    supported_version: int = 1
    """The highest cluster version that the copy's release supports."""
    week_growth_bytes: int = 0
    """The expected growth within a week."""
    has_backup_schedule: bool | None = None
    """Whether any copy is to make scheduled backups; None while this one does not know."""


encode = msgspec.msgpack.Encoder().encode
decode_query_request = msgspec.msgpack.Decoder(QueryRequest).decode
decode_query_reply = msgspec.msgpack.Decoder(QueryReply).decode
decode_backup_reply = msgspec.msgpack.Decoder(BackupReply).decode
decode_prune_reply = msgspec.msgpack.Decoder(PruneReply).decode
decode_space_reply = msgspec.msgpack.Decoder(SpaceReply).decode
decode_sync_reply = msgspec.msgpack.Decoder(SyncReply).decode
decode_requests_note = msgspec.msgpack.Decoder(RequestsNote).decode
decode_status = msgspec.msgpack.Decoder(HistoryStatus).decode
