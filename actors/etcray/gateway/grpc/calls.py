# etcray: compiled
"""The base classes of gRPC calls: deadlines, message framing and cancellation."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Final

from mypy_extensions import i64, mypyc_attr

from etcray.gateway.grpc.deadlines import Deadline, Deadlines, Limited
from etcray.gateway.grpc.framing import Decompressor, Deframer, status_trailers
from etcray.gateway.grpc.tally import OK, Tally
from etcray.gateway.http.http2 import Application, Http2
from etcray.gateway.http.http2_streams import Stream
from etcray.gateway.http.messages import Headers
from etcray.gateway.http.peer import Peer
from etcray_storage.errors import REQUEST_TOO_MANY_REQUESTS, Code, EtcdError, error_by_number
from etcray_storage.protocol import limits
from etcray_storage.protocol.commands import By
from etcray_storage.protocol.limits import MIB

REQUESTS_INCOMPLETE_BYTES_MAX: Final = 256 * MIB
"""The size of all partly received messages in one gateway. Above it calls fail with "too many requests"."""


logger = logging.getLogger(__name__)


class CallInfo:
    """What a handler may know about its call besides the request."""

    __slots__ = ("by", "credential", "headers", "path", "peer", "session", "tally", "wants_leader")

    def __init__(
        self,
        path: str,
        headers: Headers,
        tally: Tally | None = None,
        peer: Peer | None = None,
        is_named: bool = True,
    ) -> None:
        """`is_named`: the common name of the client's certificate may identify the user."""
        self.path = path
        self.headers = headers
        self.peer = peer = peer or Peer()
        token = headers.get("token")
        self.credential = headers.get("authorization") if token is None else token
        """The auth token of the request."""
        is_named = is_named and bool(peer.common_name) and self.credential is None
        self.by: By | None = (peer.common_name, 0, 0, 0) if is_named else None
        """The user; None if anonymous, or not identified yet."""
        self.wants_leader = headers.get("hasleader") == b"true"
        """The call must be refused while there is no leader."""
        self.session: object = None
        """The cached token, set by `auth.callers`."""
        self.tally = tally if tally is not None else Tally()
        """The counters of the call's method."""

    def metadata(self, name: str) -> str | None:
        """The first value of this lower-case name."""
        value = self.headers.get(name)
        return None if value is None else value.decode("latin-1")


Audit = Callable[[CallInfo, bytes, int, float, int], None]
"""Called for each finished request with its message, the bytes sent, its duration in seconds, and its status
code. For a stream it is called for each message, and once more without a message at the end.
"""
CallCheck = Callable[[CallInfo], Awaitable[None] | None]


@mypyc_attr(allow_interpreted_subclasses=True)
class SharedCallState(Application):
    """The state that all calls of a gateway share: admission, deadlines, and the budget for partial
    messages.
    """

    def __init__(self, admission: CallCheck, audit: Audit | None = None) -> None:
        self.admission = admission
        """Called before every handler. It returns None to admit the call, or an awaitable that may refuse it
        with an `EtcdError`.
        """
        self.audit = audit
        self.deadlines = Deadlines()
        self.incomplete_bytes_max = REQUESTS_INCOMPLETE_BYTES_MAX
        self.incomplete_bytes = 0
        """The size of all partly received messages, and of the bodies of plain requests."""

    async def admit(self, call: CallInfo) -> None:
        """Wait for admission. Raises `EtcdError` if the call is refused."""
        if (admission := self.admission(call)) is not None:
            await admission

    def hold(self, count: int) -> bool:
        if self.incomplete_bytes + count > self.incomplete_bytes_max:
            return False
        self.incomplete_bytes += count
        return True

    def let_go(self, count: int) -> None:
        self.incomplete_bytes -= count
        assert self.incomplete_bytes >= 0, f"{self.incomplete_bytes} bytes are held"


