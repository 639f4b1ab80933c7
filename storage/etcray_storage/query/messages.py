"""The messages between the pool and a worker, and how they are framed on the pipes.

A frame is its kind (one byte), the length of its head and of its body (four bytes each), the head in
msgpack, and the body: Arrow IPC streams, which are neither copied nor looked into on the way.

What comes from a worker is not trusted: it ran untrusted SQL. Lengths are checked before anything is
read, heads are decoded into types, and bodies are handed on unread.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Any, BinaryIO, Final

import msgspec

from etcray_storage.history.erasures import Erasure
from etcray_storage.history.horizons import Horizons
from etcray_storage.history.prefix_gaps import PrefixGaps
from etcray_storage.history.rows import Gap, merged
from etcray_storage.lineage import Lineage
from etcray_storage.protocol.limits import (
    HISTORY_QUERY_MILLISECONDS,
    HISTORY_RESULT_BYTES_MAX,
    HISTORY_RESULT_ROWS,
    MIB,
)
from etcray_storage.revisions.timeline import Timeline

INVALID: Final = "invalid"
REFUSED: Final = "refused"
TIMEOUT: Final = "timeout"
TOO_MANY_ROWS: Final = "too_many_rows"
OUT_OF_MEMORY: Final = "out_of_memory"
BUSY: Final = "busy"
CANCELLED: Final = "cancelled"
UNAVAILABLE: Final = "unavailable"
RETENTION: Final = "retention"


class Query(msgspec.Struct, frozen=True):
    """One statement of a user."""

    query_id: str
    """The caller chooses the ID. It must be unique among the running queries."""
    sql: str
    parameters: list[Any] | dict[str, Any] = msgspec.field(default_factory=list)
    """The values for `?` and `$1`, or for `$name`, in the form that `engine.bound` takes."""
    timeout_ms: int = HISTORY_QUERY_MILLISECONDS
    rows_max: int = HISTORY_RESULT_ROWS
    bytes_max: int = HISTORY_RESULT_BYTES_MAX
    time_zone: str = "UTC"
    """The zone in which times without a zone are read, and in which SQL converts times to text."""
    readable: list[tuple[bytes, bytes]] | None = None
    """The keys that the user may read, as `readable.Intervals`; None: every one."""
    readable_through: int = 0
    """The revision at which `readable` was checked. Newer rows are hidden. Ignored without `readable`."""
    only_columns: bool = False
    """If set, the statement is not run: the result has its columns, and no rows."""
    withheld: str = ""
    """If set, a query that reads a value fails with this text."""
    postgres: dict[str, str] | None = None
    """The settings of the PostgreSQL session that it comes from, which also gives it PostgreSQL's catalog."""
    warning: str = ""
    """This is added to the warnings of a result that reads the history."""
    events_warning: str = ""
    """This is added to the warnings of a result that reads `raft_events`."""
    commands_warning: str = ""
    """This is added to the warnings of a result that calls `raft_commands()`."""
    masks_secrets: bool = False
    """Whether the values of Kubernetes Secrets are masked."""


class LogRange(msgspec.Struct, frozen=True):
    """Entries of a member's log that a query needs."""

    member: str
    first_index: int
    last_index: int
    with_commands: bool = False
    """The entries are to be decoded, for `raft_commands`."""


class QueryAnswer(msgspec.Struct, frozen=True):
    """The result of a query. `error_code` is empty on success."""

    error_code: str
    error_message: str
    revision: int
    """The query saw all revisions up to this one, and no later ones."""
    rows: int = 0
    elapsed_ms: float = 0.0
    """The time spent in the worker."""
    arrow: bytes = b""
    """An Arrow IPC stream; `result_types` describes its schema."""
    wanted_logs: list[LogRange] = []
    """If there are any, the query has to be run again with these entries: see `raft_log`."""


class Kind(IntEnum):
    READY = 1
    RUN = 2
    CANCEL = 3
    BEGUN = 4
    """The worker has received the query. If it ends earlier, the query was not the cause."""
    ANSWER = 5


class Run(msgspec.Struct, frozen=True):
    """A query, and the snapshot that it runs on. The body holds the tables, in the order of their sizes
    here: the tail's new rows, leases, members, compactions, requests, Raft's events, log entries."""

    query: Query
    position: int
    parts: list[str]
    gaps: list[Gap]
    tail_epoch: int
    """The rows sent extend the worker's tail if the epoch is the same, and replace it otherwise."""
    sizes: list[int]
    memory_mib: int
    forgets: bool = False
    """Whether retention is configured or has dropped revisions. If so, whole lives of keys may be missing."""
    request_files: list[str] = []
    keeps_requests: bool = False
    knows_sides: bool = True
    has_logs: bool = False
    has_payloads: bool = False
    erasures: list[Erasure] = []
    """The erasures that the user may see, if the statement may name their table."""
    imports: list[Gap] = []
    lineage: Lineage = Lineage()
    part_ranges: list[tuple[int, int]] = []
    """The first and the last revision of each part."""
    threads: int = 1
    spill_directory: str = ""
    spill_bytes: int = 0
    timeline: Timeline = Timeline()
    """The timeline is empty unless the statement may use times."""
    part_rows: list[int] = []
    part_times: list[int] = []
    """The number of rows and the latest time of each part."""
    horizons: Horizons = ()
    """`deciding.with_horizons` turns those of the statement's keys into a gap."""
    dropped: str = ""
    """The keys because of which it has done so; empty if it has not."""
    prefix_gaps: PrefixGaps = ()
    """If it has, these are the gaps that each key really has."""
    queue_keys: Sequence[tuple[bytes, bytes]] | None = None
    """The keys of the queues whose `attempts` the statement can select; None for all."""

    @property
    def unknown(self) -> list[Gap]:
        """The revisions whose states are not known: what users see as gaps."""
        return merged([*self.gaps, *self.imports])


FRAME_BYTES_MAX: Final = HISTORY_RESULT_BYTES_MAX + 16 * MIB
"""A result at its limit, and Arrow's own overhead on it."""

_FRAME = Struct(">BII")


class FrameError(Exception):
    """The other side broke the framing: its process has to be replaced."""


def write_frame(pipe: BinaryIO, kind: Kind, head: bytes = b"", body: bytes | memoryview = b"") -> None:
    pipe.write(_FRAME.pack(kind, len(head), len(body)))
    pipe.write(head)
    pipe.write(body)
    pipe.flush()


def read_frame(pipe: BinaryIO) -> tuple[Kind, bytes, bytes]:
    """The next frame. Raises EOFError at the end of the pipe, FrameError for what is no frame."""
    kind, head_bytes, body_bytes = _FRAME.unpack(_read_exactly(pipe, _FRAME.size))
    if kind not in Kind.__members__.values() or head_bytes + body_bytes > FRAME_BYTES_MAX:
        raise FrameError(f"a frame of kind {kind} with {head_bytes} and {body_bytes} bytes")
    return Kind(kind), _read_exactly(pipe, head_bytes), _read_exactly(pipe, body_bytes)


def _read_exactly(pipe: BinaryIO, size: int) -> bytes:
    content = pipe.read(size)
    if len(content) < size:
        raise EOFError(f"the pipe ended {size - len(content)} bytes too early")
    return content
