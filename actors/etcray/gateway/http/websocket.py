"""A WebSocket (RFC 6455) on a path of the JSON API: one call, whose messages go both ways at any time.

Over plain HTTP a stream's requests are read completely before its call begins. Here the client may keep
sending while responses arrive. Each client message, text or binary, is a JSON request. Each response is one
text message, with the JSON of one line of a stream's body. As in etcd's proxy, the request counts as a POST
to that path. A page that cannot set headers passes its token as `Sec-WebSocket-Protocol: Bearer, <token>`,
which becomes the metadata `authorization`. `origins` applies as over plain HTTP.

Opening: `http1` parses the request head, `read_handshake` validates it, and the application finds the call
for the path (404 without one). After the 101 a `WebSocket` replaces `Http1` on the connection. `wsproto`
handles the frames; the handshake is checked here because the head is already parsed.

Closing: either side sends a close frame, and the call is cancelled if it still runs. The codes are 1000 when
the call has ended, also after an error message; 1001 when the gateway stops; 1009 for a message above
`LIMITS.http_bytes`; 1013 when the gateway holds too many partial messages; 1011 for a bug; and `wsproto`'s
codes for invalid frames. Without the client's close frame, a lingering close follows after
`CLOSING_SECONDS_MAX`. The client cannot half-close.

Bounds: reading pauses while too many messages wait for the call (`limits.STREAM_MESSAGES_PENDING_MAX`,
`limits.STREAM_BYTES_PENDING_MAX`), and the call pauses while the socket is full. Reading also pauses while a
client does not read, so its pings cannot pile up replies. The gateway sends no pings: `vanished` finds dead
clients.
"""

from __future__ import annotations

import asyncio
import binascii
import logging
from collections import deque
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from etcray.gateway.http.http2 import Application
from etcray.gateway.http.lingering_close import LingeringClose
from etcray.gateway.http.messages import Exchange, Headers, HttpRequest, Socket
from etcray.gateway.http.peer import Peer
from etcray.gateway.http.request_head import HeaderFields
from etcray.gateway.request_limits import LIMITS
from etcray_storage.protocol import limits

logger = logging.getLogger(__name__)

CLOSING_SECONDS_MAX: Final = 1.0
_VERSION: Final = b"13"
_KEY_BYTES: Final = 16
_TOKEN_PROTOCOL: Final = "Bearer"


class HandshakeError(Exception):
    """The request asks for a WebSocket, but not as RFC 6455 (section 4.2.1) says."""


def asks_for_websocket(method: str, headers: Headers) -> bool:
    return method == "GET" and "websocket" in _tokens(headers, "upgrade", lower=True)


def read_handshake(target: str, headers: Headers, peer: Peer) -> tuple[HttpRequest, list[tuple[str, str]]]:
    """The request as the application sees it, and the headers of the 101. Raise `HandshakeError`."""
    if "upgrade" not in _tokens(headers, "connection", lower=True):
        raise HandshakeError("no Connection: Upgrade")
    if headers.get("sec-websocket-version") != _VERSION:
        raise HandshakeError("Sec-WebSocket-Version is not 13")
    if headers.get("host") is None:
        raise HandshakeError("no Host")
    key = headers.get("sec-websocket-key") or b""
    try:
        key_bytes = len(binascii.a2b_base64(key, strict_mode=True))
    except ValueError:
        key_bytes = 0
    if key_bytes != _KEY_BYTES:
        raise HandshakeError("Sec-WebSocket-Key is not the base64 of 16 bytes")
    fields = [
        ("upgrade", "websocket"),
        ("connection", "Upgrade"),
        ("sec-websocket-accept", generate_accept_token(key).decode()),
    ]
    protocols = _tokens(headers, "sec-websocket-protocol")
    if protocols[:1] == [_TOKEN_PROTOCOL]:
        fields.append(("sec-websocket-protocol", _TOKEN_PROTOCOL))
        if len(protocols) == 2:
            others = [(name, value) for name, value in headers.items() if name != "authorization"]
            token = f"{_TOKEN_PROTOCOL} {protocols[1]}".encode("latin-1")
            headers = HeaderFields([*others, ("authorization", token)])
    return HttpRequest("POST", target, b"", headers, peer=peer), fields


def _tokens(headers: Headers, name: str, *, lower: bool = False) -> list[str]:
    """The comma-separated values of a header, which may be there several times."""
    text = ",".join(value.decode("latin-1") for field, value in headers.items() if field == name)
    return [token.strip() for token in (text.lower() if lower else text).split(",")]


