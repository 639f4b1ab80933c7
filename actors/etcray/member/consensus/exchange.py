# etcray: compiled
"""Receives the peers' envelopes, and passes their Raft messages to the driver."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from etcray.member.consensus.driver import Driver
from etcray.member.consensus.fence import Fence
from etcray.protocol.envelope import Envelope, decode_envelope
from etcray.raft.messages import InstallSnapshotRequest, Message
from etcray_storage.types import MemberId


class Exchange:
    """Receives the messages of all peers."""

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
        """Filters out install requests whose snapshot is not ready."""
        self.received_bytes: dict[MemberId, int] = {}
        """Bytes received from each admitted peer."""

    def take(self, payload: bytes) -> bytes | None:
        """Pass a peer's messages to the core; the caller then calls `Replica.settle`. If the sender was
        removed, returns an envelope that tells it so. Raises msgspec.DecodeError for a malformed envelope."""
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
