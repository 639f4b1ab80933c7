"""Streaming calls: any number of requests and of responses, in both directions at once.

A handler is an async generator over response messages. Its task is cancelled at its current await when the
client leaves or the deadline passes, so cleanup belongs into `finally`. This module is never compiled: async
generators cannot be.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing

from etcray.gateway.grpc.calls import CallInfo, RequestsStream, SharedCallState
from etcray.gateway.grpc.direct_stream import DirectStreamHandler, GatheredResponses, StreamSession
from etcray.gateway.grpc.framing import HEADERS, Decompressor, frame
from etcray.gateway.grpc.tally import OK
from etcray.gateway.http.http2 import Http2
from etcray.gateway.http.http2_streams import GRPC_SUCCESS
from etcray_storage.errors import Code, EtcdError

ServerStreamHandler = Callable[[bytes, CallInfo], AsyncGenerator[bytes, None]]
StreamHandler = Callable[[AsyncIterator[bytes], CallInfo], AsyncGenerator[bytes, None]]


def with_one_request(handler: ServerStreamHandler) -> StreamHandler:
    """Adapt a handler of one request. Further requests are not read."""

    async def run(requests: AsyncIterator[bytes], call: CallInfo) -> AsyncGenerator[bytes, None]:
        async for request in requests:
            async with aclosing(handler(request, call)) as responses:
                async for response in responses:
                    yield response
            return
        raise EtcdError(Code.INTERNAL, "grpc: no request message was received")

    return run


def in_a_task(handler: DirectStreamHandler) -> StreamHandler:
    """Adapt a direct stream handler to an async generator."""

    async def run(requests: AsyncIterator[bytes], call: CallInfo) -> AsyncGenerator[bytes, None]:
        changed = asyncio.Event()
        responses = GatheredResponses(changed.set)
        session = handler(call, responses)
        reader = asyncio.create_task(_bring(requests, session, responses, changed))
        try:
            while responses.messages or not responses.has_ended:
                changed.clear()
                if not responses.messages:
                    await changed.wait()
                    continue
                yield responses.messages.popleft()
                if not responses.messages:
                    session.responses_taken()
            if responses.error is not None:
                raise responses.error
        finally:
            reader.cancel()
            session.over()

    return run


async def _bring(
    requests: AsyncIterator[bytes],
    session: StreamSession,
    responses: GatheredResponses,
    changed: asyncio.Event,
) -> None:
    try:
        async for request in requests:
            while session.is_busy():
                changed.clear()
                await changed.wait()
            session.take(request)
        session.requests_ended()
    except Exception as error:
        responses.fail(error)


class StreamingCall(RequestsStream):
    """A streaming call with a task. A handler that is faster than its client waits."""

    __slots__ = ("_arrived", "_handler")

    def __init__(
        self, connection: Http2, number: int, shared: SharedCallState, call: CallInfo, handler: StreamHandler,
        inflate: Decompressor | None, seconds: float | None,
    ) -> None:  # fmt: skip
        super().__init__(connection, number, shared, call, inflate, seconds)
        self._handler = handler
        self._arrived = asyncio.Event()
        self.task = asyncio.get_running_loop().create_task(self._answer())

    def arrived(self) -> None:
        self.release()
        self._arrived.set()

    async def _requests(self) -> AsyncIterator[bytes]:
        while True:
            while self.messages:
                message = self.take_message()
                self.release()
                yield message
            if self.request_ended:
                return
            self._arrived.clear()
            await self._arrived.wait()

    async def _answer(self) -> None:
        try:
            await self.shared.admit(self.call)
            async with aclosing(self._handler(self._requests(), self.call)) as responses:
                async for response in responses:
                    if not self.head_sent:
                        self.head_sent = True
                        self.send_head(HEADERS)
                    self.call.tally.sent += 1
                    self.sent_bytes += len(response)
                    self.send_data(frame(response))
                    await self.drained()
        except EtcdError as error:
            self.ended()
            self.fail(error)
        except Exception as error:
            self.crashed(error)
        else:
            self.ended()
            self.count_end(OK)
            if not self.head_sent:
                self.send_head(HEADERS)
            self.send_trailers(GRPC_SUCCESS)
