"""etcd's API as JSON over plain HTTP: each POST becomes a call of the gRPC handler.

So a service's checks, refusals and limits are the same for both protocols. Only the form differs: `codec`
converts the messages, gRPC codes become HTTP statuses, and a stream has one line `{"result": ...}` for each
message. A stream's request body is read completely before the call begins, and the end of that body does not
end a watch. On a WebSocket (`websocket`) requests and responses flow at any time.

Errors carry their text twice, as `error` and as `message`, because releases of etcd differ in which one they
send and clients in which one they read. As in etcd's gateway, invalid JSON gets the code InvalidArgument in a
unary call and Unknown in a stream. After a stream's first request, invalid JSON only ends the requests. On a
WebSocket it ends the whole stream, because the client would otherwise wait in vain.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from contextlib import aclosing, contextmanager
from functools import partial
from http import HTTPStatus
from time import monotonic
from typing import Any, Final

import msgspec
from google.protobuf.message import DecodeError

from etcray.gateway.grpc.calls import Audit, CallInfo
from etcray.gateway.grpc.framing import parse_timeout
from etcray.gateway.grpc.router import Router
from etcray.gateway.grpc.streaming_call import StreamHandler
from etcray.gateway.http.messages import (
    JSON,
    Exchange,
    Headers,
    HttpRequest,
    HttpResponse,
    json_response,
    text_response,
)
from etcray.gateway.http.request_head import HeaderFields
from etcray.gateway.json.codec import parse_values
from etcray.gateway.json.routes import ROUTES, Route
from etcray.gateway.request_limits import LIMITS, nested_too_deeply
from etcray.protocol.member import PIECE_BYTES
from etcray_storage.errors import Code, EtcdError

_METADATA_PREFIX: Final = "grpc-metadata-"
_LEGACY_PREFIX: Final = "/v3beta/"
_CLIENT_CLOSED_REQUEST: Final = 499

HTTP_STATUSES: Final[dict[Code, int]] = {
    Code.CANCELED: _CLIENT_CLOSED_REQUEST,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}


class JsonGateway:
    """Answers everything under /v3/ and /v3beta/."""

    def __init__(self, router: Router) -> None:
        self._router = router

    async def handle(self, request: HttpRequest) -> HttpResponse:
        route = _route(request)
        if route is None:
            return text_response(404, "Not Found")
        if request.method != "POST":
            return text_response(405, "Method Not Allowed")
        self._router.call_count += 1
        call = self._call(route, request)
        try:
            seconds = _timeout(request.headers)
            handler = self._router.stream_handlers.get(route.rpc)
            if request.too_large:
                error = _larger_than_max(request.too_large, LIMITS.http_bytes)
                return _error_response(error) if handler is None else _error_as_stream(error)
            if handler is not None:
                return await self._stream(route, handler, request.body, call, seconds)
            async with asyncio.timeout(seconds):
                return HttpResponse(200, JSON, await self._unary(route, request.body, call))
        except TimeoutError:
            return _error_response(_deadline_exceeded())
        except EtcdError as error:
            return _error_response(error)

    def _call(self, route: Route, request: HttpRequest) -> CallInfo:
        """Create the call. As in etcd, a certificate does not identify the user here: it may be a proxy's."""
        tally = self._router.tallies.get(route.rpc)
        return CallInfo(route.rpc, _metadata(request.headers), tally, request.peer, is_named=False)

    async def _unary(self, route: Route, body: bytes, call: CallInfo) -> bytes:
        message = _encode_request(route, next(parse_values(body), None))
        handler = self._router.unary_handlers.get(route.rpc)
        if handler is None:
            raise self._router.unknown_method(route.rpc)
        with _counted(call, self._router.audit, message) as sent:
            await self._router.admit(call)
            response = await handler(message, call)
            sent[0] = len(response)
            if len(response) > PIECE_BYTES:  # the loop has other requests to serve meanwhile
                return await asyncio.to_thread(route.response.encode, response)
            return route.response.encode(response)

    # --- streams ----------------------------------------------------------------------------------

    async def _stream(
        self, route: Route, handler: StreamHandler, body: bytes, call: CallInfo, seconds: float | None
    ) -> HttpResponse:
        """Start a streaming call. The response head waits for the first message, because the call may fail
        before it.
        """
        values = parse_values(body)
        try:
            first = [_encode_request(route, value) for value in _first(values)]
        except EtcdError as error:
            if error.code is Code.RESOURCE_EXHAUSTED:
                return _error_as_stream(error)
            raise _of_stream(route, error) from error
        if not route.client_streams:
            first, values = first or [b""], iter(())
        results = self._results(route, handler, _requests(route, first, values), call, seconds)
        try:
            beginning = await anext(results)
        except StopAsyncIteration:
            return HttpResponse(200, JSON, b"", chunks=results)
        except EtcdError as error:
            return _error_as_stream(error)
        return HttpResponse(200, JSON, beginning, chunks=_until_error(results))

    def exchange(self, request: HttpRequest) -> Exchange | HttpResponse:
        """Return the call for a WebSocket. A unary call is allowed too, and ends after one response."""
        route = _route(request)
        if route is None:
            return text_response(404, "Not Found")
        try:
            seconds = _timeout(request.headers)
        except EtcdError as error:
            return _error_response(error)
        self._router.call_count += 1
        call = self._call(route, request)
        return partial(self._converse, route, call, seconds)

    async def _converse(
        self, route: Route, call: CallInfo, seconds: float | None, messages: AsyncIterator[bytes]
    ) -> AsyncGenerator[bytes, None]:
        handler = self._router.stream_handlers.get(route.rpc)
        if handler is None:
            try:
                async with asyncio.timeout(seconds):
                    answer = await self._unary(route, await anext(messages), call)
            except TimeoutError:
                answer = _error_response(_deadline_exceeded()).body
            except EtcdError as error:
                answer = _error_response(error).body
            yield answer
            return
        results = self._results(route, handler, _decoded(route, messages), call, seconds)
        async with aclosing(_until_error(results)) as lines:
            async for line in lines:
                yield line.removesuffix(b"\n")

    async def _results(
        self,
        route: Route,
        handler: StreamHandler,
        requests: AsyncIterator[bytes],
        call: CallInfo,
        seconds: float | None,
    ) -> AsyncGenerator[bytes, None]:
        """Yield the response lines. The timeout wraps each step, because it must not fire outside this
        generator, during a wait for the socket.
        """
        deadline = None if seconds is None else asyncio.get_running_loop().time() + seconds
        try:
            audit = self._router.audit
            if audit is not None:
                requests = _audited(requests, call, audit)
            with _counted(call, audit) as sent:
                async with asyncio.timeout_at(deadline):
                    await self._router.admit(call)
                async with aclosing(handler(requests, call)) as responses:
                    while True:
                        async with asyncio.timeout_at(deadline):
                            response = await anext(responses, None)
                        if response is None:
                            return
                        call.tally.sent += 1
                        sent[0] += len(response)
                        yield b'{"result":' + route.response.encode(response) + b"}\n"
        except TimeoutError:
            raise _deadline_exceeded() from None


