"""An HTTP/2 request that is not gRPC: the same routes as over HTTP/1.1."""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing

from etcray.gateway.http.http2 import Application, Http2
from etcray.gateway.http.http2_streams import Stream
from etcray.gateway.http.messages import HttpRequest, fields_of
from etcray.gateway.http.request_head import RequestHead
from etcray.gateway.request_limits import LIMITS
from etcray_storage.protocol import limits

logger = logging.getLogger(__name__)


class PlainStream(Stream):
    """Collects the body, then responds. An oversized body is read and dropped, because clients that are still
    sending treat an early response as a failure.
    """

    def __init__(self, head: RequestHead, connection: Http2, number: int, application: Application) -> None:
        super().__init__(connection, number)
        self._head = head
        self._application = application
        self._peer = connection.peer
        self._body = bytearray()
        self._held_bytes = 0
        """The size of the buffered body, as counted by `Application.hold`."""
        self._received_bytes = 0
        self._task: asyncio.Task[None] | None = None

    def data_received(self, data: bytes) -> None:
        self.consume(len(data))
        self._received_bytes += len(data)
        if self._is_too_large:
            self._forget_body()
            if self._received_bytes > limits.HTTP_DROPPED_BYTES_MAX:
                self.reset()
            return
        if not self._application.hold(len(data)):
            self._forget_body()
            self.reset()
            return
        self._body += data
        self._held_bytes += len(data)

    @property
    def _is_too_large(self) -> bool:
        return self._received_bytes > LIMITS.http_bytes

    def end_received(self) -> None:
        head = self._head
        too_large = self._received_bytes if self._is_too_large else 0
        request = HttpRequest(head.method, head.path, bytes(self._body), head.headers, too_large, self._peer)
        self._body = bytearray()
        self._task = asyncio.get_running_loop().create_task(self._answer(request))

    def abandoned(self) -> None:
        self._forget_body()
        if self._task is not None:
            self._task.cancel()

    def _forget_body(self) -> None:
        self._application.let_go(self._held_bytes)
        self._body, self._held_bytes = bytearray(), 0

    async def _answer(self, request: HttpRequest) -> None:
        response = await self._application.plain_request(request)
        self._forget_body()
        has_body = response.chunks is not None or (bool(response.body) and request.method != "HEAD")
        self.send_head(fields_of(response), status=response.status, end=not has_body)
        if not has_body:
            return
        self.send_data(response.body)
        if response.chunks is not None:
            try:
                async with aclosing(response.chunks) as chunks:
                    async for chunk in chunks:
                        self.send_data(chunk)
                        await self.drained()
            except Exception:
                logger.critical("a stream of %s failed", request.target, exc_info=True)
                self.reset()
                return
        self.send_trailers([])
