"""Types for the terms of the Raft paper and of etcd.

All are plain integers or frozen structs, so they can be compared, hashed and encoded with msgpack. `MemberId`
0 means no member, and `Index` 0 is before the first entry.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NewType

import msgspec

Term = NewType("Term", int)
Index = NewType("Index", int)
MemberId = NewType("MemberId", int)
ClusterId = NewType("ClusterId", int)
Revision = NewType("Revision", int)
Incarnation = NewType("Incarnation", int)
"""How often a member's data directory was opened. A higher one fences every lower one."""

NOBODY: Final = MemberId(0)


class EntryKind(IntEnum):
    """What an entry's data holds."""

    COMMANDS = 0
    """An encoded `commands.Payload`. Empty data is the no-op that opens a leader's term."""

    MEMBERSHIP = 1
    """A payload with one batch of one membership change, which takes effect when the entry is applied."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the replicated log (Raft paper, figure 2)."""

    index: Index
    term: Term
    kind: EntryKind
    data: bytes


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a member must not forget over a crash (Raft paper, figure 2: persistent state).

    `commit` need not be durable for safety; it is stored because a restarted member can then apply
    at once what it already knew to be committed. It never goes back.
    """

    term: Term = Term(0)
    vote: MemberId = NOBODY
    commit: Index = Index(0)


class Membership(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The voters and the learners; both are sorted, and they are disjoint."""

    voters: tuple[MemberId, ...] = ()
    learners: tuple[MemberId, ...] = ()


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Which state a snapshot holds: everything up to and including `index`."""

    index: Index
    term: Term
    membership: Membership
