"""Blocking calls to a member.

Each call has a connection to itself, so replies need no matching. A call that times out closes its
connection, so a late reply cannot reach another caller.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable
from typing import Final

from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.transport.direct.frames import Frame, FrameDecoder, FrameError, header
from etcray.transport.direct.handshake import Credentials
from etcray.transport.direct.sockets import dial
from etcray.transport.direct.tls import Wire
from etcray.transport.link import MemberUnreachableError
from etcray_storage.protocol.limits import STREAM_ANSWER_BYTES_MAX
from etcray_storage.protocol.types import MemberId

IDLE_MAX: Final = 2
"""Idle connections kept for each member."""

READ_BYTES: Final = 256 * 1024
_NUMBER: Final = 1


class MemberCalls:
    """A pool of connections to one member. Thread-safe."""

    def __init__(
        self,
        credentials: Credentials,
        member: MemberId,
        role: str,
        address: Callable[[], StreamAddress | None],
    ) -> None:
        """`address` is asked for each new connection."""
        self._credentials = credentials
        self._member = member
        self._role = role
        self._address = address
        self._lock = threading.Lock()
        self._idle: list[Wire] = []
        self._is_closed = False

    def call(self, kind: Kind, request: bytes, seconds: float) -> bytes:
        """Return the member's reply. Raises MemberUnreachableError, also if its handler failed."""
        connection = self._take()
        try:
            frame = self._exchange(connection, kind, request, time.monotonic() + seconds)
        except BaseException as error:
            connection.close()
            if isinstance(error, OSError | FrameError):
                raise MemberUnreachableError(str(error) or type(error).__name__) from error
            raise
        self._give_back(connection)
        if frame.kind == Kind.FAILED:
            raise MemberUnreachableError(frame.payload.decode(errors="replace"))
        return frame.payload

    def close(self) -> None:
        """Close the idle connections. Running calls continue, and close theirs when they end."""
        with self._lock:
            self._is_closed = True
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()

    def _take(self) -> Wire:
        with self._lock:
            while self._idle:
                connection = self._idle.pop()
                if _is_quiet(connection):
                    return connection
                connection.close()
        address = self._address()
        if address is None:
            raise MemberUnreachableError(f"the address of member {self._member:x} is not known yet")
        return dial(address, self._credentials, self._member, self._role)

    def _give_back(self, connection: Wire) -> None:
        with self._lock:
            if not self._is_closed and len(self._idle) < IDLE_MAX:
                self._idle.append(connection)
                return
        connection.close()

    def _exchange(self, connection: Wire, kind: Kind, request: bytes, deadline: float) -> Frame:
        connection.settimeout(max(0.001, deadline - time.monotonic()))
        connection.sendall(header(kind, _NUMBER, len(request)) + request)
        decoder = FrameDecoder(STREAM_ANSWER_BYTES_MAX)
        while True:
            connection.settimeout(max(0.001, deadline - time.monotonic()))
            data = connection.recv(READ_BYTES)
            if not data:
                raise ConnectionResetError("the member closed the connection")
            for frame in decoder.feed(data):
                if frame.number != _NUMBER or frame.kind not in (Kind.ANSWER, Kind.FAILED):
                    raise FrameError(f"unexpected frame type {frame.kind} in a response")
                return frame


def _is_quiet(connection: Wire) -> bool:
    """Whether an idle connection is still open. A closed one is readable."""
    try:
        connection.settimeout(0.0)
        connection.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return True
    except OSError:
        return False
    return False
