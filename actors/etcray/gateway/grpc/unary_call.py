# etcray: compiled
"""Unary calls: one request message, one response message.

A unary handler takes the request's bytes and returns the response's. A direct handler runs without a task: it
starts the work, and responds later from a callback. The frequent calls use direct handlers, because a task
with its coroutines and future is a third of a call's cost. A direct handler is not told when the client
leaves; its response is dropped.

A large response is written in pieces, to a `MessageStream`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import final

from mypy_extensions import trait

from etcray.gateway.grpc.calls import CallInfo, CallStream, SharedCallState
from etcray.gateway.grpc.framing import HEADERS, Decompressor, whole_message
from etcray.gateway.grpc.tally import OK
from etcray.gateway.http.http2 import Http2
from etcray.gateway.http.http2_streams import GRPC_SUCCESS
from etcray_storage.errors import Code, EtcdError
from etcray_storage.protocol.commands import By


@final
class MessageStream:
    """One response message, written in pieces; see `dispatch.tickets.AnswerStream`."""

    __slots__ = ("_call", "_start")

    def __init__(self, call: CallStream, start: bytes) -> None:
        """`start`: the bytes of the message that precede the pieces."""
        self._call = call
        self._start = start

    def begin(self, size: int) -> None:
        call = self._call
        call.sent_bytes = size = size + len(self._start)
        call.head_sent = True
        call.send_head(HEADERS)
        call.send_data(b"\0" + size.to_bytes(4, "big") + self._start)

    def write(self, piece: bytes) -> None:
        self._call.send_data(piece)

    async def drained(self) -> None:
        await self._call.drained()

    def end(self) -> None:
        self._call.ended()
        self._call.count_end(OK)
        self._call.send_trailers(GRPC_SUCCESS)

    def abort(self) -> None:
        self._call.reset()
        self._call.finish()


@trait
class Responder:
    """Takes a direct handler's response: once, by `respond`, `fail` or a stream, or never if the call has
    ended.
    """

    __slots__ = ()

    def by(self) -> By | None:
        """The user; see `CallInfo.by`."""
        raise NotImplementedError

    def is_over(self) -> bool:
        """Whether the client has left, or the deadline has passed."""
        raise NotImplementedError

    def respond(self, message: bytes) -> None:
        raise NotImplementedError

    def fail(self, error: EtcdError) -> None:
        raise NotImplementedError

    def stream(self, start: bytes) -> MessageStream | None:
        """Start a streamed message with these bytes. Returns None if only a whole message is accepted."""
        return None


UnaryHandler = Callable[[bytes, CallInfo], Awaitable[bytes]]
DirectHandler = Callable[[bytes, Responder], None]
"""A handler that does not block. It raises `EtcdError` to refuse a request immediately."""


def awaited(handler: DirectHandler) -> UnaryHandler:
    """Adapt a direct handler to a coroutine."""

    async def run(request: bytes, call: CallInfo) -> bytes:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        handler(request, _FutureAnswer(future, call.by))
        return await future

    return run


@final
class _FutureAnswer(Responder):
    """A responder that resolves a future."""

    __slots__ = ("_by", "_future")

    def __init__(self, future: asyncio.Future[bytes], by: By | None) -> None:
        self._future = future
        self._by = by

    def by(self) -> By | None:
        return self._by

    def is_over(self) -> bool:
        return self._future.done()

    def respond(self, message: bytes) -> None:
        self._future.set_result(message)

    def fail(self, error: EtcdError) -> None:
        self._future.set_exception(error)


@final
class UnaryMethod:
    """The handlers and call settings that are cached for a request head."""

    __slots__ = ("call", "direct", "handler", "inflate")

    def __init__(
        self,
        call: CallInfo,
        handler: UnaryHandler,
        direct: DirectHandler | None,
        inflate: Decompressor | None,
    ) -> None:
        self.call = call
        self.handler = handler
        self.direct = direct
        self.inflate = inflate


@final
class UnaryCall(CallStream, Responder):
    """The stream of one unary call."""

    __slots__ = ("_is_over", "_method", "_request")

    def __init__(
        self,
        connection: Http2,
        number: int,
        shared: SharedCallState,
        method: UnaryMethod,
        seconds: float | None,
    ) -> None:
        super().__init__(connection, number, shared, method.call, method.inflate, seconds)
        self._method = method
        self._request: bytes | None = None
        self._is_over = False

    def data_received(self, data: bytes) -> None:
        self.consume(len(data))
        if self._request is None and self._deframer is None:
            self._request = whole_message(data)
            if self._request is not None:
                return
        try:
            messages = self.receive(data)
        except EtcdError as error:
            self.fail(error)
            return
        if messages:
            if self._request is not None or len(messages) > 1:
                self.fail(EtcdError(Code.INTERNAL, "grpc: a unary call received more than one message"))
                return
            self._request = messages[0]

    def whole_request(self) -> bytes:
        return self._request or b""

    def end_received(self) -> None:
        request = self._request
        if request is None or self.is_inside_message:
            self.fail(EtcdError(Code.INTERNAL, "grpc: the request ended inside a message"))
            return
        admission = self.shared.admission(self.call)
        direct = self._method.direct
        if direct is None or admission is not None:
            self.task = asyncio.get_running_loop().create_task(self._answer(request, admission))
            return
        try:
            direct(request, self)
        except EtcdError as error:
            self.fail(error)
        except Exception as error:
            self.crashed(error)

    async def _answer(self, request: bytes, admission: Awaitable[None] | None) -> None:
        try:
            if admission is not None:
                await admission
            direct = self._method.direct
            if direct is not None:
                self.task = None
                direct(request, self)
                return
            response = await self._method.handler(request, self.call)
        except EtcdError as error:
            self.ended()
            self.fail(error)
        except Exception as error:
            self.crashed(error)
        else:
            self.respond(response)

    def by(self) -> By | None:
        return self.call.by

    def is_over(self) -> bool:
        return self._is_over

    def respond(self, message: bytes) -> None:
        try:
            self.ended()
            self.sent_bytes = len(message)
            self.count_end(OK)
            super().respond(message)
        except Exception as error:  # do not raise: the caller has the rest of its batch to answer
            self.crashed(error)

    def fail(self, error: EtcdError) -> None:
        super().fail(error)

    def stream(self, start: bytes) -> MessageStream | None:
        return MessageStream(self, start)

    def finish(self) -> None:
        self._is_over = True
        super().finish()
