# etcray: compiled
"""The table of gRPC methods, which selects the call type for each HTTP/2 stream.

Transport errors have grpc-go's texts, because etcd's clients get those from etcd. Nothing here knows etcd's
services: they register their methods with a `Router`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from etcray.gateway.grpc.calls import Audit, CallCheck, CallInfo, SharedCallState
from etcray.gateway.grpc.direct_stream import DirectStream, DirectStreamHandler, DirectStreamMethod
from etcray.gateway.grpc.framing import find_decompressor, parse_timeout, status_trailers
from etcray.gateway.grpc.streaming_call import (
    ServerStreamHandler,
    StreamHandler,
    StreamingCall,
    in_a_task,
    with_one_request,
)
from etcray.gateway.grpc.tally import BIDI_STREAM, SERVER_STREAM, UNARY, Tally
from etcray.gateway.grpc.unary_call import DirectHandler, UnaryCall, UnaryHandler, UnaryMethod, awaited
from etcray.gateway.http.http2 import Http2
from etcray.gateway.http.http2_streams import Stream
from etcray.gateway.http.messages import Exchange, HttpRequest, HttpResponse
from etcray.gateway.http.origins import Origins
from etcray.gateway.http.plain_stream import PlainStream
from etcray.gateway.http.request_head import RequestHead
from etcray_storage.errors import Code, EtcdError

logger = logging.getLogger(__name__)

PlainHandler = Callable[[HttpRequest], Awaitable[HttpResponse]]
ExchangeFinder = Callable[[HttpRequest], Exchange | HttpResponse]


class Router(SharedCallState):
    """The `Application` that dispatches requests to the registered methods."""

    def __init__(
        self,
        plain: PlainHandler,
        admission: CallCheck,
        tallies: dict[str, Tally] | None = None,
        audit: Audit | None = None,
    ) -> None:
        """Pass another router's `tallies` to share its counters."""
        super().__init__(admission, audit)
        self._plain = plain
        self.exchange: ExchangeFinder = _no_exchange
        """Finds the call behind a WebSocket."""
        self.origins = Origins()
        self._services: set[str] = set()
        self.unary_handlers: dict[str, UnaryHandler] = {}
        """The handlers of all unary methods, including the direct ones."""
        self.direct_handlers: dict[str, DirectHandler] = {}
        self.stream_handlers: dict[str, StreamHandler] = {}
        """The handlers of all streaming methods, including the direct ones."""
        self.direct_stream_handlers: dict[str, DirectStreamHandler] = {}
        self.tallies: dict[str, Tally] = {} if tallies is None else tallies
        """The counters of each method, by path."""
        self.call_count = 0

    def unary(self, path: str, handler: UnaryHandler) -> None:
        self._register(path, UNARY)
        self.unary_handlers[path] = handler

    def direct(self, path: str, handler: DirectHandler) -> None:
        self.unary(path, awaited(handler))
        self.direct_handlers[path] = handler

    def server_stream(self, path: str, handler: ServerStreamHandler) -> None:
        """Register a method with one request and any number of responses."""
        self.stream(path, with_one_request(handler), SERVER_STREAM)

    def stream(self, path: str, handler: StreamHandler, kind: str = BIDI_STREAM) -> None:
        """Register a method with any number of requests and responses."""
        self._register(path, kind)
        self.stream_handlers[path] = handler

    def direct_stream(self, path: str, handler: DirectStreamHandler) -> None:
        self.stream(path, in_a_task(handler))
        self.direct_stream_handlers[path] = handler

    def _register(self, path: str, kind: str) -> None:
        assert path not in self.unary_handlers, f"{path} is registered twice"
        assert path not in self.stream_handlers, f"{path} is registered twice"
        self._services.add(path.rpartition("/")[0])
        self.tallies.setdefault(path, Tally(kind))

    def stream_opened(self, head: RequestHead, connection: Http2, number: int) -> Stream:
        method = head.note
        if method is None:
            return self._other_opened(head, connection, number)
        self.call_count += 1
        try:
            seconds = parse_timeout(head.timeout)
        except EtcdError as error:
            return _refuse(connection, number, error)
        if isinstance(method, UnaryMethod):
            return UnaryCall(connection, number, self, method, seconds)
        assert isinstance(method, DirectStreamMethod), "nobody else leaves a note"
        return DirectStream(connection, number, self, method, seconds)

    def _other_opened(self, head: RequestHead, connection: Http2, number: int) -> Stream:
        """Open a stream whose head has no cached method: the first of its kind, or a call with a task."""
        content_type = head.headers.get("content-type") or b""
        if not content_type.startswith(b"application/grpc"):
            return PlainStream(head, connection, number, self)
        self.call_count += 1
        try:
            if head.method != "POST":
                raise EtcdError(Code.INTERNAL, f"invalid gRPC request method {head.method!r}")
            seconds = parse_timeout(head.timeout)
            inflate = find_decompressor(head.headers.get("grpc-encoding"))
            call = CallInfo(head.path, head.headers, self.tallies.get(head.path), connection.peer)
            direct_stream = self.direct_stream_handlers.get(head.path)
            is_admitted = head.headers.get("hasleader") is None and call.credential is None
            if direct_stream is not None and is_admitted:
                head.note = stream_method = DirectStreamMethod(call, direct_stream, inflate)
                return DirectStream(connection, number, self, stream_method, seconds)
            handler = self.stream_handlers.get(head.path)
            if handler is not None:
                return StreamingCall(connection, number, self, call, handler, inflate, seconds)
            unary = self.unary_handlers.get(head.path)
            if unary is None:
                raise self.unknown_method(head.path)
        except EtcdError as error:
            return _refuse(connection, number, error)
        direct = self.direct_handlers.get(head.path)
        head.note = method = UnaryMethod(call, unary, direct, inflate)
        return UnaryCall(connection, number, self, method, seconds)

    def unknown_method(self, path: str) -> EtcdError:
        """Return the error for a method that is not registered."""
        service, _, method = path.rpartition("/")
        if service in self._services:
            return EtcdError(
                Code.UNIMPLEMENTED, f"unknown method {method} for service {service.removeprefix('/')}"
            )
        return EtcdError(Code.UNIMPLEMENTED, f"unknown service {service.removeprefix('/')}")

    def find_exchange(self, request: HttpRequest) -> Exchange | HttpResponse:
        return self.origins.refusal(request.headers) or self.exchange(request)

    async def plain_request(self, request: HttpRequest) -> HttpResponse:
        try:
            return self.origins.refusal(request.headers) or await self._plain(request)
        except Exception:
            logger.critical("handler of %s %s failed", request.method, request.target, exc_info=True)
            return HttpResponse(500, "text/plain; charset=utf-8", b"Internal Server Error\n")


def _no_exchange(_: HttpRequest) -> HttpResponse:
    return HttpResponse(404, "text/plain; charset=utf-8", b"Not Found\n")


def _refuse(connection: Http2, number: int, error: EtcdError) -> Stream:
    """Fail the call at once. Further data from the client is dropped."""
    stream = Stream(connection, number)
    stream.send_head(status_trailers(error, with_head=True), end=True)
    return stream
