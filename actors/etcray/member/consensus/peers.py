"""The other members, each with an outbox and a link, on any transport.

The driver puts messages into outboxes under its mutex. The thread that releases the mutex sends them, so no
other thread has to wake up: an append is sent by the thread that proposed, and an ack by the one that has
just synced.

If several threads flush at once, one sends for each peer and includes the others' messages; they do not wait
for it. So envelopes to one peer are sent in order:

1. A puts m1 into the outbox, takes `_sending` and sends m1.
2. B puts m2 into the outbox, finds `_sending` taken, and returns.
3. A releases `_sending`, checks the outbox again, and finds m2.

No message is left behind, because A always checks after the release.

A copy of `TimeoutNow` does not wait for the link. A leader that is short of CPU may take long to process the
reply to its last call, and the cluster has no leader meanwhile.

Raft tolerates loss, duplicates and reordering, so nothing here retries: a broken link is reported to the
driver, and the core decides what to resend.

A peer is created when the supervisor announces its address. Responses to an unknown peer are dropped, and it
asks again. A peer ends when its removal is applied and its outbox is empty: the last message tells it that
the removal is committed.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from etcray.member.consensus.fence import Fence
from etcray.protocol.methods import Kind
from etcray.raft.messages import AppendRequest, Message, PreVoteRequest, TimeoutNow, VoteRequest
from etcray.support import timers
from etcray.transport.link import Address, MemberUnreachableError, PeerTransport
from etcray_storage.protocol.limits import OUTBOX_MESSAGES_MAX, STREAM_REQUEST_BYTES_MAX
from etcray_storage.protocol.types import NOBODY, MemberId
from etcray_storage.support.histogram import Histogram

PEERS_MAX: Final = 64
"""The most peers with an outbox, including announced ones that are not members yet."""

_REQUESTS: Final = (AppendRequest, PreVoteRequest, VoteRequest)
"""Messages that a peer replies to as soon as its log is synced."""


class LinkEvents(NamedTuple):
    """The callbacks for the events of all links; see `link.Observer`."""

    received: Callable[[bytes], object]
    rejected: Callable[[bytes], None]
    lost: Callable[[MemberId], None]
    failed: Callable[[BaseException], None]


class Peer:
    """Another member: its outbox, and the `link.Observer` of its link. Thread-safe."""

    def __init__(
        self, member: MemberId, address: Address, transport: PeerTransport, fence: Fence, events: LinkEvents
    ) -> None:
        self.member = member
        self._fence = fence
        self._events = events
        self._outbox: deque[Message] = deque(maxlen=OUTBOX_MESSAGES_MAX)
        """Drops its oldest message when full: the peer has long been silent, and Raft resends."""
        self._urgent: Message | None = None
        self._lock = threading.Lock()
        self._sending = threading.Lock()
        self._holds: list[None] = []
        """One item for each call of this peer whose reply will carry its messages. Append and pop
        are atomic."""
        self._is_closed = False
        self.is_removed = False
        """Messages that were queued before the removal are still sent."""
        self.is_reached = False
        self.sent_bytes = 0
        self.failures = 0
        """How often a send to this peer failed or its connection was lost."""
        self.round_trips = Histogram(0.0001, 16)
        self.snapshots_sent = 0
        self.snapshots_failed = 0
        self.link = transport.link(member, address, self)  # its thread finds no message to send yet

    def send(self, message: Message) -> None:
        """Queue a message in the outbox."""
        with self._lock:
            self._outbox.append(message)
            if type(message) is TimeoutNow:
                self._urgent = message

    def take_now(self) -> list[Message]:
        """Empty the outbox."""
        with self._lock:
            messages = list(self._outbox)
            self._outbox.clear()
            return messages

    def flush(self) -> None:
        """Send the outbox, unless another thread is already sending."""
        if (urgent := self._urgent) is not None:
            self._urgent = None
            if not self.link.is_ready and self._sending.acquire(blocking=False):
                try:
                    self.link.send(self._envelope([urgent]), reply_to=NOBODY)
                finally:
                    self._sending.release()
        while self._outbox:
            # Check readiness before taking `_sending`: the thread that makes the link ready must not find the
            # lock held by one that will send nothing.
            if self._holds or not self.link.is_ready or not self._sending.acquire(blocking=False):
                return
            try:
                if self.link.is_ready:
                    self._send()
            finally:
                self._sending.release()

    def _send(self) -> None:
        messages = self.take_now()
        if not messages:
            return
        asks = any(isinstance(message, _REQUESTS) for message in messages)
        reply_to = messages[0].sender if asks else NOBODY
        envelope = self._envelope(messages)
        if len(envelope) <= STREAM_REQUEST_BYTES_MAX:
            self.link.send(envelope, reply_to=reply_to)
            return
        for message in messages:
            self.link.send(self._envelope([message]), reply_to=reply_to)

    def _envelope(self, messages: list[Message]) -> bytes:
        envelope = self._fence.envelope(self.member, messages)
        self.sent_bytes += len(envelope)
        return envelope

    def hold(self) -> None:
        """Keep the messages in the outbox until `release`."""
        self._holds.append(None)

    def release(self) -> bytes:
        """Return the held messages as one envelope, which is empty if there are none."""
        messages = self.take_now()
        self._holds.pop()
        self.flush()
        return self._envelope(messages) if messages else b""

    def close(self) -> None:
        self._is_closed = True
        self.link.close()

    # --- link.Observer --------------------------------------------------------------------------

    @property
    def has_messages(self) -> bool:
        return bool(self._outbox)

    @property
    def is_over(self) -> bool:
        return self._is_closed or (self.is_removed and not self._outbox)

    def reached(self, is_reached: bool) -> None:
        self.is_reached = is_reached

    def lost(self, is_late: bool = False) -> None:
        self.failures += 1
        if not is_late:  # a busy peer replies late, and Raft has its own timeouts for a silent one
            self._events.lost(self.member)

    def round_trip(self, seconds: float) -> None:
        self.round_trips.note(seconds)

    def received(self, envelope: bytes) -> None:
        self._events.received(envelope)

    def rejected(self, envelope: bytes) -> None:
        self._events.rejected(envelope)

    def failed(self, error: BaseException) -> None:
        self._events.failed(error)


class DriverMutex:
    """The driver's mutex. Releasing it sends the queued messages. Not re-entrant."""

    def __init__(self, flush: Callable[[], None]) -> None:
        self._lock = timers.Lock()
        self._flush = flush

    def __enter__(self) -> None:
        self._lock.acquire()

    def acquire(self, seconds: float) -> bool:
        return self._lock.acquire(timeout=seconds)

    def release(self, *_error: object) -> None:
        self._lock.release()
        self._flush()

    __exit__ = release


