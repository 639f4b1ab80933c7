"""Members whose peers are called, one call after the other: by a switchboard, another process, or a simulated
network. They are real but for what stands in the place of `transport.peer_stream`."""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping
from typing import Any, Protocol

from etcray.member.api import KeepAliveReply, ReadReply, WatchEvents
from etcray.member.member import Member
from etcray.member.opened import OpenMember
from etcray.member.peers import Peer, Peers, SnapshotChannel
from etcray.member.waiters import run
from etcray.transport.addresses import MemberUnreachableError
from etcray.transport.server import PEER_WRITE_SECONDS_MAX
from etcray_storage.progress import Job
from etcray_storage.types import MemberId

RETRY_PAUSE_SECONDS = 0.05
LOOK_SECONDS = 1.0
NOTHING = b"+"
"""What a call returns if there is nothing to say. From a member that is not open it is empty."""


class PeerChannel(SnapshotChannel, Protocol):
    """A way to call one member."""

    def exchange(self, envelope: bytes) -> bytes:
        """See `CalledMember.exchange`. Raises MemberUnreachableError."""
        ...


class BlockingMember(Member):
    """Answers what gateways ask on the thread that asks, which waits."""

    def read(self, encoded_request: bytes) -> ReadReply:
        return run(self.read_later(encoded_request))

    def keep_alive(self, encoded_request: bytes) -> KeepAliveReply:
        return run(self._require_open().replica.calls.keep_alive(encoded_request))

    def watch(self, encoded_poll: bytes) -> WatchEvents:
        return run(self._require_open().watching.watch(encoded_poll))


class CalledMember(BlockingMember):
    """Has no socket."""

    def open(self) -> None:
        with self._opening:
            if self._opened is None:
                self._job = job = Job()
                job.begin("takes its directory")
                calls: Any = Calls()
                self._opened = OpenMember(
                    self.cluster, self.spec, self._ray_node, self._measure_room, job, calls
                )

    def call_peers(self, channels: Mapping[int, PeerChannel]) -> None:
        """Learn how to call other members, as `connect` tells where they listen."""
        opened = self._require_open()
        calls: Any = opened.streams
        for member, channel in channels.items():
            calls.channels[member] = channel
            opened.replica.peers.connect(MemberId(member))

    def exchange(self, envelope: bytes) -> bytes:
        """Take a peer's messages."""
        if self._opened is None:
            return b""
        back = self.hear(envelope)
        self.settle(PEER_WRITE_SECONDS_MAX)
        return back or NOTHING


class Unknown:
    def snapshot_chunk(self, chunk: bytes) -> bytes:
        raise MemberUnreachableError("nobody knows yet where it listens")


class Calls:
    """What a member has to its peers."""

    def __init__(self) -> None:
        self.mutex = self
        self._lock = threading.Lock()
        self._callers: list[Caller] = []
        self.channels: dict[int, PeerChannel] = {}

    def __enter__(self) -> bool:
        return self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()
        for caller in self._callers:
            caller.wake()

    def start(self, peers: Peers, peer: Peer) -> Caller:
        self._callers.append(Caller(self, peers, peer))
        return self._callers[-1]

    def snapshot_channel(self, member: MemberId) -> PeerChannel | Unknown:
        """As with sockets, one that nobody has introduced cannot be reached."""
        return self.channels.get(member) or Unknown()

    def close(self) -> None:
        """Its callers have ended with their peers."""


class Caller:
    """Calls one peer, with all that has gathered during the last call."""

    def __init__(self, calls: Calls, peers: Peers, peer: Peer) -> None:
        self._calls = calls
        self._peers = peers
        self._peer = peer
        peer.is_reached = True  # until a call fails
        self._news = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"caller-{peer.member:x}", daemon=True)
        self._thread.start()

    def wake(self) -> None:
        if self._peer.has_messages:
            self._news.set()

    def join(self, timeout: float) -> None:
        self._news.set()
        if self._thread is not threading.current_thread():
            self._thread.join(timeout)

    def _run(self) -> None:
        try:
            while not self._peer.is_over:
                if not self._peer.has_messages:
                    self._news.wait(LOOK_SECONDS)
                    self._news.clear()
                elif not self._call(self._calls.channels[self._peer.member]):
                    self._peers.unreachable(self._peer)
                    self._news.wait(RETRY_PAUSE_SECONDS)
        except BaseException as error:
            self._peers.on_failure(error)
            raise

    def _call(self, channel: PeerChannel) -> bool:
        begun = time.monotonic()
        try:
            reply = channel.exchange(self._peers.envelope(self._peer, self._peer.take_now()))
        except MemberUnreachableError:
            reply = b""
        self._peer.is_reached = reply != b""
        if self._peer.is_reached:
            self._peer.round_trips.note(time.monotonic() - begun)
        if reply not in (b"", NOTHING):
            self._peers.take_reply(reply)
        return self._peer.is_reached
