# etcray: pure
"""The lease that makes one copy of the history active. The Raft leader grants it, so it needs neither the
supervisor nor Ray's head.

A claim is part of a copy's position report (`member.HistoryRowsRequest`).
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import msgspec

LEASE_SECONDS: Final = 6.0
"""How long a grant lasts, counted by the copy from before it sent the claim."""


class Rank(IntEnum):
    """A copy's priority for the active role. The lease moves to a copy of a higher rank, not of an equal
    one."""

    NONE = 0
    """The supervisor has chosen another copy, or this one is being built."""
    TROUBLED = 1
    """The supervisor is silent, and this copy has a lasting problem, such as a full disk."""
    STANDBY = 2
    """The supervisor is silent."""
    LAST_CHOSEN = 3
    """The supervisor is silent, and had chosen this copy."""
    CHOSEN = 4


class ActiveClaim(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A copy asks for the lease, renews it, or with `Rank.NONE` gives it back."""

    rank: Rank
    is_holding: bool
    """The copy's lease is still valid."""
    sent_at: float
    """The time of sending, on the copy's monotonic clock. It only orders the claims of one copy."""


class Verdict(IntEnum):
    """A member's answer to a claim."""

    UNKNOWN = 0
    """There was no claim."""
    GRANTED = 1
    RENEWED = 2
    """A new leader has renewed the lease because the copy claimed to hold it. The copy may use the renewal
    only if its lease is still valid."""
    TAKEN = 3
    """Another copy holds the lease, or is to get it."""
    UNDECIDED = 4
    """The member is not the leader, or an earlier leader's grant may still be valid."""
