"""TLS over memory buffers, for connections that do their own socket I/O."""

from __future__ import annotations

import ssl
from typing import Final

RECORD_BYTES: Final = 16 * 1024
"""The most plaintext that one TLS record holds."""


class TlsSession:
    """One end of a TLS connection. Not thread-safe. Its methods raise ssl.SSLError."""

    __slots__ = ("_incoming", "feed", "is_at_end", "outgoing", "tls")

    def __init__(self, context: ssl.SSLContext, *, server_side: bool) -> None:
        self._incoming: Final = ssl.MemoryBIO()
        self.feed: Final = self._incoming.write
        """Takes the bytes that the socket received."""
        self.outgoing: Final = ssl.MemoryBIO()
        """Handshake messages and alerts that the caller has to send, also after an error."""
        self.tls: Final = context.wrap_bio(self._incoming, self.outgoing, server_side=server_side)
        self.is_at_end = False
        """The peer has sent close_notify."""

    def handshake(self) -> bool:
        """Advance the handshake as far as the received bytes allow. Returns whether it is complete."""
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def decrypt(self) -> bytes:
        """Return the plaintext of all complete records received so far."""
        tls, incoming = self.tls, self._incoming
        pieces: list[bytes] = []
        try:
            while incoming.pending or tls.pending():
                piece = tls.read(RECORD_BYTES)
                if not piece:
                    self.is_at_end = True
                    break
                pieces.append(piece)
        except ssl.SSLWantReadError:
            pass  # the rest of a record has not arrived
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def encrypt(self, data: bytes) -> bytes:
        """Return the records to send. They must be sent in the order of the calls."""
        written = self.tls.write(data)
        while written < len(data):
            written += self.tls.write(memoryview(data)[written:])
        return self.outgoing.read()
