# etcray: compiled
"""The other members, each with an outbox.

The driver puts messages into a peer's outbox under its mutex, and `peer_links` sends them.

Raft tolerates loss, duplicates and reordering, so nothing here retries: a broken link is reported to the
driver, and the core decides what to resend.

A peer is created when the supervisor announces its address. Responses to an unknown peer are dropped, and it
asks again. A peer ends when its removal is applied and its outbox is empty: the last message tells it that
the removal is committed.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final, Protocol

from etcray.member.consensus.fence import Fence
from etcray.protocol.envelope import Envelope, decode_envelope
from etcray.raft.messages import Message
from etcray_storage.histogram import Histogram
from etcray_storage.limits import OUTBOX_MESSAGES_MAX
from etcray_storage.types import MemberId

PEERS_MAX: Final = 64
"""The most peers with an outbox, including announced ones that are not members yet."""


class Peer:
    """Another member and its outbox. Thread-safe."""

    def __init__(self, member: MemberId) -> None:
        self.member = member
        self._outbox: deque[Message] = deque(maxlen=OUTBOX_MESSAGES_MAX)
        """Drops its oldest message when full: the peer has long been silent, and Raft resends."""
        self._changing = threading.Lock()
        self._closed = False
        self._retired = False
        self.is_reached = False
        """Set by the peer's link."""
        self.sent_bytes = 0
        self.failures = 0
        """How often a send to this peer failed or its connection was lost."""
        self.round_trips = Histogram(0.0001, 16)
        """The response times of this peer."""
        self.snapshots_sent = 0
        self.snapshots_failed = 0

    def send(self, message: Message) -> None:
        """Queue a message in the outbox."""
        with self._changing:
            self._outbox.append(message)

    def take_now(self) -> list[Message]:
        """Empty the outbox."""
        with self._changing:
            messages = list(self._outbox)
            self._outbox.clear()
            return messages

    @property
    def has_messages(self) -> bool:
        """Whether the outbox has messages. Read without the lock, so it may be stale."""
        return bool(self._outbox)

    @property
    def is_over(self) -> bool:
        """Whether the peer is closed, or was removed and its outbox is empty."""
        return self._closed or (self._retired and not self._outbox)

    def retire(self) -> None:
        """Mark the member as removed. Messages that are already queued are still sent."""
        self._retired = True

    def close(self) -> None:
        self._closed = True


class Sender(Protocol):
    """Sends one peer's outbox, until the peer is closed."""

    def close(self) -> None: ...


class Streams(Protocol):
    """Creates the peers' senders; see `peer_links.PeerLinks`."""

    mutex: AbstractContextManager[bool]
    """Guards the core. Releasing it sends the queued messages."""

    def start(self, peers: Peers, peer: Peer) -> Sender: ...


class Peers:
    """All other members of the cluster that this one knows of."""

    def __init__(
        self,
        fence: Fence,
        on_reply: Callable[[Envelope], None],
        on_unreachable: Callable[[MemberId], None],
        on_failure: Callable[[BaseException], None],
        streams: Streams,
    ) -> None:
        self._fence = fence
        self._on_reply = on_reply
        self._on_unreachable = on_unreachable
        self.on_failure = on_failure
        self._streams = streams
        self._changing = threading.Lock()
        self._peers: dict[MemberId, Peer] = {}
        """Replaced as a whole under `_changing`, so it may be read without the lock."""
        self._senders: dict[MemberId, Sender] = {}
        self._closed = False

    def connect(self, member: MemberId) -> None:
        """Create the member's peer, unless it exists or the member was removed."""
        with self._changing:
            if (
                self._closed
                or member in self._peers
                or member == self._fence.member
                or self._fence.is_removed(member)
                or len(self._peers) >= PEERS_MAX
            ):
                return
            peer = Peer(member)
            self._peers = {**self._peers, member: peer}
            self._senders[member] = self._streams.start(self, peer)

    @property
    def all(self) -> list[Peer]:
        return list(self._peers.values())

    def peer(self, member: MemberId) -> Peer | None:
        return self._peers.get(member)

    def send(self, message: Message) -> None:
        """Queue a message. It is dropped if the recipient is unknown; Raft resends until the supervisor has
        announced it."""
        peer = self._peers.get(message.recipient)
        if peer is not None:
            peer.send(message)

    def envelope(self, peer: Peer, messages: list[Message]) -> bytes:
        """An encoded envelope to that peer."""
        envelope = self._fence.envelope(peer.member, messages)
        peer.sent_bytes += len(envelope)
        return envelope

    def unreachable(self, peer: Peer) -> None:
        """Report that the peer's link broke or could not be established."""
        peer.failures += 1
        self._on_unreachable(peer.member)

    def take_reply(self, reply: bytes) -> None:
        """Handle an envelope that a peer returned unasked, such as the notice of this member's removal."""
        answer = decode_envelope(reply)
        if self._fence.admits(answer):
            self._on_reply(answer)

    def remove(self, member: MemberId) -> None:
        """Drop a removed member's peer, once its queued messages are sent."""
        with self._changing:
            peer = self._peers.get(member)
            if peer is not None:
                self._peers = {other: kept for other, kept in self._peers.items() if other != member}
                del self._senders[member]
                peer.retire()

    def close(self) -> None:
        with self._changing:
            self._closed = True
            peers, senders = self._peers, self._senders
        for peer in peers.values():
            peer.close()
        for sender in senders.values():
            sender.close()
