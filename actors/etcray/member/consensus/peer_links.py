"""Moves messages from the peers' outboxes to their links, on any transport.

Messages are put into outboxes under the driver's mutex (`peers`). The thread that releases the mutex sends
them, so no other thread has to wake up: an append is sent by the thread that proposed, and an ack by the one
that has just synced.

If several threads flush at once, one sends for each peer and includes the others' messages; they do not wait
for it. So envelopes to one peer are sent in order:

1. A puts m1 into the outbox, takes `_sending` and sends m1.
2. B puts m2 into the outbox, finds `_sending` taken, and returns.
3. A releases `_sending`, checks the outbox again, and finds m2.

No message is left behind, because A always checks after the release.

While a link is not ready, messages accumulate in the outbox, which drops the oldest when it is full.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Final

from etcray.member.consensus.peers import Peer, Peers
from etcray.protocol.methods import Kind
from etcray.raft.messages import AppendRequest, PreVoteRequest, VoteRequest
from etcray.transport.link import Address, Link, MemberUnreachableError, PeerTransport
from etcray_storage.limits import STREAM_REQUEST_BYTES_MAX
from etcray_storage.types import NOBODY, MemberId

_REQUESTS: Final = (AppendRequest, PreVoteRequest, VoteRequest)
"""Messages that a peer replies to as soon as its log is synced."""


class DriverMutex:
    """The driver's mutex. Releasing it sends the queued messages. Not re-entrant."""

    def __init__(self, flush: Callable[[], None]) -> None:
        self._lock = threading.Lock()
        self._flush = flush

    def __enter__(self) -> bool:
        return self._lock.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._lock.release()
        self._flush()


class PeerLinks:
    """All links of one member to its peers; see `peers.Streams`."""

    def __init__(self, carrier: PeerTransport, receive: Callable[[bytes], None]) -> None:
        """`receive` takes envelopes that come back on a link."""
        self.carrier: Final = carrier
        self.receive: Final = receive
        self.mutex: AbstractContextManager[bool] = DriverMutex(self.flush)
        self._changing = threading.Lock()
        self._addresses: dict[MemberId, Address] = {}
        self._senders: dict[MemberId, PeerSender] = {}
        """Replaced as a whole, so it may be read without the lock."""

    def set_addresses(self, addresses: Mapping[int, Address]) -> None:
        """Call before `start` for these members, and again whenever one of them has restarted."""
        with self._changing:
            self._addresses |= {MemberId(member): address for member, address in addresses.items()}
            self._senders = {member: one for member, one in self._senders.items() if not one.is_over}
            for member, sender in self._senders.items():
                sender.link.redirect(self._addresses[member])

    def start(self, peers: Peers, peer: Peer) -> PeerSender:
        with self._changing:
            sender = PeerSender(self, peers, peer, self._addresses[peer.member])
            self._senders = {**self._senders, peer.member: sender}
        return sender

    def flush(self) -> None:
        """Send the queued messages of all peers. Never blocks."""
        for sender in self._senders.values():
            if sender.peer.has_messages:
                sender.flush()

    def hold(self, member: MemberId) -> Callable[[], bytes]:
        """See `link.Service.hold`."""
        sender = self._senders.get(member)
        return bytes if sender is None else sender.hold()

    def problem(self, member: MemberId) -> str:
        """See `link.Link`."""
        sender = self._senders.get(member)
        return "" if sender is None else sender.link.problem

    def call(self, member: MemberId, kind: Kind, request: bytes, seconds: float) -> bytes:
        """Raises MemberUnreachableError."""
        sender = self._senders.get(member)
        if sender is None:
            raise MemberUnreachableError(f"the address of member {member:x} is not known yet")
        return sender.link.call(kind, request, seconds)


class PeerSender:
    """Empties one peer's outbox, and is the `link.Observer` of its link."""

    link: Link

    def __init__(self, links: PeerLinks, peers: Peers, peer: Peer, address: Address) -> None:
        self.peer: Final = peer
        self._peers = peers
        self._receive = links.receive
        self._sending = threading.Lock()
        self._holds: list[None] = []
        """One item for each call of this peer whose reply will carry its messages. Append and pop
        are atomic."""
        self._is_linked = False
        self.link = links.carrier.link(peer.member, address, self)
        self._is_linked = True  # the link's thread may call `flush` before `link` is set

    def close(self) -> None:
        self.link.close()

    def flush(self) -> None:
        """Send the outbox, unless another thread is already sending."""
        while self.peer.has_messages and self._is_linked:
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
        messages = self.peer.take_now()
        if not messages:
            return
        asks = any(isinstance(message, _REQUESTS) for message in messages)
        reply_to = messages[0].sender if asks else NOBODY
        envelope = self._peers.envelope(self.peer, messages)
        if len(envelope) <= STREAM_REQUEST_BYTES_MAX:
            self.link.send(envelope, reply_to=reply_to)
            return
        for message in messages:
            self.link.send(self._peers.envelope(self.peer, [message]), reply_to=reply_to)

    def hold(self) -> Callable[[], bytes]:
        self._holds.append(None)
        return self._release

    def _release(self) -> bytes:
        messages = self.peer.take_now()
        self._holds.pop()
        self.flush()
        return self._peers.envelope(self.peer, messages) if messages else b""

    # --- link.Observer --------------------------------------------------------------------------

    @property
    def is_over(self) -> bool:
        return self.peer.is_over

    @property
    def has_messages(self) -> bool:
        return self.peer.has_messages

    def reached(self, is_reached: bool) -> None:
        self.peer.is_reached = is_reached

    def lost(self) -> None:
        self._peers.unreachable(self.peer)

    def round_trip(self, seconds: float) -> None:
        self.peer.round_trips.note(seconds)

    def received(self, envelope: bytes) -> None:
        self._receive(envelope)

    def rejected(self, envelope: bytes) -> None:
        self._peers.take_reply(envelope)

    def failed(self, error: BaseException) -> None:
        self._peers.on_failure(error)
