"""The calls that a member answers, as plain messages. Each takes one bytes object and returns one; the
structs below are what those bytes hold."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import msgspec

from etcray.protocol.counts import MemberCounts
from etcray_storage import versions
from etcray_storage.commands import BatchAnswer, By
from etcray_storage.machine.members import ListedMember as ClusterMember
from etcray_storage.progress import Progress
from etcray_storage.types import NOBODY, Index, MemberId, Membership, Term


class Outcome(IntEnum):
    """What became of a call as a whole. The answer to a single request may still be an error."""

    ANSWERED = 0
    NOT_LEADER = 1
    """Nothing was done, or the member lost its leadership while the call waited: whether a batch is
    applied later is then unknown. Send the same batch, with the same sequence, to the new leader."""
    BUSY = 2
    """Nothing was done: a limit of the leader is reached. Try again after a pause."""


Stages = dict[str, float]
"""Seconds of what a member did for a call, in order, by names for people."""

SLOW_CALL_SECONDS: Final = 0.1
"""A member that took longer tells the stages."""


class ProposeReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The reply to `propose(encoded Batch)`, given once all its commands are applied."""

    outcome: Outcome
    leader: MemberId
    """Whom this member believes to lead; 0 if it knows nobody."""
    term: Term
    member: MemberId
    """Who answered: for the response header."""
    answer: BatchAnswer | None
    stages: Stages | None = None
    """None if it was quick."""
    held: dict[int, int] | None = None
    """Bodies that are too large for this reply, and are empty in it: by position, the number under which
    the member holds each for `PieceRequest`s. Only for a batch that `takes_pieces`."""


class ReadRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Reads that are answered together, at one point of the log."""

    linearizable: bool
    """True: the leader confirms its leadership first (ReadIndex). False: any member answers from
    what it has applied so far."""
    kinds: bytes
    """One `commands.ReadKind` a request."""
    requests: list[bytes]
    call: int = 0
    """Identifies it in `MemberStatus.working_on`."""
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
    """As in `ProposeReply`, and so is `held`."""
    held: dict[int, int] | None = None


def call_of_batch(session: int, sequence: int) -> int:
    """Identifies a proposal in `MemberStatus.working_on`."""
    return session ^ sequence


PIECE_BYTES: Final = 2 * 1024 * 1024
"""A larger body is held by its member, and fetched in pieces of this size, or of one larger value."""

HELD_SECONDS: Final = 20.0
"""A member drops a held body that no `PieceRequest` has named for this long."""


class PieceRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks for a part of a held body. Asking twice is harmless."""

    number: int = 0
    """0: only `keep` and `drop`."""
    offset: int = 0
    """Below 0: only the size."""
    keep: list[int] = []
    """Held bodies that are still wanted,"""
    drop: list[int] = []
    """and those that are not."""


class PieceReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """NOT_LEADER: the member does not hold this body any more. BUSY: it waits for memory."""

    outcome: Outcome
    size: int = -1
    """Of the whole body. Below 0: the member has done a step towards knowing it; ask again."""
    data: bytes = b""
    revision: int = 0
    """For the response header, if it is above that of the first reply: the range was read again."""
    error: int = 0
    """With NOT_LEADER: the number of the error with which the read has failed."""


class KeepAliveRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Renewals that a gateway gathered. Only the leader renews, after it has confirmed its leadership."""

    leases: list[int]
    by: list[By | None] = []
    """Who renews each of them. Empty: nobody said who."""
    tokens: dict[bytes, float] = {}
    """In place of leases, to any member: auth tokens by their ID, and how many seconds each stays valid."""
    call: int = 0
    """As in `ReadRequest`."""


class KeepAliveReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    outcome: Outcome
    leader: MemberId
    term: Term
    member: MemberId
    revision: int
    ttls: list[int]
    """Granted TTL in seconds for a renewed lease; 0 for one that does not exist or has ended."""
    errors: list[int] = []
    """For each lease 0, or the number of the `EtcdError` that keeps its client from renewing it. Empty: all
    are 0."""
    tokens: dict[bytes, float] = {}
    """Those of the request's tokens that are valid, with their remaining seconds."""


