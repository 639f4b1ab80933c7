"""Calls between copies of the history. Ray carries them, one request and one response of bytes each.

If the cluster uses TLS, the bytes are TLS records, as between members: Ray may not encrypt. The handshake
takes one more call, and any failure starts a new session.
"""

from __future__ import annotations

import os
import ssl
import threading
from collections.abc import Callable
from typing import Final

from etcray.protocol.spec import Authority
from etcray.transport.direct.tls import READ_BYTES, context_of

SESSION_ID_BYTES: Final = 16
SESSIONS_MAX: Final = 16
"""The most TLS sessions that one copy serves. Beyond it, the least recently used session is dropped."""

Exchange = Callable[[bytes, float], bytes]
"""Gives bytes to another copy's `PeerServer.exchange`, with a timeout. Raises PeerUnreachableError."""


class PeerUnreachableError(Exception):
    """Another copy of the history did not answer."""


class _Session:
    """One end of a TLS connection without a socket. Its methods raise ssl.SSLError."""

    def __init__(self, authority: Authority, *, listens: bool) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = context_of(authority, listens=listens)
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=listens)

    def receive(self, records: bytes) -> bytes:
        """Decrypt TLS records and return their message, which is empty during the handshake."""
        self._incoming.write(records)
        pieces = []
        try:
            while piece := self._tls.read(READ_BYTES):
                pieces.append(piece)
        except ssl.SSLWantReadError:
            pass
        return b"".join(pieces)

    def send(self, message: bytes) -> bytes:
        """Return the TLS records to send: any pending handshake records, then the encrypted message."""
        view = memoryview(message)
        while view:
            view = view[self._tls.write(view) :]
        return self._outgoing.read()


class PeerServer:
    """Thread-safe."""

    def __init__(self, authority: Authority | None, answer: Callable[[bytes], bytes]) -> None:
        self._authority = authority
        self._answer = answer
        self._sessions: dict[bytes, _Session] = {}
        self._lock = threading.Lock()

    def exchange(self, data: bytes) -> bytes:
        """Answer a call from another copy. Returns empty bytes if there is no answer, as after a TLS
        error."""
        if self._authority is None:
            return self._answer(data)
        name, records = data[:SESSION_ID_BYTES], data[SESSION_ID_BYTES:]
        with self._lock:
            session = self._sessions.pop(name, None) or _Session(self._authority, listens=True)
        try:
            request = session.receive(records)
            response = session.send(request and self._answer(request))
        except ssl.SSLError:
            return b""
        with self._lock:
            self._sessions[name] = session
            if len(self._sessions) > SESSIONS_MAX:
                del self._sessions[next(iter(self._sessions))]
        return response


class PeerLink:
    """Thread-safe; one call runs at a time."""

    def __init__(self, authority: Authority | None, exchange: Exchange) -> None:
        self._authority = authority
        self.exchange: Final = exchange
        self._session: tuple[bytes, _Session] | None = None
        self._lock = threading.Lock()

    def call(self, request: bytes, seconds: float) -> bytes:
        """Raises PeerUnreachableError."""
        if not self._lock.acquire(timeout=seconds):
            raise PeerUnreachableError("it has not answered an earlier call")
        try:
            if self._authority is None:
                response = self.exchange(request, seconds)
            else:
                response = self._call_encrypted(self._authority, request, seconds)
        except ssl.SSLError as error:
            raise PeerUnreachableError(f"TLS failed: {error}") from error
        finally:
            self._lock.release()
        if not response:
            raise PeerUnreachableError("it is not open, or has refused the TLS session")
        return response

    def _call_encrypted(self, authority: Authority, request: bytes, seconds: float) -> bytes:
        known, self._session = self._session, None
        name, session = known or (os.urandom(SESSION_ID_BYTES), _Session(authority, listens=False))
        if known is None:
            session.receive(b"")
            session.receive(self.exchange(name + session.send(b""), seconds))
        response = session.receive(self.exchange(name + session.send(request), seconds))
        self._session = (name, session) if response else None
        return response
