# etcray: pure
"""The errors with which the Raft core rejects a call. A rejected call has no effect."""

from __future__ import annotations

from enum import StrEnum

from etcray_storage.protocol.types import MemberId


class NotLeaderError(Exception):
    """Only the leader accepts proposals, reads and transfers, and only until it is removed. `leader` is the
    leader as far as this member knows."""

    def __init__(self, leader: MemberId) -> None:
        super().__init__(f"not the leader; the leader is {leader or 'unknown'}")
        self.leader = leader

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.leader,), vars(self)


class DropReason(StrEnum):
    BYTES = "bytes"
    """Too many proposed bytes are uncommitted. Retry after a pause."""
    TRANSFER = "transfer"
    """A leadership transfer is in progress. Retry once there is a new leader, or after one election
    timeout."""
    MEMBERSHIP = "membership"
    """An earlier membership change is, or may be, unapplied. Only membership changes are dropped for this
    reason. Retry after a pause."""


class ProposalDroppedError(Exception):
    """The proposal did not enter the log. `reason` says what to wait for."""

    def __init__(self, reason: DropReason, message: str) -> None:
        super().__init__(message)
        self.reason = reason

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.reason, str(self)), vars(self)


class TransferRefusedError(Exception):
    """Leadership cannot be transferred to this member, or not now; the message says why."""

    def __init__(self, message: str, *, is_passing: bool = False) -> None:
        super().__init__(message)
        self.is_passing = is_passing
        """Whether a retry after a pause may succeed."""
