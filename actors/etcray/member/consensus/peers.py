# etcray: compiled
"""The way to the other members: an outbox for each, and what carries it.

Consensus puts messages into a peer's outbox, under the driver's mutex, and `peer_links` sends what has
gathered there.

Raft tolerates loss, duplicates and reordering, so nothing here retries: a broken link is reported to the
driver, and consensus decides what to send again.

Peers come and go with the cluster's members. One begins to exist when somebody tells of it; answers to
whom nobody has told of are dropped, and it asks again. One ends when its removal is applied, after
what was queued for it has left: the last message tells it that the removal is committed.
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
"""Other members that one member keeps an outbox for, those that it only heard of included."""


class Peer:
    """One other member and its outbox. Thread-safe, and no thread."""

    def __init__(self, member: MemberId) -> None:
        self.member = member
        self._outbox: deque[Message] = deque(maxlen=OUTBOX_MESSAGES_MAX)
        """Full, it drops its oldest message: the peer has been silent for long, and Raft sends anew."""
        self._changing = threading.Lock()
        self._closed = False
        self._retired = False
        self.is_reached = False
        """By whoever brings it messages."""
        self.sent_bytes = 0
        self.failures = 0
        """How often it could not be reached although there was something to say, or was lost."""
        self.round_trips = Histogram(0.0001, 16)
        """How long it took to hear from it when it was asked something."""
        self.snapshots_sent = 0
        self.snapshots_failed = 0

    def send(self, message: Message) -> None:
        """Into the outbox."""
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
        """Whether `take_now` would give something. Without a lock: it may have changed since."""
        return bool(self._outbox)

    @property
    def is_over(self) -> bool:
        """It is closed; or its member was removed, and what was queued for it has left."""
        return self._closed or (self._retired and not self._outbox)

    def retire(self) -> None:
        """Its member was removed: only what is queued is still for it."""
        self._retired = True

    def close(self) -> None:
        self._closed = True


class Sender(Protocol):
    """What brings one peer whatever is in its outbox. It ends when the peer is closed."""

    def close(self) -> None: ...


class Streams(Protocol):
    """What brings all peers their messages; see `peer_links.PeerLinks`."""

    mutex: AbstractContextManager[bool]
    """Guards the core. When it is let go of, messages leave."""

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
        """Replaced as a whole under `_changing`, so that it may be read without."""
        self._senders: dict[MemberId, Sender] = {}
        self._closed = False

    def connect(self, member: MemberId) -> None:
        """There is such a member. Idempotent; one that was removed is not called any more."""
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
        """Dropped if nobody knows the recipient: consensus sends again until the supervisor has
        introduced it."""
        peer = self._peers.get(message.recipient)
        if peer is not None:
            peer.send(message)

    def envelope(self, peer: Peer, messages: list[Message]) -> bytes:
        """An encoded envelope to that peer."""
        envelope = self._fence.envelope(peer.member, messages)
        peer.sent_bytes += len(envelope)
        return envelope

    def unreachable(self, peer: Peer) -> None:
        """The way to it broke, or could not be made."""
        peer.failures += 1
        self._on_unreachable(peer.member)

    def take_reply(self, reply: bytes) -> None:
        """What a peer has said without being asked."""
        answer = decode_envelope(reply)
        if self._fence.admits(answer):
            self._on_reply(answer)

    def remove(self, member: MemberId) -> None:
        """The member was removed from the cluster: let what is queued leave, then end."""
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
