"""Limits that several modules share. A limit that only one module uses is defined in that module. A client
that exceeds a limit gets etcd's own error, and memory use stays bounded.

Names end in their unit. Where etcd has the same limit, the value is etcd's default.
"""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# --- requests ---------------------------------------------------------------------------------
REQUEST_BYTES_MAX: Final = 1536 * KIB
"""The largest request that may enter the log. A larger one gets InvalidArgument, "request is too large"."""

GRPC_RECEIVE_BYTES_MAX: Final = REQUEST_BYTES_MAX + 512 * KIB
"""The largest gRPC message that the gateway reads. The transport refuses a larger one with
ResourceExhausted."""

HTTP_BODY_BYTES_MAX: Final = 2 * GRPC_RECEIVE_BYTES_MAX
"""The largest body of a plain HTTP request. A larger one gets ResourceExhausted, as over gRPC. The limit is
higher because bytes are a third longer in JSON."""

HTTP_DROPPED_BYTES_MAX: Final = 256 * MIB
"""At most this much of a refused request is read and discarded, so that its client can receive the
refusal."""

# --- gateway ----------------------------------------------------------------------------------
GATEWAYS_MAX: Final = 1_000
"""The most gateways of one cluster. Further machines get none."""

PROPOSALS_PENDING_MAX: Final = 20_000
"""The most commands of one gateway that may wait for an answer. Further ones get "too many requests"."""

READS_PENDING_MAX: Final = 20_000
"""The most reads of one gateway that may wait for an answer. Further ones get "too many requests"."""

PENDING_BYTES_MAX: Final = 256 * MIB
"""The most bytes of one gateway's pending commands, and separately of its pending reads. Further requests get
"too many requests"."""

STREAM_MESSAGES_PENDING_MAX: Final = 128
"""The most messages of one client stream that the gateway buffers before HTTP/2 flow control stops the
client."""

STREAM_BYTES_PENDING_MAX: Final = 1 * MIB
"""The most bytes of one client stream's buffered messages. A larger message is accepted if no other waits."""

# --- client -----------------------------------------------------------------------------------

KEEP_ALIVE_LEASES_MAX: Final = 1_024
"""Leases that one client renews in one round; the rest follow in the next."""

# --- watches ----------------------------------------------------------------------------------

WATCH_POLL_SECONDS: Final = 1.0
"""A gateway's long-poll timeout. It is short, because the reply also confirms that the member has a
leader."""

WATCH_POLLS_MAX: Final = GATEWAYS_MAX + 64
"""The most polls that wait at one member: one for each gateway, and some that were just replaced."""
WATCH_POLLS_MIN: Final = 64
"""This many watch polls may wait at a member, if gateways may be added while it runs."""

WATCH_STREAM_RESPONSES_MAX: Final = 128
WATCH_STREAM_BYTES_MAX: Final = 1 * MIB
"""The most responses, and bytes, that one watch stream queues for its client. At the limit the stream's
watchers pause, and catch up from history once the client reads again. A single larger response may be queued
alone."""

# --- history ----------------------------------------------------------------------------------
HISTORY_FEED_BYTES: Final = 4 * MIB
"""The approximate size limit of one response to the history actor. A larger revision is sent alone."""

# --- consensus --------------------------------------------------------------------------------
APPEND_BYTES_MAX: Final = 1 * MIB
"""The most bytes of entries in one Append message. A larger entry is sent alone."""

APPENDS_IN_FLIGHT_MAX: Final = 16
"""The most unacknowledged Append messages to one peer."""

APPENDS_IN_FLIGHT_BYTES_MAX: Final = 8 * MIB
"""The most bytes of entries in all unacknowledged Append messages to one peer."""

OUTBOX_MESSAGES_MAX: Final = 64
"""The most Raft messages that may wait for the next call to a peer. Beyond that the oldest are dropped."""

# --- streams between actors (transport direct) -------------------------------------------------
STREAM_REQUEST_BYTES_MAX: Final = 64 * MIB
"""Largest frame that a member reads from a peer, a gateway or the history."""

STREAM_ANSWER_BYTES_MAX: Final = 2048 * MIB - 1
"""The largest frame that a peer, a gateway or the history reads from a member. A range may be as large as the
store."""

STREAM_HANDSHAKE_BYTES_MAX: Final = 1 * KIB
"""Largest frame from a connection that is not yet authenticated."""

STREAM_CONNECT_SECONDS: Final = 0.5
"""How long a dialled member may take to answer, the handshake included."""

STREAM_CALLS_MAX: Final = 64
"""Calls on one connection that wait for their answer."""

