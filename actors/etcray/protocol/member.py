"""The requests and replies of a member. Each call takes and returns one encoded message."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import msgspec

from etcray.protocol.active_lease import ActiveClaim, Verdict
from etcray.protocol.counts import MemberCounts
from etcray.protocol.methods import Kind
from etcray_storage.machine.members import ListedMember as ClusterMember
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import BatchAnswer, By
from etcray_storage.protocol.types import NOBODY, Incarnation, Index, MemberId, Membership, Term
from etcray_storage.support.progress import Progress


class Outcome(IntEnum):
    """The outcome of a call as a whole. A single request in it may still have an error."""

    ANSWERED = 0
    NOT_LEADER = 1
    """Nothing was done, or the member lost its leadership while the call waited: whether a batch is
    applied later is then unknown. Send the same batch, with the same sequence, to the new leader."""
    BUSY = 2
    """Nothing was done: a limit of the leader is reached. Try again after a pause."""


Stages = dict[str, float]
"""Seconds spent in each stage of a call, in order, by human-readable name."""

SLOW_CALL_SECONDS: Final = 0.1
"""A call that takes longer reports its stages."""


class LeaderLoad(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leader's report from which gateways decide whether to use a relay, and which."""

    calls_per_second: float
    """The gateways' calls that need the leader, whether they came through a relay or not."""
    relays: tuple[MemberId, ...]
    """The followers and learners that answer the leader and keep up with its log."""


class ProposeReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The reply to `propose(encoded Batch)`, given once all its commands are applied."""

    outcome: Outcome
    leader: MemberId
    """The leader as far as this member knows; 0 if it knows none."""
    term: Term
    member: MemberId
    """The responding member, for the response header."""
    answer: BatchAnswer | None
    stages: Stages | None = None
    """The timings of a slow call; None for other calls."""
    held: dict[int, int] | None = None
    """Maps the position of each body that is too large for this reply to the number under which the member
    holds it for `PieceRequest`s. Such a body is empty in the reply. Set only if the batch `takes_pieces`."""
    load: LeaderLoad | None = None
    """The load is None if the leader has just been elected."""


class ReadRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Reads that are answered together, at one point of the log."""

    linearizable: bool
    """If True, the leader first confirms its leadership (ReadIndex). If False, any member answers from what
    it has applied so far."""
    kinds: bytes
    """One `commands.ReadKind` for each request."""
    requests: list[bytes]
    call: int = 0
    """The call's ID in `MemberStatus.working_on`."""
    takes_pieces: bool = False
    """The reply may have `held` bodies, and may answer only the first requests, at least one."""


class ReadReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The reply to `read(encoded ReadRequest)`; the three lists are as in `BatchAnswer`."""

    outcome: Outcome
    leader: MemberId
    term: Term
    member: MemberId
    revisions: list[int]
    errors: list[int]
    bodies: list[bytes]
    stages: Stages | None = None
    """This and `held` are as in `ProposeReply`."""
    held: dict[int, int] | None = None
    quorum: tuple[MemberId, ...] = ()
    """The nearest followers that form a quorum with the leader, for the next `CheckedRead`. Only the leader
    sets it."""
    load: LeaderLoad | None = None


class CheckedRead(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A linearizable read whose gateway confirms the leadership itself, which saves a round trip.

    The gateway asks `followers` for their terms at the same time, and uses the reply only if none is above
    `term`. Then no later leader was elected before the reads began, which is what a ReadIndex round shows.
    A member that does not lead in `term` with these followers as its quorum runs such a round instead."""

    term: Term
    followers: tuple[MemberId, ...]
    request: bytes
    """An encoded `ReadRequest`."""


def call_of_batch(session: int, sequence: int) -> int:
    """Identifies a proposal in `MemberStatus.working_on`."""
    return session ^ sequence


def gateway_of_call(call: int) -> int:
    """Tells gateways apart: each numbers its calls from a random start, so only the low bits change."""
    return call >> 32


PIECE_BYTES: Final = 2 * 1024 * 1024
"""A larger body is held by its member, and fetched in pieces of this size, or of one larger value."""

HELD_SECONDS: Final = 20.0
"""A member drops a held body that no `PieceRequest` has named for this long."""


class PieceRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks for a part of a held body. Asking twice is harmless."""

    number: int = 0
    """The held body's number; 0 if the request only has `keep` and `drop`."""
    offset: int = 0
    """A negative offset asks only for the size."""
    keep: list[int] = []
    """Held bodies that are still needed."""
    drop: list[int] = []
    """Held bodies that are no longer needed."""


class PieceReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """NOT_LEADER means that the body is no longer held, and BUSY that it waits for memory."""

    outcome: Outcome
    size: int = -1
    """The size of the whole body. Negative while the member is still computing it: ask again."""
    data: bytes = b""
    revision: int = 0
    """If this is above the first reply's revision, the range was read again: use it in the response
    header."""
    error: int = 0
    """The number of the error with which the read has failed, if the outcome is NOT_LEADER."""


class KeepAliveRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Renewals that a gateway gathered. Only the leader renews."""

    leases: list[int]
    by: list[By | None] = []
    """The credentials of each renewal; empty if none has any."""
    tokens: dict[bytes, float] = {}
    """Auth token IDs, each with its remaining lifetime in seconds. Sent instead of leases, and to
    any member."""
    call: int = 0
    """As in `ReadRequest`."""
    calls: int = 1
    """The number of gateways' calls that a relay has merged into this one."""


class KeepAliveReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    outcome: Outcome
    leader: MemberId
    term: Term
    member: MemberId
    revision: int
    ttls: list[int]
    """Granted TTL in seconds for a renewed lease; 0 for one that does not exist or has ended."""
    errors: list[int] = []
    """For each lease, 0 or the number of the `EtcdError` that denies its renewal. Empty if all are 0."""
    tokens: dict[bytes, float] = {}
    """The valid tokens of the request, each with its remaining lifetime in seconds."""
    load: LeaderLoad | None = None


class RelayRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A gateway's call to a relay. The reply has the type of the leader's reply to the same request."""

    kind: Kind
    """PROPOSE, READ or KEEP_ALIVE."""
    call: int
    """As in `ReadRequest`."""
    request: bytes


class ReadIndexRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A relay asks the leader which entry it must have applied before it answers its waiting reads."""

    member: MemberId
    """The relay, to which the leader also sends its commit index."""
    calls: int = 1
    """As in `KeepAliveRequest`."""
    term: Term = Term(0)
    incarnation: Incarnation = Incarnation(0)
    """The relay's term after the reads arrived, and its incarnation. If the relay and the leader are a
    quorum, that replaces a ReadIndex round, as in a `CheckedRead`."""


class ReadIndexReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    outcome: Outcome
    index: Index = Index(0)
    load: LeaderLoad | None = None


