"""TLS between a socket and its connection, which is unaware of it.

Python's `ssl` does the cryptography, in memory. A handshake step may take a millisecond, so steps wait in a
`HandshakeQueue`: many new clients do not stall established ones. Threads would compete with a busy event loop
for the GIL. A client that does not speak TLS, or whose host name is not allowed, gets the reason in HTTP.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from etcray.gateway import unauthenticated_limits as limits
from etcray.gateway.tls.context import common_name_in, is_named, names_in
from etcray.gateway.tls.reload import ServerTls
from etcray.protocol import http2_frames as frames
from etcray.support.listening import peer_address
from etcray.support.tls_session import TlsSession

HANDSHAKE_SECONDS_MAX: Final = 10.0
"""The timeout of a TLS handshake, as in etcd."""
IDLE_SHARE: Final = 0.1
"""An event loop that is busy for less than this share of the time counts as idle."""
REFUSED_SECONDS: Final = 2.0
"""How long a refused client has to read the reason."""
_HANDSHAKE: Final = 0x16
"""The first byte of every TLS connection."""
_INADEQUATE_SECURITY: Final = 12
NOT_TLS: Final = "TLS: client sent an HTTP request to an HTTPS server; use https://"
NOT_ALLOWED: Final = "TLS: client certificate authentication failed; it names no host that is allowed"


def _reason(error: ssl.SSLError) -> str:
    """Describe a failed handshake for the log: OpenSSL's reason, and whose certificate is at fault."""
    name = error.reason or type(error).__name__
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"TLS: {name}: client certificate rejected: {error.verify_message}"
    if "_ALERT_" in name and ("CERTIFICATE" in name or name.endswith("UNKNOWN_CA")):
        return f"TLS: {name}: the client rejected the server certificate"
    return f"TLS: {name}"


class HandshakeQueue:
    """Handshakes that wait for their next step. Other work runs between two steps."""

    def __init__(self) -> None:
        self._waiting: deque[SecureConnection] = deque()
        """Bounded by the connections of a gateway."""
        self._took = 0.0
        """The duration of the last step, in seconds."""
        self._ended_at = 0.0
        self._used = 0.0
        """This thread's CPU time when the last step ended."""

    def add(self, connection: SecureConnection) -> None:
        self._waiting.append(connection)
        if len(self._waiting) == 1:
            asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        began_at = time.monotonic()
        if self._is_turn_of_others(began_at - self._ended_at):
            asyncio.get_running_loop().call_later(self._took, self._turn)
            return
        first = self._waiting[0]
        try:
            first.shake_hands()
        finally:
            self._waiting.popleft()
            self._ended_at, self._used = time.monotonic(), time.thread_time()
            self._took = self._ended_at - began_at
            if self._waiting:
                asyncio.get_running_loop().call_later(self._took / 2, self._turn)

    def _is_turn_of_others(self, passed: float) -> bool:
        """Whether the next step has to wait for other work. False if the loop was nearly idle since the last
        step.
        """
        is_wanted = time.thread_time() - self._used > IDLE_SHARE * passed
        return is_wanted and passed < limits.HANDSHAKES_PAUSE * self._took


