# etcray: pure
"""The effects that the Raft core asks its driver to perform. Each field says when it may be acted on.

Readies are handed out in order and may overlap: the next one may be taken while the records of earlier ones
are still being written. Records become durable in the order of the readies.
"""

from __future__ import annotations

import msgspec

from etcray.raft.events import RaftEvent
from etcray.raft.events import Role as Role
from etcray.raft.messages import Message
from etcray.raft.progress import ProgressState
from etcray.raft.read_index import ReadState
from etcray_storage.protocol.types import (
    Entry,
    HardState,
    Index,
    MemberId,
    Membership,
    SnapshotMeta,
    Term,
)


class ReadyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A log record, which must be made durable atomically."""

    hard_state: HardState | None
    """None if it is unchanged since the previous record."""
    entries: tuple[Entry, ...]
    """Consecutive entries. If the first has an index that is already in the log, the log is truncated there.
    If there are any, report `stable_to(last.index, last.term)` once they are durable."""


class SoftState(msgspec.Struct, frozen=True, kw_only=True):
    """The volatile state that waiting callers depend on."""

    role: Role
    leader: MemberId
    term: Term


class SnapshotWanted(msgspec.Struct, frozen=True, kw_only=True):
    """Asks the driver to send the newest snapshot to `member`, then an `InstallSnapshotRequest` with this
    `term`, and to report `snapshot_sent`. The term stays even if the leadership is lost meanwhile: the
    receiver checks it."""

    member: MemberId
    term: Term


class Ready(msgspec.Struct, frozen=True, kw_only=True):
    snapshot: SnapshotMeta | None
    """A received and verified snapshot. Handle it first: once all earlier records are durable, atomically
    replace the log and the state with it, then call `snapshot_installed`. `record` then has no entries and a
    hard state from before the snapshot; write it with or before the snapshot, never after."""
    record: ReadyRecord | None
    messages: tuple[Message, ...]
    """May be sent immediately."""
    messages_after_sync: tuple[Message, ...]
    """May be sent once this ready's record, if any, and all earlier records are durable."""
    committed: tuple[Entry, ...]
    """Entries that are committed and durable here. Apply them in order, after those of earlier readies. Their
    size is bounded; if there are more, another ready follows immediately, so apply before asking for it.
    Report each MEMBERSHIP entry with `membership_applied` once it is applied."""
    read_states: tuple[ReadState, ...]
    """Confirmed reads: serve each once its index is applied, even if the leadership has been lost since."""
    reads_lost: tuple[int, ...]
    """Tokens of reads that will never be confirmed."""
    snapshots_wanted: tuple[SnapshotWanted, ...]
    soft_state: SoftState | None
    """None if it is unchanged. After a change of term or role, a waiting proposal may or may not be committed
    by another leader."""
    events: tuple[RaftEvent, ...]
    """The decisions since the previous ready, in order. They ask for no action."""


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    member: MemberId
    is_learner: bool
    state: ProgressState
    match_index: Index
    next_index: Index
    heard_at: float


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """A copy of the core's state at one moment."""

    member: MemberId
    role: Role
    term: Term
    vote: MemberId
    leader: MemberId
    commit: Index
    applied: Index
    """Handed out for apply up to here."""
    first_index: Index
    last_index: Index
    stable_index: Index
    membership: Membership
    """The membership in effect: that of the last applied MEMBERSHIP entry or installed snapshot."""
    transfer_target: MemberId
    """The target of the leadership transfer in progress, or NOBODY."""
    peers: tuple[PeerStatus, ...]
    """Empty unless this member leads; sorted by member."""