class WatchPoll(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A gateway's long poll for all events after a revision.

    A gateway has at most one poll in flight to a member, and fans the events out to its watchers.
    """

    after_revision: int
    """Everything up to here has been delivered to this gateway."""
    with_previous: bool
    """Whether any watcher wants prev_kv."""
    bytes_max: int
    wait_seconds: float
    """How long to wait for an event before returning an empty reply."""
    gateway: int = 0
    """A random ID, if the gateway uses relays. The poll then ends an earlier one with the same ID, and waits
    even while the member knows no leader."""
    bounds: list[bytes] | None = None
    """The keys whose events are needed, as in `key_ranges`; None for all."""
    due_revision: int = 0
    """If positive, the member replies as soon as it has applied this revision, even without events."""
    compact_revision: int | None = None
    auth_changes: int | None = None
    """The values that the gateway knows. The member replies as soon as one of its own is higher."""


class WatchEvents(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The reply to a WatchPoll: whole revisions only, in order, no gap after `after_revision`."""

    outcome: Outcome
    """NOT_LEADER means that the member cannot serve the poll: it lags `after_revision`, or is closing."""
    member: MemberId
    term: Term
    revision: int
    """The gateway's new position: all events up to here are in this reply or an earlier one."""
    compact_revision: int
    missed: bool
    """`after_revision` is older than what this member keeps in memory: watchers that are not at
    `revision` yet must be resynchronised from history. There are no events then."""
    revisions: list[int]
    """Main revision of each event; ascending."""
    keys: list[bytes]
    events: list[bytes]
    """Serialized mvccpb.Event without prev_kv."""
    previous: list[bytes]
    """Serialized mvccpb.KeyValue before the event, empty if there was none; an empty list unless the
    poll asked for them."""
    auth_changes: int = 0
    """Changes whenever users or roles change, or authentication is enabled or disabled."""
    leader: MemberId = NOBODY
    """The leader as far as this member knows."""
    could_wait: bool = True
    """False if the member had no thread for another waiting poll. The gateway then pauses between polls."""


class HistoryRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks any member for past events, for watchers that start in the past or fell behind."""

    key: bytes
    range_end: bytes
    """As in a RangeRequest: empty for a single key, \\0 for everything from key on."""
    from_revision: int
    to_revision: int
    """The last revision to read. The member answers NOT_LEADER if it has not applied that far."""
    with_previous: bool
    revisions_max: int
    bytes_max: int
    takes_pieces: bool = False
    """The events of the reply may be `held`."""


class HistoryReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whole revisions, in order; ends early at a limit."""

    outcome: Outcome
    member: MemberId
    term: Term
    compact_revision: int
    """If this is above `from_revision`, the requested events are compacted and the reply has none."""
    through_revision: int
    """The events up to here are complete; ask again from the next one on."""
    revisions: list[int]
    keys: list[bytes]
    events: list[bytes]
    previous: list[bytes]
    held: int = 0
    """If a revision is too large for one reply, the lists are empty, and the member holds them under this
    number. A `PieceRequest` then counts pieces in place of bytes, and each piece is an `EventPiece`."""
    held_bytes: int = 0


class EventPiece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A part of the lists of a `HistoryReply`."""

    revisions: list[int]
    keys: list[bytes]
    events: list[bytes]
    previous: list[bytes]


class TransferRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks the leader to hand its leadership to another voter."""

    target: MemberId


class TransferReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Given once another member leads, or the attempt is over."""

    outcome: Outcome
    leader: MemberId
    term: Term
    member: MemberId
    error: int
    """0, or the number of an `EtcdError`."""


class HashKVRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks one member for the hash of all keys as they were at a revision."""

    revision: int
    """The revision to hash; 0 means the newest that the member has applied."""


class HashKVReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Any member responds, with its own hash. NOT_LEADER means that it cannot serve now, and BUSY that it is
    computing another hash."""

    outcome: Outcome
    member: MemberId
    term: Term
    revision: int
    """The member's current revision."""
    compact_revision: int
    hash: int
    """Comparable between members if `hash_revision` is equal."""
    hash_revision: int
    error: int
    """0, or the number of an `EtcdError`."""


class DefragmentReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """ANSWERED means that the member has reclaimed the space of compacted revisions. BUSY means that nothing
    changed, because it is already defragmenting or lacks the disk space to do so."""

    outcome: Outcome
    member: MemberId
    term: Term
    revision: int
    lack_of_room: str = ""
    """The error text if the disk space did not suffice; otherwise empty."""


class BackupRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks a member for its state as an etcd snapshot file, piece by piece."""

    number: int
    """The file's number; 0 creates a file and returns its first piece."""
    offset: int
    bytes_max: int
    """The size limit of the piece; 0 releases the file."""


class BackupPiece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Any member responds, with its own state. BUSY means that it is creating another file, or holds too
    many."""

    outcome: Outcome
    member: MemberId
    term: Term
    number: int
    """The file's number, for the next request."""
    size_bytes: int
    """The size of the whole file."""
    piece: bytes
    problem: str = ""
    """The error text if there is no file."""


class PeerView(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leader's view of another member."""

    member: MemberId
    match_index: Index
    heard_seconds_ago: float
    is_learner: bool


class HistoryRowsRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A history copy asks any member for the revisions after its position."""

    after_revision: int
    bytes_max: int
    """The size limit of the reply; 0 asks for no rows, and only reports the copy's position."""
    wait_seconds: float
    """How long to wait for a new revision before returning an empty reply."""
    base_revision: int = 0
    """If positive, asks only for rows up to this revision, which the member reported as `complete_from`.
    These rows are the base: what a compaction at that revision leaves."""
    copy: int = 0
    """The number of the requesting copy."""
    claim: ActiveClaim | None = None
    """A claim is sent only in a request for no rows."""


class HistoryRowsReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whole revisions, in order; ends early at the limit."""

    outcome: Outcome
    """NOT_LEADER means that the member cannot serve now: it knows no leader, or lags behind."""
    member: MemberId
    term: Term
    leader: MemberId
    """The leader as far as this member knows; 0 if it knows none."""
    revision: int
    """The member's current revision, from which the copy computes its lag."""
    through_revision: int
    """The copy's new position."""
    compact_revision: int
    """-1 if there was no compaction."""
    complete_from: int
    """The member has all rows from this revision on. If it is above `after_revision` + 1, rows in between may
    be missing; if no member has them, the copy must restart from the base at this revision. If it differs
    from `base_revision`, this member no longer has that base."""
    rows: bytes
    """An Arrow record batch without its schema, which is `mvcc.tables.schema.REVISIONS_ARROW`; empty if there
    are no rows."""
    is_open: bool = False
    """Whether authentication was disabled at `revision`, so that every key was readable by all."""
    verdict: Verdict = Verdict.UNKNOWN
    """The answer to the request's claim."""
    control_version: int = 0
    """The version of the control records, read after the rows. The copy has to know it before it stores
    them."""
    time_ms: int = 0
    """The cluster's time; 0 if the member is not sure of it."""


QUOTA_ENOUGH_PERCENT: Final = 90
"""Puts are accepted again once the keys use no more than this share of their quota."""


class StreamAddress(msgspec.Struct, frozen=True, kw_only=True):
    """Where one member listens with the transport `direct`."""

    __module__ = "etcray.transport.addresses"  # Ray pickles it, and released versions know it by that name

    hostname: str
    unix_path: str
    """Usable only on that host."""
    host: str = ""
    port: int = 0
    """The TCP address for other hosts; empty and 0 while the cluster is on one host."""


class MemberStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A copy of a member's state, for `etcray status`, Maintenance.Status and leader discovery."""

    member: MemberId
    name: str
    role: str
    """leader, candidate, pre-candidate or follower"""
    term: Term
    leader: MemberId
    last_index: Index
    commit_index: Index
    applied_index: Index
    revision: int
    compact_revision: int
    membership: Membership
    """The applied membership. `members`, `removed_ids` and `alarms` are also from the applied state."""
    incarnation: int
    process_id: int
    ray_node: str
    data_directory: str
    size_bytes: int
    """The size of the member's tables on disk."""
    size_in_use_bytes: int
    """`size_bytes` without the space that a defragmentation would reclaim."""
    quota_bytes: int = 0
    """The storage quota; 0 if there is none."""
    prefix_quotas: tuple[tuple[bytes, int, int], ...] = ()
    """(prefix, used bytes, quota) for each prefix that has a quota."""
    full_queues: tuple[bytes, ...] = ()
    """The prefixes of queues that refuse their producers."""
    ready: bool
    """False until the member has applied everything it knew to be committed when it started."""
    opening: Progress | None = None
    """The progress of the start-up, until the member is ready."""
    members: tuple[ClusterMember, ...] = ()
    removed_ids: tuple[MemberId, ...] = ()
    alarms: tuple[tuple[MemberId, int], ...] = ()
    """Member and etcd's AlarmType."""
    is_learner: bool = False
    removed: bool = False
    """This member was removed from the cluster. It can be stopped once another member leads."""
    corrupt: bool = False
    """A CORRUPT alarm names this member: its state has diverged from the log."""
    state_hash: int = 0
    """The state hash at `applied_index`; 0 if it is unknown."""
    transfer_target: MemberId = NOBODY
    """The target of the leadership transfer in progress, or NOBODY."""
    peers: tuple[PeerView, ...] = ()
    """The leader's view of its peers; empty on other members."""
    free_bytes: int = 0
    """Free space on the disk of the member's directory."""
    low_on_space: bool = False
    stream: StreamAddress | None = None
    """The member's address for the transport `direct`."""
    counts: MemberCounts | None = None
    """The counters are None until the member is open."""
    cluster_version: int = versions.FIRST
    """The applied cluster version; see `versions`."""
    supported_version: int = versions.FIRST
    disk_use: dict[str, int] = {}
    """Bytes on the member's disk by category; empty unless the disk is nearly full. See `disk_use`."""
    working_on: tuple[int, ...] = ()
    """The IDs of the gateway calls in progress. A gateway does not resend these."""
    host: str = ""
    wall_ms: int = 0
    """The time on the member's machine."""
    clock_error_ms: int = 0
    """How far `wall_ms` is ahead of the cluster's time."""
    replicated_ms: int = 0
    """The replicated clock, which dates revisions."""
    compaction_due: int = 0
    """The last revision to which an automatic compaction was due; 0 if none was."""
    is_auth_disabled: bool = False
    settings_version: int = 0
    settings: bytes = b""
    """The applied settings; see `logged_settings`."""
    stall: str = ""
    """What has stopped making progress, as in "a write to its log"; empty if nothing has. The other fields of
    a stalled member may be old."""
    stalled_seconds: float = 0.0
    write_seconds: float = 0.0
    cpu_delay_seconds: float = 0.0
    """Recent medians: the duration of a write to the log, and how long a thread waits for a CPU."""
    has_erased_values: bool = False
    """The member has yet to remove erased values that are compacted from its files."""
    erasure_needs: int = 0
    """Erased values stay readable until the store is compacted at this revision; 0 if none do."""
    free_memory_bytes: int | None = None
    """The memory that is left on the member's machine or in its container; None if that is unknown."""


SEEKS_LEADER: Final = b"\1"
"""The request of a status call from a gateway whose batches wait for the leader. Others are empty."""


encode = msgspec.msgpack.Encoder().encode
decode_propose_reply = msgspec.msgpack.Decoder(ProposeReply).decode
decode_read_request = msgspec.msgpack.Decoder(ReadRequest).decode
decode_read_reply = msgspec.msgpack.Decoder(ReadReply).decode
decode_checked_read = msgspec.msgpack.Decoder(CheckedRead).decode
decode_term = msgspec.msgpack.Decoder(int).decode
decode_piece_request = msgspec.msgpack.Decoder(PieceRequest).decode
decode_piece_reply = msgspec.msgpack.Decoder(PieceReply).decode
decode_keep_alive_request = msgspec.msgpack.Decoder(KeepAliveRequest).decode
decode_keep_alive_reply = msgspec.msgpack.Decoder(KeepAliveReply).decode
decode_relay_request = msgspec.msgpack.Decoder(RelayRequest).decode
decode_merged_batches = msgspec.msgpack.Decoder(list[bytes]).decode
decode_merged_replies = msgspec.msgpack.Decoder(list[ProposeReply]).decode
decode_read_index_request = msgspec.msgpack.Decoder(ReadIndexRequest).decode
decode_read_index_reply = msgspec.msgpack.Decoder(ReadIndexReply).decode
decode_watch_poll = msgspec.msgpack.Decoder(WatchPoll).decode
decode_watch_events = msgspec.msgpack.Decoder(WatchEvents).decode
decode_history_request = msgspec.msgpack.Decoder(HistoryRequest).decode
decode_history_reply = msgspec.msgpack.Decoder(HistoryReply).decode
decode_event_piece = msgspec.msgpack.Decoder(EventPiece).decode
decode_transfer_request = msgspec.msgpack.Decoder(TransferRequest).decode
decode_transfer_reply = msgspec.msgpack.Decoder(TransferReply).decode
decode_hash_kv_request = msgspec.msgpack.Decoder(HashKVRequest).decode
decode_hash_kv_reply = msgspec.msgpack.Decoder(HashKVReply).decode
decode_defragment_reply = msgspec.msgpack.Decoder(DefragmentReply).decode
decode_backup_request = msgspec.msgpack.Decoder(BackupRequest).decode
decode_backup_piece = msgspec.msgpack.Decoder(BackupPiece).decode
decode_history_rows_request = msgspec.msgpack.Decoder(HistoryRowsRequest).decode
decode_history_rows_reply = msgspec.msgpack.Decoder(HistoryRowsReply).decode
decode_status = msgspec.msgpack.Decoder(MemberStatus).decode


HISTORY: Final = "history"
MEMBERS: Final = "members"
BACKUPS: Final = "backups"
OTHER: Final = "other"
