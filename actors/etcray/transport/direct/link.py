"""The blocking link of `direct`: one stream for Raft messages, and separate connections for calls.

Any thread writes envelopes, and none waits for a reply: the peer replies over its own link. The link's thread
dials, waits for the connection to end, and dials again. Calls use other connections (`member_calls`), so that
heartbeats do not wait behind snapshot chunks.
"""

from __future__ import annotations

import select
import threading
import time
from typing import Final

from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.support import timers
from etcray.transport.direct.frame_writer import FrameWriter
from etcray.transport.direct.frames import Frame, FrameDecoder, FrameError
from etcray.transport.direct.handshake import Credentials
from etcray.transport.direct.member_calls import MemberCalls
from etcray.transport.direct.sockets import DialFailure, dial, is_here
from etcray.transport.direct.tls import raw_of
from etcray.transport.link import MemberUnreachableError, Observer
from etcray_storage.protocol.limits import STREAM_REQUEST_BYTES_MAX
from etcray_storage.protocol.types import MemberId

RETRY_PAUSE_SECONDS: Final = 0.05
"""The pause between two attempts to reach a peer."""

READ_BYTES: Final = 4 * 1024
"""The peer sends only rejections and status replies on this stream."""

POLL_SECONDS: Final = 1.0
"""How often a stream checks whether its peer was removed."""

ASK_SECONDS: Final = 5.0
"""How often a peer is asked for its status, to measure the round trip."""


class DirectLink:
    """See `link.Link`."""

    def __init__(
        self, credentials: Credentials, member: MemberId, address: StreamAddress, observer: Observer | None
    ) -> None:
        self.member: Final = member
        self._credentials = credentials
        self._address = address
        self._failure = DialFailure()
        role = "history" if observer is None else "member"
        self._calls = MemberCalls(credentials, member, role, lambda: self._address)
        self._writer: FrameWriter | None = None
        """None while there is no connection."""
        self._ended = timers.Event()
        self._thread: threading.Thread | None = None
        if observer is not None:
            name = f"link-{member:x}"
            self._thread = threading.Thread(target=self._run, args=(observer,), name=name, daemon=True)
            self._thread.start()

    def redirect(self, address: StreamAddress) -> None:
        self._address = address

    @property
    def problem(self) -> str:
        return str(self._failure)

    def is_local(self) -> bool:
        return is_here(self._address)

    @property
    def is_ready(self) -> bool:
        writer = self._writer
        return writer is not None and not writer.is_backed_up

    def send(self, envelope: bytes, *, reply_to: MemberId) -> None:
        writer = self._writer
        if writer is not None:
            writer.send(Kind.MESSAGES, 0, envelope)

    def call(self, kind: Kind, request: bytes, seconds: float) -> bytes:
        if self._ended.is_set():
            raise MemberUnreachableError(f"the link to member {self.member:x} is closed")
        return self._calls.call(kind, request, seconds)

    def close(self) -> None:
        """Must not be called on the link's own thread."""
        self._ended.set()
        writer = self._writer
        if writer is not None:
            writer.cut()
        if self._thread is not None:
            self._thread.join(POLL_SECONDS)
        self._calls.close()

    # --- the thread ---------------------------------------------------------------------------

    def _run(self, observer: Observer) -> None:
        try:
            while not self._ended.is_set() and not observer.is_over:
                if self._connect_and_read(observer):
                    observer.lost()
                self._ended.wait(RETRY_PAUSE_SECONDS)
        except BaseException as error:
            observer.failed(error)
            raise
        finally:
            self._calls.close()

    def _connect_and_read(self, observer: Observer) -> bool:
        """Dial, and read until the connection ends. Returns whether to report a loss: either the connection
        broke, or dialling failed while messages are waiting."""
        address = self._address
        try:
            connection = dial(address, self._credentials, self.member, "member")
        except MemberUnreachableError as error:
            self._failure.note(address, error)
            return observer.has_messages
        self._failure.note(address, None)
        connection.settimeout(0.0)
        readable = select.poll()
        readable.register(raw_of(connection), select.POLLIN)
        self._writer = writer = FrameWriter(connection, on_drained=observer.flush)
        round_trips = _RoundTrips(writer, observer)
        observer.reached(True)
        try:
            observer.flush()
            decoder = FrameDecoder(STREAM_REQUEST_BYTES_MAX)
            while not self._ended.is_set() and not observer.is_over:
                round_trips.ask()
                readable.poll(POLL_SECONDS * 1_000)
                try:
                    data = connection.recv(READ_BYTES)
                except BlockingIOError:
                    continue
                if not data:
                    break
                for frame in decoder.feed(data):
                    if frame.kind == Kind.MESSAGES:
                        observer.rejected(frame.payload)
                    else:
                        round_trips.record(frame)
        except (OSError, FrameError):
            pass  # treat it as closed
        finally:
            self._writer = None
            observer.reached(False)
            writer.close()
        return not self._ended.is_set()


class _RoundTrips:
    """Measures how long a peer takes to answer, by a call that does not wait for its disk."""

    def __init__(self, writer: FrameWriter, observer: Observer) -> None:
        self._writer = writer
        self._observer = observer
        self._number = 0
        """The number of the last call."""
        self._asked_at = -ASK_SECONDS
        self._is_answered = True

    def ask(self) -> None:
        """Send a status call if one is due and the last was answered."""
        now = time.monotonic()
        if self._is_answered and now >= self._asked_at + ASK_SECONDS:
            self._number += 1
            self._asked_at = now
            self._is_answered = False
            self._writer.send(Kind.STATUS, self._number, b"")

    def record(self, frame: Frame) -> None:
        if frame.number == self._number and not self._is_answered:
            self._is_answered = True
            self._observer.round_trip(time.monotonic() - self._asked_at)