@mypyc_attr(allow_interpreted_subclasses=True)
class CallStream(Stream, Limited):
    """An HTTP/2 stream that carries a gRPC call, whose handler may run in a task."""

    __slots__ = (
        "_began_at",
        "_deadline",
        "_deframer",
        "_incomplete_bytes",
        "_inflate",
        "_stands_for",
        "call",
        "head_sent",
        "sent_bytes",
        "shared",
        "task",
    )

    def __init__(
        self, connection: Http2, number: int, shared: SharedCallState, call: CallInfo,
        inflate: Decompressor | None, seconds: float | None,
    ) -> None:  # fmt: skip
        super().__init__(connection, number)
        self.call = call
        self.shared = shared
        self._inflate = inflate
        self._deframer: Deframer | None = None
        """The deframer is created on demand, because most requests arrive in one piece."""
        self.task: asyncio.Task[None] | None = None
        self.head_sent = False
        self._incomplete_bytes = 0
        self._stands_for: i64 = call.tally.begin()
        """The weight of the call's duration in the histogram; negative once its end is counted."""
        self._began_at = monotonic() if self._stands_for or shared.audit is not None else 0.0
        self.sent_bytes: i64 = 0
        """The size of the messages sent."""
        self._deadline: Deadline | None = None if seconds is None else shared.deadlines.after(seconds, self)

    def abandoned(self) -> None:
        self.finish()

    def count_end(self, code: i64) -> None:
        """Count the call as finished. Only the first call counts, since it may end for several reasons."""
        times = self._stands_for
        if times >= 0:
            self._stands_for = -1
            self.call.tally.end(code)
            if times:
                self.call.tally.took.note(monotonic() - self._began_at, times)
            if self.shared.audit is not None:
                seconds = monotonic() - self._began_at
                self.shared.audit(self.call, self.whole_request(), self.sent_bytes, seconds, code)

    def whole_request(self) -> bytes:
        """Return the request of a unary call; empty for a stream."""
        return b""

    def receive(self, data: bytes) -> list[bytes]:
        """The messages that are complete now. Raises `EtcdError`, after which the call has to end."""
        if self._deframer is None:
            self._deframer = Deframer(self._inflate)
        messages = self._deframer.feed(data)
        self._account(self._deframer.incomplete_bytes)
        if self.shared.incomplete_bytes > self.shared.incomplete_bytes_max and self._incomplete_bytes:
            raise error_by_number(REQUEST_TOO_MANY_REQUESTS.number)
        return messages

    @property
    def is_inside_message(self) -> bool:
        return self._deframer is not None and self._deframer.incomplete_bytes > 0

    def _account(self, incomplete_bytes: int) -> None:
        self.shared.incomplete_bytes += incomplete_bytes - self._incomplete_bytes
        self._incomplete_bytes = incomplete_bytes

    def deadline_passed(self) -> None:
        self.fail(EtcdError(Code.DEADLINE_EXCEEDED, "context deadline exceeded"))

    def fail(self, error: EtcdError) -> None:
        """End the call with this status."""
        self.count_end(error.code)
        if not self.closed:
            if self.head_sent:
                self.send_trailers(status_trailers(error))
            else:
                self.send_head(status_trailers(error, with_head=True), end=True)
        self.finish()

    def finish(self) -> None:
        """End the call, and cancel its handler if that still runs."""
        self.count_end(Code.CANCELED)
        task = self.task
        self.ended()
        if task is not None:
            task.cancel()

    def ended(self) -> None:
        """Release the call's resources without cancelling the handler."""
        if self._incomplete_bytes:
            self._account(0)
        self.task = None
        if self._deadline is not None:
            self._deadline.leave(self)
            self._deadline = None

    def crashed(self, error: Exception) -> None:
        """Handle a bug in a handler: log the traceback and fail the call. The gateway continues."""
        logger.critical("handler of %s failed", self.call.path, exc_info=error)
        self.ended()
        self.fail(EtcdError(Code.INTERNAL, f"etcray: internal error ({type(error).__name__})"))


@mypyc_attr(allow_interpreted_subclasses=True)
class RequestsStream(CallStream):
    """A call with any number of requests. They wait in a bounded queue, and HTTP/2's flow control stops a
    client that is faster than the handler.
    """

    __slots__ = ("_held_bytes", "_message_bytes", "messages")

    def __init__(
        self, connection: Http2, number: int, shared: SharedCallState, call: CallInfo,
        inflate: Decompressor | None, seconds: float | None,
    ) -> None:  # fmt: skip
        super().__init__(connection, number, shared, call, inflate, seconds)
        self.messages: deque[bytes] = deque()
        """The queued requests; see `take_message`."""
        self._message_bytes = 0
        self._held_bytes = 0
        """Received bytes that have not been returned to the client's window."""

    def arrived(self) -> None:
        """Called when messages have arrived, or the client has closed its side."""
        raise NotImplementedError

    def data_received(self, data: bytes) -> None:
        try:
            messages = self.receive(data)
        except EtcdError as error:
            self.fail(error)
            return
        self.messages.extend(messages)
        self.call.tally.received += len(messages)
        self._message_bytes += sum(map(len, messages))
        self._held_bytes += len(data)
        self.arrived()

    def end_received(self) -> None:
        if self.is_inside_message:
            self.fail(EtcdError(Code.INTERNAL, "grpc: the request ended inside a message"))
            return
        self.arrived()

    def take_message(self) -> bytes:
        message = self.messages.popleft()
        self._message_bytes -= len(message)
        if self.shared.audit is not None:
            self.shared.audit(self.call, message, 0, 0.0, OK)
        return message

    def release(self) -> None:
        """Let the client send more, if few messages wait."""
        few = len(self.messages) <= limits.STREAM_MESSAGES_PENDING_MAX
        small = self._message_bytes <= limits.STREAM_BYTES_PENDING_MAX
        if self._held_bytes and few and (small or not self.messages):
            self.consume(self._held_bytes)
            self._held_bytes = 0
