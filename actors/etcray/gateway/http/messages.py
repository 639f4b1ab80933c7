"""The interfaces of the HTTP layer to the socket below and the application above."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from typing import Final, Protocol

import msgspec

from etcray.gateway.http.peer import Peer


class Headers(Protocol):
    """The header fields of a request; names are lower-case."""

    def get(self, name: str) -> bytes | None: ...

    def items(self) -> list[tuple[str, bytes]]: ...


class HttpRequest(msgspec.Struct, frozen=True):
    """A whole plain request, HTTP/1.1 or 2."""

    method: str
    target: str
    """Path and query, as sent."""
    body: bytes
    headers: Headers
    too_large: int = 0
    """The size, as far as known, of a body above `limits.HTTP_BODY_BYTES_MAX`. `body` is then empty."""
    peer: Peer = msgspec.field(default_factory=Peer)


class HttpResponse(msgspec.Struct, frozen=True):
    """A whole response, whose length is added by the protocol, or the beginning of a stream."""

    status: int
    content_type: str
    """The type is empty if there is no content."""
    body: bytes
    allow: str = ""
    """The path's allowed methods, for status 405."""
    headers: tuple[tuple[str, str], ...] = ()
    """Further header fields, with lower-case names."""
    is_shared: bool = True
    """Whether the response gets CORS headers, so that pages of allowed origins can read it: see `origins`."""
    chunks: AsyncGenerator[bytes, None] | None = None
    """Further pieces, each sent when it is ready. The receiver of the response must close this, even if the
    client has left.
    """


TEXT: Final = "text/plain; charset=utf-8"
JSON: Final = "application/json"


def text_response(status: int, line: str, allow: str = "") -> HttpResponse:
    return HttpResponse(status, TEXT, f"{line}\n".encode(), allow=allow)


def json_response(status: int, content: object, allow: str = "") -> HttpResponse:
    return HttpResponse(status, JSON, msgspec.json.encode(content), allow=allow)


def error_response(status: int, code: str, message: str, allow: str = "") -> HttpResponse:
    """Return a JSON error, with a `code` for programs."""
    return json_response(status, {"code": code, "message": message}, allow)


Exchange = Callable[[AsyncIterator[bytes]], AsyncGenerator[bytes, None]]
"""A bidirectional call: takes the client's messages and yields the responses. It may stop reading requests,
and is cancelled when the client leaves.
"""


class ConnectionProtocol(Protocol):
    """The protocol that an accepted connection passes its events to."""

    def data_received(self, data: bytes) -> None: ...

    def connection_lost(self) -> None: ...

    def flush(self) -> None:
        """Called when the socket is writable again."""

    def shut_down(self) -> None:
        """Finish the running requests and close."""


class ConnectionWriter(Protocol):
    """The writing side of a connection."""

    write_paused: bool
    peer: Peer

    def write(self, data: bytes) -> None: ...

    def close(self) -> None:
        """Close once what was written has left."""


class Socket(ConnectionWriter, Protocol):
    """What a protocol needs of its accepted connection."""

    stopping: bool

    def switch_to(self, protocol: ConnectionProtocol) -> None:
        """Pass all further events to this protocol."""

    async def drained(self) -> None:
        """Wait until the socket is writable."""

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def end_writing(self) -> None:
        """Shut down the sending half after the buffered output."""

    def start_timer(self) -> None:
        """The connection is closed unless the timer is started again, or cancelled, in time."""

    def cancel_timer(self) -> None: ...


_CORS: Final = (
    ("access-control-allow-headers", "accept, content-type, authorization"),
    ("access-control-allow-methods", "POST, GET, OPTIONS, PUT, DELETE"),
    ("access-control-allow-origin", "*"),
)
"""The CORS headers of etcd's default settings. `origins` has already refused other origins."""


def fields_of(response: HttpResponse) -> list[tuple[str, str]]:
    """The header fields of a plain response."""
    fields = list(_CORS) if response.is_shared else []
    if response.content_type:
        fields.append(("content-type", response.content_type))
    if response.chunks is None:
        fields.append(("content-length", str(len(response.body))))
    if response.allow:
        fields.append(("allow", response.allow))
    fields += response.headers
    return fields
