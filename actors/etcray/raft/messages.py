# etcray: pure
"""The messages between members, named as in the Raft paper.

`term` is always the sender's current term; a pre-vote asks about the term after it. A heartbeat is an
`AppendRequest` without entries. A snapshot is acknowledged by an `AppendResponse`, because the leader needs
the same information.

Any message may be delayed, duplicated, reordered or lost. It may also come from a buggy peer, so
`is_well_formed` first rejects messages that no correct member can have sent.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from etcray_storage.protocol.types import Entry, Index, MemberId, SnapshotMeta, Term

NUMBER_MAX: Final = 2**62
"""Terms and indexes stay below this, so that they fit every integer type on disk and on the wire."""


class _Header(msgspec.Struct, frozen=True, array_like=True, gc=False):
    sender: MemberId
    recipient: MemberId
    term: Term


class PreVoteRequest(_Header, frozen=True, array_like=True, gc=False, tag="prevote?"):
    """Asks whether the receiver would vote for the sender in term + 1. Changes no state (thesis 9.6)."""

    last_index: Index
    last_term: Term


class PreVoteResponse(_Header, frozen=True, array_like=True, gc=False, tag="prevote!"):
    granted: bool
    commit: Index
    commit_term: Term
    """The newest entry that the sender knows to be committed. This holds even if the sender is no leader."""


class VoteRequest(_Header, frozen=True, array_like=True, gc=False, tag="vote?"):
    """Asks for a vote in this term (5.2). Sent only after the candidate's own vote is durable."""

    last_index: Index
    last_term: Term
    transfer: bool = False
    """The leader requested this election by `TimeoutNow`, so voters do not protect it (thesis 4.2.3)."""


class VoteResponse(_Header, frozen=True, array_like=True, gc=False, tag="vote!"):
    granted: bool


class AppendRequest(_Header, frozen=True, array_like=True, gc=False, tag="append?"):
    """Entries that follow the one at `previous_index` (5.3). Empty: a heartbeat."""

    previous_index: Index
    previous_term: Term
    commit: Index
    """The leader's commit index; it may be beyond these entries."""
    read_sequence: int
    """The leader's newest ReadIndex round when the request was made (thesis 6.4)."""
    entries: tuple[Entry, ...]


class AppendResponse(_Header, frozen=True, array_like=True, gc=False, tag="append!"):
    """Either an acknowledgement (`rejected` is 0) or a rejection of the request's previous entry."""

    match: Index
    """The sender's log is durable, and the same as the leader's, up to here. 0 in a rejection."""
    commit: Index
    """The sender knows that everything up to here is committed. 0 in a rejection."""
    rejected: Index
    """The `previous_index` that does not match."""
    hint_index: Index
    """In a rejection, the first index that the leader should resend: the first entry of the conflicting term,
    or the end of a log that is too short."""
    hint_term: Term
    """In a rejection, the term of the conflicting entry; 0 if the log is too short."""
    read_sequence: int
    """Echoed from the request."""
    wants_commit: bool = False
    """The sender serves watchers, and asks to be told of each commit within `commit_delay_s`."""


class InstallSnapshotRequest(_Header, frozen=True, array_like=True, gc=False, tag="snapshot?"):
    """Asks the receiver to install a snapshot that it has received and verified (section 7). The drivers
    transfer the content."""

    meta: SnapshotMeta


class TimeoutNow(_Header, frozen=True, array_like=True, gc=False, tag="now!"):
    """Tells the receiver to campaign now, without a pre-vote (thesis 3.10), because the leader transfers its
    leadership or was removed. A stale copy has no effect: the term is over, or the log has grown."""

    last_index: Index
    """The end of the leader's log, and of the recipient's as far as the leader knows."""


Message: TypeAlias = (
    PreVoteRequest
    | PreVoteResponse
    | VoteRequest
    | VoteResponse
    | AppendRequest
    | AppendResponse
    | InstallSnapshotRequest
    | TimeoutNow
)