class WebSocket:
    """The protocol of a connection after the 101. Creating it, on the event loop, starts the call."""

    def __init__(self, owner: Socket, application: Application, exchange: Exchange) -> None:
        self._owner = owner
        self._application = application
        self._exchange = exchange
        self._frames = Connection(ConnectionType.SERVER)
        self._deaf = False
        """An invalid frame arrived, so further input is ignored."""
        self._message = bytearray()
        """The received part of an incomplete message. Counted by `Application.hold`."""
        self._pending: deque[bytes] = deque()
        """Whole messages that the call has not taken yet."""
        self._pending_bytes = 0
        self._arrived = asyncio.Event()
        loop = asyncio.get_running_loop()
        self._leaving: asyncio.TimerHandle | None = None
        self._call: asyncio.Task[None] | None = loop.create_task(self._answer())

    # --- bytes in ---------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if not self._deaf and self._frames.state is not ConnectionState.CLOSED:
            self._frames.receive_data(data)
            self._advance()

    def _advance(self) -> None:
        """Process frames until the call's queue is full. The rest stays in the library's buffer."""
        for event in self._frames.events():
            if isinstance(event, CloseConnection):
                self._close_received(event)
                return
            if self._frames.state is not ConnectionState.OPEN:
                continue  # we have closed: only the client's close frame matters
            if isinstance(event, TextMessage):
                self._part_received(event.data.encode(), end=event.message_finished)
            elif isinstance(event, BytesMessage):
                self._part_received(bytes(event.data), end=event.message_finished)
            elif isinstance(event, Ping):
                self._owner.write(self._frames.send(event.response()))
            if self._full:
                self._owner.pause_reading()
                return

    def _part_received(self, part: bytes, *, end: bool) -> None:
        if len(self._message) + len(part) > LIMITS.http_bytes:
            self._close(CloseReason.MESSAGE_TOO_BIG, "message is too large")
            return
        if not self._application.hold(len(part)):
            self._close(CloseReason.TRY_AGAIN_LATER, "too many requests")
            return
        self._message += part
        if end:
            message = bytes(self._message)
            self._forget_message()
            self._pending.append(message)
            self._pending_bytes += len(message)
            self._arrived.set()

    def _close_received(self, event: CloseConnection) -> None:
        """Handle the client's close frame, or an invalid frame."""
        state = self._frames.state
        if state is ConnectionState.OPEN:
            self._deaf = True
            self._close(event.code, event.reason or "")
            return
        self._end_call()
        if state is ConnectionState.REMOTE_CLOSING:
            self._owner.write(self._frames.send(event.response()))
        self._owner.close()

    @property
    def _full(self) -> bool:
        many = len(self._pending) >= limits.STREAM_MESSAGES_PENDING_MAX
        return many or self._pending_bytes > limits.STREAM_BYTES_PENDING_MAX

    # --- the call ---------------------------------------------------------------------------------

    async def _requests(self) -> AsyncIterator[bytes]:
        while True:
            while self._pending:
                was_full = self._full
                message = self._pending.popleft()
                self._pending_bytes -= len(message)
                if was_full and not self._full:
                    self._owner.resume_reading()
                    self._advance()
                yield message
            self._arrived.clear()
            await self._arrived.wait()

    async def _answer(self) -> None:
        code = CloseReason.NORMAL_CLOSURE
        try:
            async with aclosing(self._exchange(self._requests())) as responses:
                async for response in responses:
                    if self._frames.state is not ConnectionState.OPEN:
                        return
                    self._owner.write(self._frames.send(TextMessage(data=response.decode())))
                    await self._owner.drained()
        except Exception:
            logger.critical("a call over a WebSocket failed", exc_info=True)
            code = CloseReason.INTERNAL_ERROR
        self._call = None
        self._close(code)

    # --- the end ----------------------------------------------------------------------------------

    def _close(self, code: int, reason: str = "") -> None:
        """End the call and send a close frame, once. The client's reply closes the connection."""
        self._end_call()
        if self._frames.state is ConnectionState.OPEN:
            self._owner.write(self._frames.send(CloseConnection(code=code, reason=reason)))
            self._leaving = asyncio.get_running_loop().call_later(CLOSING_SECONDS_MAX, self._leave)
            self._owner.resume_reading()

    def _leave(self) -> None:
        """Start a lingering close, because the client may not have read the close frame yet."""
        self._owner.switch_to(LingeringClose(self._owner))

    def _end_call(self) -> None:
        self._forget_message()
        self._pending.clear()
        self._pending_bytes = 0
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _forget_message(self) -> None:
        self._application.let_go(len(self._message))
        self._message = bytearray()

    def connection_lost(self) -> None:
        self._end_call()
        if self._leaving is not None:
            self._leaving.cancel()

    def flush(self) -> None:
        """Answers are written at once."""

    def shut_down(self) -> None:
        self._close(CloseReason.GOING_AWAY)
