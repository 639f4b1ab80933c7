# etcray: pure
"""What a member's core has decided, for those who watch it. Nothing in Raft depends on these events.

A member reports only its own decisions: a vote is an event of the voter. It reports them at once, so a crash
may undo a vote that was not yet durable, and so never sent. Replication under a stable leader has no events.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from etcray_storage.protocol.types import NOBODY, Index, MemberId, Term


class Role(StrEnum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Cause(NamedTuple):
    """The human-readable reason for a decision."""

    what: str
    member: MemberId = NOBODY
    """If set, this member's name is appended to `what`."""

    def described(self, name: Callable[[MemberId], str] = str) -> str:
        return f"{self.what} {name(self.member)}" if self.member != NOBODY else self.what


NO_CAUSE: Final = Cause("")


class EventKind(StrEnum):
    ROLE = "role"
    """The role, the term or the leader has changed. `peer` is the leader, or NOBODY."""
    PRE_CAMPAIGN = "pre_campaign"
    """It asks for pre-votes. `term` is still the old one, here and in the answers."""
    CAMPAIGN = "campaign"
    """It asks for votes. Its VOTE for itself follows."""
    PRE_VOTE = "pre_vote"
    PRE_VOTE_REFUSED = "pre_vote_refused"
    VOTE = "vote"
    VOTE_REFUSED = "vote_refused"
    """In these four, `peer` is the candidate. A request that is left unanswered counts as refused."""
    TRUNCATION = "truncation"
    """Its entries from `index` on were replaced by those of the leader `peer`."""
    SNAPSHOT_SENT = "snapshot_sent"
    SNAPSHOT_FAILED = "snapshot_failed"
    """The end of a transfer to `peer`. `index` is the snapshot's."""
    SNAPSHOT_INSTALLED = "snapshot_installed"
    """`index` is the snapshot's, and `peer` is the leader, if it is still known."""


class RaftEvent(msgspec.Struct, frozen=True):
    kind: EventKind
    term: Term
    role: Role
    """The member's term and role after the event."""
    peer: MemberId
    index: Index
    """The end of the member's log, unless the kind says otherwise."""
    reason: Cause
    """As text: `reason.described(name)`."""
