"""Passes the peers' Raft messages to the driver, and writes and applies their entries on the same thread.

Only a follower writes on this thread. A leader needs it to hear the peer: if it took over a write that hangs,
the leader could miss the acks that commit the entry, and would never step down (`raft.own_disk`). A candidate
may become the leader on another thread at any moment.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from math import inf
from typing import Final

from etcray.member.consensus.driver import Driver
from etcray.member.consensus.fence import Fence
from etcray.member.consensus.peers import Peers
from etcray.protocol.envelope import Envelope, decode_envelope
from etcray.raft.messages import InstallSnapshotRequest, Message
from etcray.raft.ready import Role
from etcray_storage.protocol.types import NOBODY, MemberId

WRITE_SECONDS_MAX: Final = 0.02
"""A follower's receiving thread writes the log while a write takes no longer than this: the peer's next
messages wait meanwhile."""


class Exchange:
    """Receives the messages of all peers."""

    def __init__(
        self,
        fence: Fence,
        driver: Driver,
        peers: Peers,
        on_envelope: Callable[[Envelope], None],
        hold_back: Callable[[list[Message]], AbstractContextManager[list[Message]]],
    ) -> None:
        """`hold_back` filters out install requests whose snapshot has not arrived, and keeps the snapshots of
        the others while the core handles them."""
        self._fence = fence
        self._driver = driver
        self._peers = peers
        self._on_envelope = on_envelope
        self._hold_back = hold_back
        self.received_bytes: dict[MemberId, int] = {}
        """Bytes received from each admitted peer."""
        self.was_rejected = False
        """A peer has said that this member was removed."""

    def receive(
        self, envelopes: Sequence[bytes | memoryview], reply_to: MemberId = NOBODY
    ) -> tuple[bytes, bool]:
        """See `link.Service.receive`. All envelopes share one synced write."""
        decoded = [(decode_envelope(payload), len(payload)) for payload in envelopes]
        rejection = reply = b""
        # A leader's appends keep to its own link, where a call's timeout allows for their size.
        peer = None if self._driver.soft_state.role is Role.LEADER else self._peers.peer(reply_to)
        if peer is not None:
            peer.hold()
        try:
            for envelope, size in decoded:
                rejection = self._step(envelope, size) or rejection
            may_write = self._driver.soft_state.role is Role.FOLLOWER
            self._driver.write_and_apply(WRITE_SECONDS_MAX if may_write else -inf)
        finally:
            if peer is not None:
                reply = peer.release()
        return rejection or reply, bool(rejection)

    def _step(self, envelope: Envelope, size: int) -> bytes:
        """Returns the rejection for a sender that was removed, and otherwise nothing."""
        if not self._fence.admits(envelope):
            is_removed = self._fence.is_removed(envelope.sender)
            return self._fence.envelope(envelope.sender, [], removed=True) if is_removed else b""
        received, messages = self.received_bytes, envelope.messages
        received[envelope.sender] = received.get(envelope.sender, 0) + size
        try:
            self._on_envelope(envelope)
            if any(isinstance(message, InstallSnapshotRequest) for message in messages):
                with self._hold_back(messages) as ready:
                    self._driver.step(ready)
            else:
                self._driver.step(messages)
        except Exception as error:
            self._driver.fail(error)
            raise
        return b""

    def rejected(self, payload: bytes) -> None:
        """Handle a peer's notice of this member's removal."""
        envelope = decode_envelope(payload)
        if envelope.removed and self._fence.admits(envelope) and not self.was_rejected:
            self.was_rejected = True
            if not self._fence.is_removed(self._fence.member):
                self._driver.retire()