class Peers:
    """All other members of the cluster that this one knows of. Thread-safe."""

    def __init__(self, transport: PeerTransport, fence: Fence, events: LinkEvents) -> None:
        self._transport = transport
        self._fence = fence
        self._events = events
        self.mutex: Final = DriverMutex(self._flush)
        self._lock = threading.Lock()
        self._peers: dict[MemberId, Peer] = {}
        """Replaced as a whole under `_lock`, so it may be read without the lock."""
        self._is_closed = False

    def connect(self, addresses: Mapping[int, Address]) -> None:
        """Create the peers at these addresses, and redirect the links of those that exist."""
        self._transport.introduced(addresses)
        with self._lock:
            self._peers = {member: peer for member, peer in self._peers.items() if not peer.is_over}
            for member, address in ((MemberId(number), address) for number, address in addresses.items()):
                if member in self._peers:
                    self._peers[member].link.redirect(address)
                elif not (
                    self._is_closed
                    or member == self._fence.member
                    or self._fence.is_removed(member)
                    or len(self._peers) >= PEERS_MAX
                ):
                    peer = Peer(member, address, self._transport, self._fence, self._events)
                    self._peers = {**self._peers, member: peer}

    @property
    def all(self) -> list[Peer]:
        return [peer for peer in self._peers.values() if not peer.is_removed]

    def peer(self, member: MemberId) -> Peer | None:
        return self._peers.get(member)

    def send(self, message: Message) -> None:
        """Queue a message, unless its recipient is unknown or removed."""
        peer = self._peers.get(message.recipient)
        if peer is not None and not peer.is_removed:
            peer.send(message)

    def _flush(self) -> None:
        for peer in self._peers.values():
            peer.flush()

    def call(self, member: MemberId, kind: Kind, request: bytes, seconds: float) -> bytes:
        """Raises MemberUnreachableError."""
        peer = self._peers.get(member)
        if peer is None:
            raise MemberUnreachableError(f"the address of member {member:x} is not known yet")
        return peer.link.call(kind, request, seconds)

    def remove(self, member: MemberId) -> None:
        with self._lock:
            if member in self._peers:
                self._peers[member].is_removed = True

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        for peer in self._peers.values():
            peer.close()
