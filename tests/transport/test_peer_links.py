"""What is put into a peer's outbox leaves when the mutex is let go of, whichever threads come at once."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

import pytest

from etcray.member.consensus.fence import Fence, SelfReport
from etcray.member.consensus.peers import LinkEvents, Peers
from etcray.protocol.envelope import decode_envelope
from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.raft.messages import AppendRequest, Message, TimeoutNow
from etcray.transport.direct.frame_writer import FrameWriter
from etcray.transport.direct.frames import FrameDecoder
from etcray.transport.direct.transport import DirectTransport
from etcray_storage.protocol.limits import OUTBOX_MESSAGES_MAX
from etcray_storage.protocol.types import ClusterId, Entry, EntryKind, Incarnation, Index, MemberId, Term
from tests.transport.stream_cluster import make_stream_spec

ME, OTHER = MemberId(1), MemberId(2)
THREADS, EACH = 4, 200


class Ends(NamedTuple):
    send: Callable[[Message], None]
    arriving: Iterator[Message]


@pytest.fixture
def ends(monkeypatch: pytest.MonkeyPatch, tmp_path) -> Iterator[Ends]:
    """Of a stream that is connected."""
    ours, theirs = socket.socketpair()
    theirs.settimeout(30.0)
    monkeypatch.setattr("etcray.transport.direct.link.dial", lambda *_: ours)
    fence = Fence(ClusterId(1), ME, Incarnation(1), lambda _: False, lambda: SelfReport(Index(0), 0, 0))
    failures: list[BaseException] = []
    events = LinkEvents(lambda _: None, lambda _: None, lambda _: None, failures.append)
    peers = Peers(DirectTransport(make_stream_spec(tmp_path)), fence, events)
    peers.connect({OTHER: StreamAddress(hostname="", unix_path="")})
    theirs.recv(1, socket.MSG_PEEK)  # its first question

    def send(message: Message) -> None:
        with peers.mutex:
            peers.send(message)

    def arriving() -> Iterator[Message]:
        decoder = FrameDecoder(1 << 30)
        while data := theirs.recv(65_536):
            for frame in decoder.feed(data):
                if frame.kind == Kind.MESSAGES:
                    yield from decode_envelope(frame.payload).messages

    with theirs:
        yield Ends(send, arriving())
        peers.close()
    assert not failures


def append(number: int, size: int) -> AppendRequest:
    entry = Entry(Index(number + 1), Term(1), EntryKind.COMMANDS, bytes(size))
    return AppendRequest(ME, OTHER, Term(1), Index(number), Term(1), Index(0), 0, (entry,))


def test_no_message_is_left_behind_by_many_threads(ends: Ends) -> None:
    room = threading.Semaphore(OUTBOX_MESSAGES_MAX)

    def send(first: int) -> None:
        for number in range(first, first + EACH):
            room.acquire()
            ends.send(TimeoutNow(ME, OTHER, Term(1), Index(number)))

    threads = [threading.Thread(target=send, args=(EACH * number,)) for number in range(THREADS)]
    for thread in threads:
        thread.start()
    arrived = []
    for message in islice(ends.arriving, THREADS * EACH):
        arrived.append(message.last_index)
        room.release()
    for thread in threads:
        thread.join()
    assert sorted(arrived) == list(range(THREADS * EACH))


def test_nobody_waits_for_a_peer_that_takes_nothing(ends: Ends) -> None:
    """The peer reads only when all is sent: a sender that waited for it would have to give up."""
    for number in range(OUTBOX_MESSAGES_MAX):
        ends.send(append(number, 20_000))
    arrived = [message.previous_index for message in islice(ends.arriving, OUTBOX_MESSAGES_MAX)]
    assert arrived == list(range(OUTBOX_MESSAGES_MAX))


def test_a_message_leaves_if_the_line_drains_while_its_sender_looks(
    ends: Ends, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = []

    def is_backed_up(line: FrameWriter) -> bool:
        looks.append(line)
        if len(looks) > 1:
            return False
        line._on_drained()
        return True

    monkeypatch.setattr(FrameWriter, "is_backed_up", property(is_backed_up))
    ends.send(append(7, 1))
    assert next(ends.arriving) == append(7, 1)