@contextmanager
def _counted(call: CallInfo, audit: Audit | None, request: bytes = b"") -> Generator[list[int]]:
    """Count and audit a call as gRPC does. The caller stores the bytes sent in the yielded list."""
    sent = [0]
    times = call.tally.begin()
    began_at = monotonic()
    code = Code.CANCELED
    try:
        yield sent
        code = Code.OK
    except EtcdError as error:
        code = error.code
        raise
    except TimeoutError:
        code = Code.DEADLINE_EXCEEDED
        raise
    finally:
        call.tally.end(code)
        if times:
            call.tally.took.note(monotonic() - began_at, times)
        if audit is not None:
            audit(call, request, sent[0], monotonic() - began_at, code)


async def _audited(
    requests: AsyncIterator[bytes], call: CallInfo, audit: Audit
) -> AsyncGenerator[bytes, None]:
    async for request in requests:
        audit(call, request, 0, 0.0, Code.OK)
        yield request


async def _until_error(results: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    async with aclosing(results):
        try:
            async for result in results:
                yield result
        except EtcdError as error:
            yield _error_line(error)


def _route(request: HttpRequest) -> Route | None:
    path = request.target.partition("?")[0]
    if path.startswith(_LEGACY_PREFIX):
        path = "/v3/" + path.removeprefix(_LEGACY_PREFIX)
    return ROUTES.get(path)


async def _decoded(route: Route, messages: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
    """The requests in the messages of a WebSocket; one message may hold several."""
    try:
        async for message in messages:
            for value in parse_values(message):
                yield _encode_request(route, value)
    except EtcdError as error:
        raise _of_stream(route, error) from error


def _first(values: Iterator[Any]) -> Iterator[Any]:
    """Yield only the first value, leaving the rest in the iterator."""
    for value in values:
        yield value
        return


async def _requests(route: Route, first: list[bytes], values: Iterator[Any]) -> AsyncGenerator[bytes, None]:
    for message in first:
        yield message
    try:
        for value in values:
            yield _encode_request(route, value)
    except EtcdError:
        return  # what was understood is being answered


def _encode_request(route: Route, value: object) -> bytes:
    try:
        message = route.request.decode(value).SerializeToString()
    except (DecodeError, RecursionError):  # only transactions contain their own type
        raise nested_too_deeply() from None
    if len(message) > LIMITS.grpc_bytes:
        raise _larger_than_max(len(message), LIMITS.grpc_bytes)
    return message


def _of_stream(route: Route, error: EtcdError) -> EtcdError:
    """Convert the error for invalid JSON in a stream's request."""
    if route.client_streams and error.code is Code.INVALID_ARGUMENT:
        return EtcdError(Code.UNKNOWN, error.message)
    return error


def _larger_than_max(size: int, most: int) -> EtcdError:
    return EtcdError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {most})")


# --- headers and errors ---------------------------------------------------------------------------


def _metadata(headers: Headers) -> HeaderFields:
    """Extract the gRPC metadata from HTTP headers."""
    fields = []
    for name, value in headers.items():
        if name == "authorization":
            fields.append((name, value))
        elif name.startswith(_METADATA_PREFIX):
            fields.append((name.removeprefix(_METADATA_PREFIX), value))
    return HeaderFields(fields)


def _timeout(headers: Headers) -> float | None:
    value = headers.get("grpc-timeout")
    try:
        return parse_timeout(value)
    except EtcdError as error:
        shown = (value or b"").decode("latin-1")
        raise EtcdError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {shown}") from error


def _deadline_exceeded() -> EtcdError:
    return EtcdError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")


def _status(error: EtcdError) -> int:
    return HTTP_STATUSES.get(error.code, 500)


def _error_response(error: EtcdError) -> HttpResponse:
    fields = {"error": error.message, "code": int(error.code), "message": error.message}
    return json_response(_status(error), fields)


def _error_as_stream(error: EtcdError) -> HttpResponse:
    """A stream that ends before its first message."""
    return HttpResponse(_status(error), JSON, _error_line(error))


def _error_line(error: EtcdError) -> bytes:
    """The end of a stream: the fields of both generations of etcd's gateway."""
    status = _status(error)
    phrase = "" if status == _CLIENT_CLOSED_REQUEST else HTTPStatus(status).phrase
    fields = {
        "grpc_code": int(error.code),
        "http_code": status,
        "message": error.message,
        "http_status": phrase,
        "code": int(error.code),
    }
    return msgspec.json.encode({"error": fields}) + b"\n"