# --- sessions (exactly once) ------------------------------------------------------------------

SESSION_ANSWERS_MAX: Final = 64
"""The most unacknowledged batches of one session whose answers are remembered."""

# --- leases -----------------------------------------------------------------------------------

LEASE_TTL_SECONDS_MAX: Final = 9_000_000_000
"""The longest TTL. A grant with a longer one gets OutOfRange, "too large lease TTL"."""

# --- storage ----------------------------------------------------------------------------------
LOG_RECORD_BYTES_MAX: Final = 16 * MIB
"""The most bytes of entries that one commit of the log may group."""

DISK_FREE_LOW_BYTES: Final = 128 * MIB
"""Below this much free space NOSPACE is raised. It suffices for work in progress (a checkpoint, a segment, a
flush) until the alarm is applied everywhere."""

DISK_FREE_ENOUGH_BYTES: Final = 192 * MIB
"""Above this much free space an automatically raised NOSPACE is cleared."""

MAINTENANCE_RETRY_SECONDS: Final = 30.0
"""The delay before retrying maintenance that lacked disk space."""

BALLAST_BYTES: Final = 16 * MIB
"""The size of the ballast file. It is released on a full disk, so that the alarm's entry can be written, and
recreated when there is space."""

CACHE_BYTES: Final = 128 * MIB
"""Values that a member keeps in memory: the default of `--cache-bytes`."""

LOG_CACHE_BYTES: Final = 16 * MIB
"""Newest entries kept in memory, so that followers are served without reading the disk."""

FLUSH_ROWS: Final = 61_440
"""A flush is due at this many rows: one row group, which goes compressed into the file and skips the WAL.
That takes less CPU, and halves the bytes written. It is half of DuckDB's default, because the rows are in
memory three times until then; smaller groups waste more of the file. A crash replays up to this many."""

FLUSH_INTERVAL_SECONDS: Final = 10.0
"""The longest interval between flushes. A flush costs 4 to 8 ms of CPU, however few rows it has."""

VERIFY_STEP_ROWS: Final = 4_096
VERIFY_STEP_BYTES: Final = 4 * MIB
"""The limits of one scrubbing step, which takes about 10 ms."""

# --- history ----------------------------------------------------------------------------------
HISTORY_UNREAD_BYTES_MAX: Final = 1024 * MIB
HISTORY_UNREAD_SECONDS_MAX: Final = 24 * 3600
"""A member keeps at most this many compacted bytes for a history that has not read them, and for at most this
long after its last request. Beyond that the history has a gap. A disk that is low on space keeps none."""

HISTORY_TAIL_ROWS_MAX: Final = 131_072
HISTORY_TAIL_BYTES_MAX: Final = 64 * MIB
"""The newest rows of the history are sealed into a part at this many rows, or bytes."""

HISTORY_ROW_GROUP_ROWS: Final = 8_192
"""The rows in one row group of a part, which is the unit that a query reads or skips. Small groups make
reading one key or prefix cheap, and do not make the file larger."""

HISTORY_MERGE_PARTS: Final = 32
HISTORY_MERGE_BYTES: Final = 32 * MIB
"""The most parts whose keys are merged at once, for retention and for comparing a base. A step of retention
holds about HISTORY_MERGE_BYTES of keys or rows, which takes about five times that much memory."""

HISTORY_QUERY_WORKERS: Final = 3
"""The number of processes that run users' SQL, which is also the most queries that run at once."""

HISTORY_QUERIES_WAITING_MAX: Final = 16
"""The most queries that may wait for a worker. Further ones are answered `busy`."""

HISTORY_QUERY_SQL_BYTES_MAX: Final = 64 * KIB
"""This limits the length of a statement."""

HISTORY_QUERY_MILLISECONDS: Final = 30_000
HISTORY_QUERY_MILLISECONDS_MAX: Final = 600_000
"""A query's default timeout, and the highest that it may request."""

HISTORY_RESULT_ROWS: Final = 100_000
HISTORY_RESULT_ROWS_MAX: Final = 10_000_000
"""A result's default row limit, and the highest that a query may request."""

HISTORY_RESULT_BYTES_MAX: Final = 128 * MIB
"""Bytes of a result. It is held in memory in three processes."""

# --- processes beside a member's and the history's ---------------------------------------------
NO_THREADS: Final = {
    "OMP_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "JE_ARROW_MALLOC_CONF": "background_thread:false",
    "MALLOC_ARENA_MAX": "2",
}
"""Environment variables that keep libraries from starting threads before `confine`."""
