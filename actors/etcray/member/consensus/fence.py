"""Fencing: drops messages from stale incarnations and removed members.

A message is admitted only if it is addressed to this cluster and member, and its sender has been neither
removed nor succeeded by a later incarnation. This silences a process that was presumed dead, after its data
directory was reopened elsewhere or its member was replaced. A removed member is told of its removal, in case
it missed that entry.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from etcray.protocol.envelope import Envelope, Reading, StreamChunk, encode
from etcray.raft.messages import Message
from etcray_storage.protocol import versions
from etcray_storage.protocol.types import ClusterId, Incarnation, Index, MemberId


class SelfReport(NamedTuple):
    """The state that a member reports in every envelope."""

    applied: Index
    state_hash: int
    free_bytes: int
    is_unfit: bool = False
    is_leader_sought: bool = False
    reading: Reading | None = None


class Fence:
    """Decides which senders this member accepts.

    The highest incarnation seen of each peer only grows. It is kept in memory: a restarted member relearns it
    from the first message. A stale peer that gets in first is harmless, because its promises were durable in
    the directory that its successor opened. The removed members are replicated state, and are never
    forgotten.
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
        self._incarnations: dict[MemberId, Incarnation] = {}
        """One item for each member that ever existed. No other IDs appear, because only the members' own
        processes know this cluster's ID."""

    def admits(self, message: Envelope | StreamChunk) -> bool:
        """Whether the message is addressed to this member, and its sender is not fenced off."""
        if message.cluster != self.cluster or message.recipient != self.member:
            return False
        newest = self._incarnations.get(message.sender, Incarnation(0))
        if message.sender_incarnation < newest or self.is_removed(message.sender):
            return False
        self._incarnations[message.sender] = message.sender_incarnation
        return True

    def is_current(self, member: MemberId, incarnation: Incarnation) -> bool:
        """Whether no later incarnation of that member is known."""
        return incarnation >= self._incarnations.get(member, Incarnation(0))

    def expect(self, member: MemberId, incarnation: Incarnation) -> None:
        """Ignore that member's earlier incarnations, even before this one has sent anything. They may be
        running on another copy of its disk."""
        if incarnation > self._incarnations.get(member, Incarnation(0)):
            self._incarnations[member] = incarnation

    def envelope(self, recipient: MemberId, messages: list[Message], *, removed: bool = False) -> bytes:
        """An encoded envelope of this member."""
        report = self._self_report()
        return encode(
            Envelope(
                self.cluster,
                self.member,
                self.incarnation,
                recipient,
                messages,
                report.applied,
                report.state_hash,
                report.free_bytes,
                removed,
                versions.NEWEST,
                report.is_unfit,
                report.is_leader_sought,
                reading=report.reading,
            )
        )