class SecureConnection(asyncio.Protocol):
    """An asyncio protocol for the socket, and a transport for the connection above it."""

    def __init__(
        self,
        connection: asyncio.Protocol,
        server: ServerTls,
        queue: HandshakeQueue,
        on_refused: Callable[[str, str], None],
    ) -> None:
        """`on_refused` gets the reason, which is one of a fixed set of texts, and the client's address."""
        self._connection = connection
        self._on_refused = on_refused
        self._server = server
        self._allowed_hosts = server.settings.allowed_hostnames
        """The host names that a client's certificate may have; empty if any is allowed."""
        self._queue = queue
        self._address = ""
        self._loop = asyncio.get_running_loop()
        self._socket: asyncio.Transport | None = None
        self._session: TlsSession | None = None
        self._hello = b""
        """The client's first bytes. The session is created in the first queued step."""
        self._is_open = False
        """The handshake is over."""
        self._is_queued = False
        """The next handshake step is queued, and reading is paused until then."""
        self._is_reading_held = False
        """The connection above has paused reading."""
        self._has_said_goodbye = False
        self._is_refused = False
        """Further input is dropped."""
        self._timer: asyncio.TimerHandle | None = None

    # --- the socket's protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)  # uvloop's has the methods, not the base class
        self._address = peer_address(transport)
        self._timer = self._loop.call_later(HANDSHAKE_SECONDS_MAX, self.abort)
        self._connection.connection_made(cast(asyncio.Transport, self))

    def data_received(self, data: bytes) -> None:
        if self._is_refused:
            return
        if self._session is None and not self._is_queued and data[0] != _HANDSHAKE:
            self._refuse(NOT_TLS, is_http2=frames.PREFACE.startswith(data[:4]))
            return
        if self._session is None:
            self._hello += data
        else:
            self._session.feed(data)
        if self._is_open:
            self._pass_on()
        else:
            self._go_on_shaking_hands()

    def eof_received(self) -> bool:
        """An EOF without close_notify may be a truncation, so it is not passed on."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self._cancel_timer()
        self._socket = None
        self._connection.connection_lost(exc)

    def pause_writing(self) -> None:
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        self._connection.resume_writing()

    # --- the handshake ----------------------------------------------------------------------------

    def _go_on_shaking_hands(self) -> None:
        assert self._socket is not None, "something came from a socket that is gone"
        self._is_queued = True
        self._socket.pause_reading()
        self._queue.add(self)

    def shake_hands(self) -> None:
        """Advance the handshake as far as the received bytes allow."""
        self._is_queued = False
        if self._socket is None or self._socket.is_closing():
            return
        is_refused = False
        try:
            if self._session is None:
                self._session = TlsSession(self._server.context(), server_side=True)
                self._session.feed(self._hello)
                self._hello = b""
            self._is_open = self._session.handshake()
        except ssl.SSLError as error:
            is_refused = True
            self._on_refused(_reason(error), self._address)
        self._flush()  # including the alert for a refused client
        if is_refused:
            self._end_behind_answer()
            return
        if self._is_open:
            self._open()
        if not self.is_closing() and not self._is_reading_held:
            self._socket.resume_reading()

    def _open(self) -> None:
        assert self._session is not None, "the handshake is complete"
        self._cancel_timer()
        if self._allowed_hosts:
            names = names_in(cast(dict[str, object] | None, self._session.tls.getpeercert()))
            if not any(is_named(host, names) for host in self._allowed_hosts):
                self._refuse(NOT_ALLOWED, is_http2=self._session.tls.selected_alpn_protocol() == "h2")
                return
        self._pass_on()

    def _refuse(self, text: str, *, is_http2: bool) -> None:
        self._on_refused(text, self._address)
        if is_http2:
            reason = _INADEQUATE_SECURITY.to_bytes(4, "big") + text.encode()
            answer = frames.frame(frames.GOAWAY, 0, 0, bytes(4) + reason)
        else:
            head = "HTTP/1.0 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n"
            answer = f"{head}{text}\n".encode()
        if self._is_open:
            self.write(answer)
        elif self._socket is not None:
            self._socket.write(answer)
        self._say_goodbye()
        self._end_behind_answer()

    def _end_behind_answer(self) -> None:
        """A lingering close: with unread input, `close` sends a reset, which discards the answer."""
        assert self._socket is not None, "an answer to nobody"
        self._is_refused = True
        self._cancel_timer()
        self._timer = self._loop.call_later(REFUSED_SECONDS, self.abort)
        self._socket.write_eof()
        self._socket.resume_reading()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # --- what goes through ------------------------------------------------------------------------

    def _pass_on(self) -> None:
        """Decrypt all that was received."""
        session = self._session
        assert session is not None, "the handshake is complete"
        try:
            data = session.decrypt()
        except ssl.SSLError:
            self.abort()
            return
        if session.outgoing.pending:
            self._flush()
        if data:
            self._connection.data_received(data)
        if session.is_at_end and not self._connection.eof_received():
            self.close()

    def _flush(self) -> None:
        if self._socket is not None and self._session is not None:
            self._socket.write(self._session.outgoing.read())

    def _say_goodbye(self) -> None:
        if self._is_open and not self._has_said_goodbye:
            assert self._session is not None, "the handshake is complete"
            self._has_said_goodbye = True
            with suppress(ssl.SSLError):  # do not wait for the client's close_notify
                self._session.tls.unwrap()
            self._flush()

    # --- the connection's transport ---------------------------------------------------------------

    def write(self, data: bytes) -> None:
        if not data or self._has_said_goodbye or self._socket is None:
            return
        assert self._session is not None, "nothing is written before the client has spoken"
        self._socket.write(self._session.encrypt(data))

    def write_eof(self) -> None:
        if self._socket is not None:
            self._say_goodbye()
            self._socket.write_eof()

    def close(self) -> None:
        if self._socket is not None:
            self._say_goodbye()
            self._socket.close()

    def abort(self) -> None:
        if self._socket is not None:
            self._socket.abort()

    def is_closing(self) -> bool:
        return self._socket is None or self._socket.is_closing()

    def pause_reading(self) -> None:
        self._is_reading_held = True
        if self._socket is not None:
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._is_reading_held = False
        if self._socket is not None and not self._is_queued:
            self._socket.resume_reading()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "common_name":
            return (
                common_name_in(None if self._session is None else self._session.tls.getpeercert()) or default
            )
        return default if self._socket is None else self._socket.get_extra_info(name, default)
