# etcray: compiled
"""Streaming calls that run without a task.

Watches and keep-alives come by the thousand, and tasks, generators and events would cost more than their
actual work. A handler here creates a `StreamSession`, which gets the client's requests and responds from
callbacks.

Both directions are bounded. A session that `is_busy` gets no further request, and HTTP/2's flow control
then stops the client. While the client does not read (`Responses.is_behind`), the session holds its
responses back until `responses_taken`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import final

from mypy_extensions import mypyc_attr, trait

from etcray.gateway.grpc.calls import CallInfo, RequestsStream, SharedCallState
from etcray.gateway.grpc.framing import HEADERS, Decompressor, frames, whole_message
from etcray.gateway.grpc.tally import OK
from etcray.gateway.http.http2 import Http2
from etcray.gateway.http.http2_streams import GRPC_SUCCESS
from etcray_storage.errors import EtcdError


@trait
class Responses:
    """The sink for the responses of one call. It discards them once the call has ended."""

    __slots__ = ()

    def send(self, messages: list[bytes]) -> None:
        """Send messages. Many in one call cost little more than one."""
        raise NotImplementedError

    def send_large(self, head: bytes, tail: bytes) -> None:
        """Send one message that is given in two parts, if possible without copying the second."""
        self.send([head + tail])

    def is_behind(self) -> bool:
        """Whether the client has yet to read some of the responses."""
        raise NotImplementedError

    def end(self, last: list[bytes] | None = None) -> None:
        """Send the `last` responses, if any, and end the call successfully."""
        raise NotImplementedError

    def fail(self, error: EtcdError) -> None:
        """End the call with this error."""
        raise NotImplementedError

    def go_on(self) -> None:
        """Resume requests after the session was busy. Must not be called from `take`."""
        raise NotImplementedError


@mypyc_attr(allow_interpreted_subclasses=True)
class StreamSession:
    """The handler's state for one streaming call."""

    __slots__ = ()

    def is_busy(self) -> bool:
        """Whether the next request has to wait for `Responses.go_on`."""
        return False

    def take(self, request: bytes) -> None:
        """Handle a request. Raising `EtcdError` ends the call."""
        raise NotImplementedError

    def requests_ended(self) -> None:
        """Called when the client has closed its side."""

    def responses_taken(self) -> None:
        """Called when the client has read all responses."""

    def over(self) -> None:
        """Called last, however the call ended."""


DirectStreamHandler = Callable[[CallInfo, Responses], StreamSession]


@final
class DirectStreamMethod:
    """The handler and call settings that are cached for a request head."""

    __slots__ = ("call", "handler", "inflate")

    def __init__(self, call: CallInfo, handler: DirectStreamHandler, inflate: Decompressor | None) -> None:
        self.call = call
        self.handler = handler
        self.inflate = inflate


@final
class DirectStream(RequestsStream, Responses):
    """Connects an HTTP/2 stream to its `StreamSession`."""

    __slots__ = ("_is_behind", "_is_over", "_knows_end", "_session")

    def __init__(
        self,
        connection: Http2,
        number: int,
        shared: SharedCallState,
        method: DirectStreamMethod,
        seconds: float | None,
    ) -> None:
        super().__init__(connection, number, shared, method.call, method.inflate, seconds)
        self._knows_end = False
        """`requests_ended` has been called."""
        self._is_behind = False
        self._is_over = False
        self._session = method.handler(method.call, self)

    # --- requests ---------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Skip the queue in the common case of one whole message for an idle session."""
        message = None if self.messages or self.is_inside_message or self._is_over else whole_message(data)
        if message is None or self._session.is_busy():
            super().data_received(data)
            return
        self.call.tally.received += 1
        self.consume(len(data))
        if self.shared.audit is not None:
            self.shared.audit(self.call, message, 0, 0.0, OK)
        try:
            self._session.take(message)
        except EtcdError as error:
            self.fail(error)
        except Exception as error:
            self.crashed(error)

    def arrived(self) -> None:
        self.go_on()

    def go_on(self) -> None:
        session = self._session
        try:
            while self.messages and not self._is_over and not session.is_busy():
                session.take(self.take_message())
            if self.request_ended and not (self.messages or self._knows_end or self._is_over):
                self._knows_end = True
                session.requests_ended()
        except EtcdError as error:
            self.fail(error)
        except Exception as error:
            self.crashed(error)
        self.release()

    # --- responses --------------------------------------------------------------------------------

    def send(self, messages: list[bytes]) -> None:
        self._begin()
        self.call.tally.sent += len(messages)
        data = frames(messages)
        self.sent_bytes += len(data)
        self.send_data(data)
        self._is_behind = self.queue is not None

    def send_large(self, head: bytes, tail: bytes) -> None:
        self._begin()
        self.call.tally.sent += 1
        self.sent_bytes += len(head) + len(tail)
        self.send_data(b"\0" + (len(head) + len(tail)).to_bytes(4, "big") + head)
        self.send_data(tail)
        self._is_behind = self.queue is not None

    def _begin(self) -> None:
        if not self.head_sent:
            self.head_sent = True
            self.send_head(HEADERS)

    def is_behind(self) -> bool:
        return self._is_behind

    def on_drained(self) -> None:
        super().on_drained()
        if self._is_behind:
            self._is_behind = False
            asyncio.get_running_loop().call_soon(self._taken)  # the connection is in the middle of sending

    def _taken(self) -> None:
        if not self._is_over:
            try:
                self._session.responses_taken()
            except Exception as error:
                self.crashed(error)

    def end(self, last: list[bytes] | None = None) -> None:
        if self._is_over:
            return
        if last is not None and len(last) == 1 and not self.head_sent:
            self.head_sent = True
            self.call.tally.sent += 1
            self.sent_bytes += len(last[0])
            self.count_end(OK)
            self.respond(last[0])
        else:
            if last:
                self.send(last)
            self._begin()
            self.count_end(OK)
            self.send_trailers(GRPC_SUCCESS)
        self.finish()

    def fail(self, error: EtcdError) -> None:
        super().fail(error)

    def finish(self) -> None:
        super().finish()
        if not self._is_over:
            self._is_over = True
            self.messages.clear()
            self._session.over()


@final
class GatheredResponses(Responses):
    """Buffers a session's responses for a task that reads them."""

    __slots__ = ("_on_change", "error", "has_ended", "messages")

    def __init__(self, on_change: Callable[[], None]) -> None:
        """`on_change` is called whenever the messages or the state have changed."""
        self._on_change = on_change
        self.messages: deque[bytes] = deque()
        self.has_ended = False
        self.error: Exception | None = None
        """Raised after the last response."""

    def send(self, messages: list[bytes]) -> None:
        self.messages.extend(messages)
        self._on_change()

    def is_behind(self) -> bool:
        return bool(self.messages)

    def end(self, last: list[bytes] | None = None) -> None:
        if last:
            self.messages.extend(last)
        self.has_ended = True
        self._on_change()

    def fail(self, error: Exception) -> None:
        self.error = self.error or error
        self.end()

    def go_on(self) -> None:
        self._on_change()
