# etcray: compiled
"""Whom a member still listens to.

A message counts only if it was meant for this cluster, this member, and did not come from an incarnation of
the sender that a later one has replaced, nor from a member that was removed. So a process that was thought
dead, whose data directory has been opened again elsewhere, or in whose place another member was put, is not
heard any more; and a removed one is told so, in case it missed the entry of its removal.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from etcray.protocol.envelope import Envelope, SnapshotChunk, StreamChunk, encode
from etcray.raft.messages import Message
from etcray_storage import versions
from etcray_storage.types import ClusterId, Incarnation, Index, MemberId


class SelfReport(NamedTuple):
    """What a member says about itself in every envelope."""

    applied: Index
    state_hash: int
    free_bytes: int


class Fence:
    """Decides whom this member still listens to.

    Invariants: for each peer, the highest incarnation ever heard only grows. It is kept in memory: a
    restarted member learns it again from the first message, and a stale peer that speaks first is
    harmless, because what it says was durable in the directory that its successor opened. Who was removed
    is part of the replicated state, and never forgotten.
    """

    def __init__(
        self,
        cluster: ClusterId,
        member: MemberId,
        incarnation: Incarnation,
        is_removed: Callable[[MemberId], bool],
        self_report: Callable[[], SelfReport],
    ) -> None:
        self.cluster = cluster
        self.member = member
        self.incarnation = incarnation
        self.is_removed = is_removed
        self._self_report = self_report
        self._heard: dict[MemberId, Incarnation] = {}
        """Grows with the members that ever were; ids that never were are not entered, because only the
        members' own processes know this cluster's id."""

    def admits(self, letter: Envelope | SnapshotChunk | StreamChunk) -> bool:
        """True if the letter is for this member and its sender is not fenced off."""
        if letter.cluster != self.cluster or letter.recipient != self.member:
            return False
        heard = self._heard.get(letter.sender, Incarnation(0))
        if letter.sender_incarnation < heard or self.is_removed(letter.sender):
            return False
        self._heard[letter.sender] = letter.sender_incarnation
        return True

    def expect(self, member: MemberId, incarnation: Incarnation) -> None:
        """Ignore that member's earlier incarnations, even before this one has sent anything. They may be
        running on another copy of its disk."""
        if incarnation > self._heard.get(member, Incarnation(0)):
            self._heard[member] = incarnation

    def envelope(self, recipient: MemberId, messages: list[Message], *, removed: bool = False) -> bytes:
        """An encoded envelope of this member."""
        return encode(
            Envelope(
                self.cluster,
                self.member,
                self.incarnation,
                recipient,
                messages,
                *self._self_report(),
                removed,
                versions.NEWEST,
            )
        )
