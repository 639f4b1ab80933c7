"""The calls that the history actor answers, as plain messages: one bytes object each way."""

from __future__ import annotations

from typing import Any, Final

import msgspec

EVERYTHING: Final = (b"\0", b"")
"""All keys, as an interval."""

SILENT_SECONDS: Final = 5.0
"""A copy that has not answered for so long is not used. Ray may take a minute to declare its node dead."""


class QueryRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One SQL statement of a user."""

    query_id: str
    """Chosen by the asker, unlike any other: `cancel` names the query by it."""
    sql: str
    parameters: list[Any] | dict[str, Any] = []
    """For ? and $1, or for $name, as `etcray.sql.parameters` describes them."""
    stale: bool = False
    """Answer from what history holds now, instead of everything that was committed when it was asked."""
    timeout_ms: int = 0
    """Waiting for that included; 0: the default."""
    rows_max: int = 0
    """0: the default. More rows are an error, not a shorter answer."""
    time_zone: str = "UTC"
    """In which times without a zone are understood."""
    readable: list[tuple[bytes, bytes]] | None = None
    """The keys that the user may read: [start, end) each, with an empty end for all that follow. None: every
    key, and what only users with the role root may see."""
    readable_through: int = 0
    """The revision of that permission: `readable` says nothing of what is newer, and so that is not shown."""
    is_as_last_heard: bool = False
    """In place of both: no member says what the user may read, so he sees what everybody could read when the
    history last heard one."""
    only_columns: bool = False
    """Do not run it: the result has its columns, and no rows."""
    postgres: dict[str, str] | None = None
    """The settings of the PostgreSQL session that it comes from, which also gives it PostgreSQL's catalog."""


class QueryReply(msgspec.Struct, frozen=True, kw_only=True):
    """The answer, or why there is none.

    Error codes: `invalid` (no SQL, with DuckDB's own words), `refused` (SQL that is not allowed here),
    `timeout`, `too_many_rows`, `out_of_memory`, `busy`, `cancelled`, `unavailable` (history is not ready),
    `retention` (the revision is not kept any more)."""

    error_code: str = ""
    """Empty: there is an answer."""
    error_message: str = ""
    revision: int = 0
    """The answer is the state as of this revision."""
    stale: bool = False
    rows: int = 0
    elapsed_ms: float = 0.0
    """In the history actor, waiting included."""
    arrow: bytes = b""
    """An Arrow IPC stream; `result_types` says what its schema tells."""


class BackupReply(msgspec.Struct, frozen=True, kw_only=True):
    """A backup that was made, or why there is none."""

    problem: str = ""
    """Empty: there is one."""
    host: str = ""
    """Where the directory is."""
    directory: str = ""
    number: int = 0
    revision: int = 0
    time_ms: int = 0
    """Everything that was answered before is there."""
    size_bytes: int = 0
    written_bytes: int = 0
    """Of these; the rest was there from earlier ones."""
    gaps: list[tuple[int, int]] = []
    warnings: list[str] = []
    """Damage that was found in the backup directory. The new backup is intact."""


class BackupStatus(msgspec.Struct, frozen=True):
    """Of the scheduled backups."""

    revision: int = 0
    """Of the newest; 0: there is none."""
    time_ms: int = 0
    problem: str = ""
    """Why there is no newer one."""
    warning: str = ""
    """Damage that the newest backup found in its directory."""


class PruneReply(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `etcray history prune`."""

    problem: str = ""
    """Empty if it succeeded."""
    before_bytes: int = 0
    size_bytes: int = 0
    free_bytes: int = 0
    """On the history's disk, afterwards."""
    first_revision: int = 0
    """The oldest revision whose state can still be queried."""


Asked = tuple[int, str, str, str, bytes, bytes, int, int, int, str]
"""One request as a gateway heard of it: microseconds since 1970, user, address, method, key, end of the
range, bytes received and sent, microseconds, and the code of the answer."""


class RequestsNote(msgspec.Struct, frozen=True, array_like=True):
    """What was asked at a gateway, for the table `requests`."""

    gateway: str
    asked: list[Asked]


class CopyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What the supervisor needs to choose among the copies."""

    building: str = ""
    """What it does before it can follow the members; empty once it does."""
    is_erasing: bool = False
    dropped_through: int = 0
    """The end of its first gap, if retention or pruning made it."""


class SyncReply(msgspec.Struct, frozen=True, kw_only=True):
    """Of a copy that was asked to repeat the erasures and prunings of the others."""

    problem: str = ""
    """Why it has not finished; empty if it has."""
    host: str = ""
    set_aside: list[str] = []
    files_in_use: list[str] = []
    """Both as in `EraseReply`."""


class HistoryStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What history says of itself."""

    process_id: int
    revision: int
    """Complete through this revision."""
    first_revision: int
    """The oldest revision whose state can be asked for."""
    lag_revisions: int
    """How far that was behind the member that was asked last."""
    is_following: bool
    """False while it catches up, or finds no member to follow."""
    source: int
    """The id of the member that gave the last rows; 0 before the first. Members come and go, and only the
    supervisor knows all their names."""
    rows: int
    parts: int
    size_bytes: int
    queries: int
    """Under way now."""
    query_count: int
    """Since it was opened."""
    problem: str
    """What keeps it from following; empty if nothing does."""
    damage: list[str]
    """What was found damaged when the store was opened, and was fetched again."""
    gaps: list[tuple[int, int]] = []
    """The first and the last of revisions that it lacks, in order."""
    backup: BackupStatus | None = None
    """None: there is no schedule."""
    free_bytes: int | None = None
    """On its disk; None if that is not known."""
    copy: CopyStatus | None = None
    """None from a version that has no copies."""


encode = msgspec.msgpack.Encoder().encode
decode_query_request = msgspec.msgpack.Decoder(QueryRequest).decode
decode_query_reply = msgspec.msgpack.Decoder(QueryReply).decode
decode_backup_reply = msgspec.msgpack.Decoder(BackupReply).decode
decode_prune_reply = msgspec.msgpack.Decoder(PruneReply).decode
decode_sync_reply = msgspec.msgpack.Decoder(SyncReply).decode
decode_requests_note = msgspec.msgpack.Decoder(RequestsNote).decode
decode_status = msgspec.msgpack.Decoder(HistoryStatus).decode
