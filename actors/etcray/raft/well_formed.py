# etcray: pure
"""Stateless validation of Raft messages. Malformed messages are ignored."""

from __future__ import annotations

from etcray.raft.messages import (
    NUMBER_MAX,
    AppendRequest,
    AppendResponse,
    InstallSnapshotRequest,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
)
from etcray_storage.protocol.types import NOBODY, EntryKind, Index


def is_well_formed(message: Message) -> bool:
    """False for a message that no correct member sends, even a stale or misdirected one."""
    if not 0 <= message.term < NUMBER_MAX:
        return False
    if message.term == 0 and not isinstance(message, PreVoteRequest | PreVoteResponse):
        return False
    if isinstance(message, AppendRequest):
        return _is_append_well_formed(message)
    if isinstance(message, PreVoteResponse):
        return 0 <= message.commit < NUMBER_MAX and 0 <= message.commit_term <= message.term
    if isinstance(message, AppendResponse):
        return (
            0 <= message.match < NUMBER_MAX
            and 0 <= message.commit < NUMBER_MAX
            and 0 <= message.rejected < NUMBER_MAX
            and 0 <= message.hint_index < NUMBER_MAX
            and 0 <= message.hint_term <= message.term
        )
    if isinstance(message, VoteRequest | PreVoteRequest):
        return 0 <= message.last_index < NUMBER_MAX and 0 <= message.last_term <= message.term
    if isinstance(message, InstallSnapshotRequest):
        meta = message.meta
        known = meta.membership.voters + meta.membership.learners
        return (
            0 < meta.index < NUMBER_MAX
            and 0 < meta.term <= message.term
            and bool(meta.membership.voters)
            and len(set(known)) == len(known)
            and NOBODY not in known
        )
    if isinstance(message, TimeoutNow):
        return 0 <= message.last_index < NUMBER_MAX
    return True


def _is_append_well_formed(message: AppendRequest) -> bool:
    """Entries must be consecutive, with non-decreasing terms up to the leader's. Of two membership changes,
    the first must be committed: see membership.py."""
    index, term = message.previous_index, message.previous_term
    if not (0 <= index < NUMBER_MAX and 0 <= term <= message.term and message.commit >= 0):
        return False
    if (index == 0) != (term == 0):
        return False
    change = Index(0)
    for entry in message.entries:
        if entry.index != index + 1 or entry.term < term or entry.term == 0:
            return False
        index, term = entry.index, entry.term
        if entry.kind is EntryKind.MEMBERSHIP:
            if change > message.commit:
                return False
            change = index
    return term <= message.term
