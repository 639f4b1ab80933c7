# etcray: compiled
"""What a peer says goes to the core; what the core answers goes into the peer's outbox."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from etcray.member.consensus.driver import Driver
from etcray.member.consensus.fence import Fence
from etcray.protocol.envelope import Envelope, decode_envelope
from etcray.raft.messages import InstallSnapshotRequest, Message
from etcray_storage.types import MemberId


class Exchange:
    """Takes the messages of all peers."""

    def __init__(
        self,
        fence: Fence,
        driver: Driver,
        on_heard: Callable[[Envelope], None],
        hold_back: Callable[[list[Message]], AbstractContextManager[list[Message]]],
    ) -> None:
        self._fence = fence
        self._driver = driver
        self._on_heard = on_heard
        self._hold_back = hold_back
        """Leaves out install requests that must not reach the core yet."""
        self.received_bytes: dict[MemberId, int] = {}
        """From each peer that is listened to."""

    def take(self, payload: bytes) -> bytes | None:
        """Hand a peer's messages to the core. The caller writes and applies what comes of it, see
        `Replica.settle`. What is returned is to be sent back: that the sender was removed. Raises
        msgspec.DecodeError for bytes that are no envelope."""
        envelope = decode_envelope(payload)
        if self._fence.admits(envelope):
            received = self.received_bytes
            received[envelope.sender] = received.get(envelope.sender, 0) + len(payload)
            self._on_heard(envelope)
            self._step(envelope.messages)
        elif self._fence.is_removed(envelope.sender):
            return self._fence.envelope(envelope.sender, [], removed=True)
        return None

    def _step(self, messages: list[Message]) -> None:
        for message in messages:
            if isinstance(message, InstallSnapshotRequest):
                with self._hold_back(messages) as ready:
                    self._driver.step(ready, settles=True)
                return
        self._driver.step(messages, settles=True)
