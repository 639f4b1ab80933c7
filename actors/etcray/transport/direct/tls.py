"""TLS for a connection between hosts that several threads share.

An OpenSSL socket may be used by only one thread at a time, so OpenSSL works on memory buffers here. Senders
encrypt and write under the lock of the `frame_writer`, which keeps records in order; one thread reads. Both
ends present the certificate of the cluster's CA. They trust only that CA, and so also the `--auto-tls`
certificates that it has issued.
"""

from __future__ import annotations

import os
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Final

from etcray.protocol.spec import Authority
from etcray.support.tls_session import TlsSession

READ_BYTES: Final = 64 * 1024
ANY_TIME: Final = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME, so that a host with a wrong clock can still connect."""


class TlsSocket:
    """The socket methods that the transport uses, with TLS."""

    def __init__(self, connection: socket.socket, authority: Authority, *, listens: bool) -> None:
        self.raw: Final = connection
        self._session = TlsSession(context_of(authority, listens=listens), server_side=listens)
        self._lock = threading.Lock()
        """Held during each call to OpenSSL."""
        self._is_over = False

    def shake(self, seconds: float) -> None:
        """Complete the handshake; call this first. Raises OSError, also if the peer's certificate is not
        trusted.
        """
        deadline = time.monotonic() + seconds
        is_done = False
        while not is_done:
            self.raw.settimeout(max(0.001, deadline - time.monotonic()))
            try:
                is_done = self._session.handshake()
            finally:
                if records := self._session.outgoing.read():  # includes the alert after a failure
                    self.raw.sendall(records)
            if not is_done:
                if not (data := self.raw.recv(READ_BYTES)):
                    raise ConnectionResetError("the connection was closed")
                self._session.feed(data)

    def encrypt(self, data: bytes) -> bytes:
        """Return the records for this data. They must be sent in order. Raises OSError."""
        with self._lock:
            return self._session.encrypt(data)

    def sendall(self, data: bytes) -> None:
        self.raw.sendall(self.encrypt(data))

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Return all plaintext that has arrived, whatever `size` is. With MSG_PEEK the result only shows
        whether anything has arrived.
        """
        if flags & socket.MSG_PEEK:
            return self.raw.recv(size, flags)
        while not (data := self._decrypt()) and not (self._is_over or self._session.is_at_end):
            received = self.raw.recv(READ_BYTES)
            if received:
                with self._lock:
                    self._session.feed(received)
            else:
                self._is_over = True
        return data

    def _decrypt(self) -> bytes:
        with self._lock:
            return self._session.decrypt()

    def settimeout(self, seconds: float | None) -> None:
        self.raw.settimeout(seconds)

    def close(self) -> None:
        self.raw.close()


Wire = socket.socket | TlsSocket
"""A connection, with or without TLS."""


def raw_of(connection: Wire) -> socket.socket:
    return connection.raw if isinstance(connection, TlsSocket) else connection


@cache
def context_of(authority: Authority, *, listens: bool) -> ssl.SSLContext:
    """Return the SSL context that all connections of one side share."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if listens else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # addresses change, and only the cluster has the CA's key
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags = ssl.VerifyFlags(context.verify_flags | ANY_TIME)
    context.load_verify_locations(cadata=authority.cert)
    if listens:
        context.num_tickets = 0  # an idle connection must have nothing to read
    with _readable_once(authority.cert) as cert, _readable_once(authority.key) as key:
        context.load_cert_chain(cert, key)
    return context


@contextmanager
def _readable_once(text: str) -> Iterator[str]:
    """Yield the path of a pipe that holds the text. Python loads keys only from paths, and a pipe keeps them
    off the disk. A key or certificate is far smaller than a pipe's buffer.
    """
    reader, writer = os.pipe()
    try:
        with open(writer, "w") as pipe:
            pipe.write(text)
        yield f"/proc/self/fd/{reader}"
    finally:
        os.close(reader)