class WatchPoll(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A gateway asks for all events after a revision; the call waits until there are some.

    One such call per gateway and member is under way at a time; what it brings is fanned out at the
    gateway."""

    after_revision: int
    """Everything up to here has been delivered to this gateway."""
    with_previous: bool
    """Some watcher wants prev_kv."""
    bytes_max: int
    wait_seconds: float
    """Answer empty after this long without an event."""


class WatchEvents(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The reply to a WatchPoll: whole revisions only, in order, no gap after `after_revision`."""

    outcome: Outcome
    """NOT_LEADER stands for a member that cannot serve now (lagging behind `after_revision`, closing)."""
    member: MemberId
    term: Term
    revision: int
    """Everything up to here is in this reply or was before it: the gateway's new position."""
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
    """Another number than before after each change of users, roles, or of whether they count."""


class HistoryRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Events of the past, for watchers that start there or fell behind; answered by any member."""

    key: bytes
    range_end: bytes
    """As in a RangeRequest: empty for a single key, \\0 for everything from key on."""
    from_revision: int
    to_revision: int
    """Inclusive. The member answers NOT_LEADER if it has not applied that far."""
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
    """If it is above `from_revision`, the past is gone and there are no events."""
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
    """0 is the newest that the member has applied."""


class HashKVReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Any member answers, for itself. NOT_LEADER stands for one that cannot serve now, BUSY for one that
    is computing another one."""

    outcome: Outcome
    member: MemberId
    term: Term
    revision: int
    """The member's newest."""
    compact_revision: int
    hash: int
    """Comparable between members if `hash_revision` is equal."""
    hash_revision: int
    error: int
    """0, or the number of an `EtcdError`."""


class DefragmentReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The member has given the space back that compaction left, or cannot do it now: because it is at it
    already, or because its disk has no room to do it (BUSY). Nothing has changed then."""

    outcome: Outcome
    member: MemberId
    term: Term
    revision: int
    lack_of_room: str = ""
    """In words; empty if that was not the reason."""


class BackupRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks one member for its state as a file of etcd's, piece by piece."""

    number: int
    """0: make a file, and give its first piece."""
    offset: int
    bytes_max: int
    """0: the file is not wanted any more."""


class BackupPiece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Any member answers, for itself. BUSY stands for one that makes another file, or holds too many."""

    outcome: Outcome
    member: MemberId
    term: Term
    number: int
    """Of the file, for the next request."""
    size_bytes: int
    """Of the whole file."""
    piece: bytes
    problem: str = ""
    """Why there is no file, in words."""


class PeerView(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a leader knows of another member."""

    member: MemberId
    match_index: Index
    heard_seconds_ago: float
    is_learner: bool


class HistoryRowsRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whoever keeps a copy of all revisions asks for those behind its own; any member answers."""

    after_revision: int
    bytes_max: int
    """0: it wants none now, and only says how far it is."""
    wait_seconds: float
    """Answer empty after this long without a new revision."""
    base_revision: int = 0
    """Above 0: only the rows of the revisions up to this one. It is the member's `complete_from`, as it said
    before, so these are what a compaction at it leaves."""
    copy: int = 0
    """Which copy of the history asks."""


class HistoryRowsReply(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whole revisions, in order; ends early at the limit."""

    outcome: Outcome
    """NOT_LEADER stands for a member that cannot serve now: it knows no leader, or lags behind."""
    member: MemberId
    term: Term
    leader: MemberId
    """Whom this member believes to lead; 0 if it knows nobody."""
    revision: int
    """What the member has applied: how far the copy is behind."""
    through_revision: int
    """The copy's new position."""
    compact_revision: int
    """-1: never compacted."""
    complete_from: int
    """The member has everything from this revision on. If it is above `after_revision` + 1, then rows in
    between may be missing, and if no member has them, the copy has to begin with the base of this revision.
    Another one than a base's revision means that this base is not to be had here any more."""
    rows: bytes
    """An Arrow record batch without its schema, which is `mvcc.tables.schema.REVISIONS_ARROW`; empty if there
    are no rows."""
    is_open: bool = False
    """Everybody may read everything: users did not count at `revision`."""


QUOTA_ENOUGH_PERCENT: Final = 90
"""Once keys take no more of their quota than this, puts are taken again."""


class StreamAddress(msgspec.Struct, frozen=True, kw_only=True):
    """Where one member listens with the transport `direct`."""

    __module__ = "etcray.transport.addresses"  # Ray pickles it, and released versions know it by that name

    hostname: str
    unix_path: str
    """Of use on that host only."""
    host: str = ""
    port: int = 0
    """For other hosts; empty and 0 while nobody is on one."""


class MemberStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A copy of a member's state for people, for Maintenance.Status and for finding the leader."""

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
    """As applied by this member, as are `members`, `removed_ids` and `alarms`."""
    incarnation: int
    process_id: int
    ray_node: str
    data_directory: str
    size_bytes: int
    """What the member's tables take on disk."""
    size_in_use_bytes: int
    """The same without what compaction can give back."""
    quota_bytes: int = 0
    """What keys may take; 0: there is no quota."""
    prefix_quotas: tuple[tuple[bytes, int, int], ...] = ()
    """Prefixes that have one of their own, what the keys below each take, and what they may take."""
    ready: bool
    """False until the member has applied everything it knew to be committed when it started."""
    opening: Progress | None = None
    """How far it is with that, and with everything before."""
    members: tuple[ClusterMember, ...] = ()
    removed_ids: tuple[MemberId, ...] = ()
    alarms: tuple[tuple[MemberId, int], ...] = ()
    """Member and etcd's AlarmType."""
    is_learner: bool = False
    removed: bool = False
    """This member was removed from the cluster; it takes no part any more, and is not needed any more
    once another one leads."""
    corrupt: bool = False
    """A CORRUPT alarm names this member: its state is not what the log says."""
    state_hash: int = 0
    """After `applied_index`; 0 if it is not known."""
    transfer_target: MemberId = NOBODY
    """To whom this leader is handing over."""
    peers: tuple[PeerView, ...] = ()
    """Only a leader's."""
    free_bytes: int = 0
    """Of the disk that the member's directory is on."""
    low_on_space: bool = False
    stream: StreamAddress | None = None
    """Where it listens, with the transport `direct`."""
    counts: MemberCounts | None = None
    """None before it is open."""
    cluster_version: int = versions.FIRST
    """As applied by this member; see `versions`."""
    supported_version: int = versions.FIRST
    disk_use: dict[str, int] = {}
    """Bytes on its disk by what takes them; empty while the disk has much free space. See `disk_use`."""
    working_on: tuple[int, ...] = ()
    """Calls of gateways that have arrived and are not answered yet; a gateway does not send these again."""


encode = msgspec.msgpack.Encoder().encode
decode_propose_reply = msgspec.msgpack.Decoder(ProposeReply).decode
decode_read_request = msgspec.msgpack.Decoder(ReadRequest).decode
decode_read_reply = msgspec.msgpack.Decoder(ReadReply).decode
decode_piece_request = msgspec.msgpack.Decoder(PieceRequest).decode
decode_piece_reply = msgspec.msgpack.Decoder(PieceReply).decode
decode_keep_alive_request = msgspec.msgpack.Decoder(KeepAliveRequest).decode
decode_keep_alive_reply = msgspec.msgpack.Decoder(KeepAliveReply).decode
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
