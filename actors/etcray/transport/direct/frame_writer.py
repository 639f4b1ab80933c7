"""The non-blocking sending side of a connection that several threads share.

The sending thread writes a frame to the socket at once. Bytes that the kernel does not take are queued in
order, and a temporary thread drains the queue. The connection is closed if the queue grows too large, or
makes no progress for too long.
"""

from __future__ import annotations

import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from etcray.protocol.methods import Kind
from etcray.support.tick_clock import TickClock
from etcray.transport.direct.frames import header
from etcray.transport.direct.tls import TlsSocket, Wire, raw_of
from etcray_storage.protocol.limits import MIB

STREAM_BACKLOG_BYTES_MAX: Final = 64 * MIB
"""Queued bytes above which the connection is closed. A single larger frame may be queued alone."""

STREAM_STALLED_SECONDS: Final = 5.0
"""A connection is closed if the peer takes no queued byte for this long."""


class FrameWriter:
    """Thread-safe. The socket's reader notices when the connection ends, and calls `close`.

    The socket must have no timeout: Python would wait that long for buffer space before each write, even with
    MSG_DONTWAIT.
    """

    def __init__(
        self,
        connection: Wire,
        on_drained: Callable[[], None] = lambda: None,
        stalled_seconds: float = STREAM_STALLED_SECONDS,
    ) -> None:
        """`on_drained` is called, without any lock, each time the queue becomes empty."""
        self._connection = raw_of(connection)
        self._encrypt = connection.encrypt if isinstance(connection, TlsSocket) else None
        self._on_drained = on_drained
        self._stalled_seconds = stalled_seconds
        self._lock = threading.Lock()
        """Held during non-blocking writes."""
        self._backlog: deque[memoryview] = deque()
        """While it is not empty, one drain thread runs, and no other thread writes."""
        self._backlog_bytes = 0
        self._is_cut = False

    @property
    def is_backed_up(self) -> bool:
        """Whether bytes are queued."""
        return bool(self._backlog)

    def send(self, kind: Kind, number: int, payload: bytes) -> None:
        """Send without blocking. On a broken connection the frame is dropped silently; the reader notices the
        break.
        """
        head = header(kind, number, len(payload))
        with self._lock:
            if self._is_cut:
                return
            if self._encrypt is not None:
                try:
                    head, payload = self._encrypt(head + payload), b""
                except OSError:
                    self._cut()
                    return
            size = len(head) + len(payload)
            if self._backlog:
                if self._backlog_bytes + size > STREAM_BACKLOG_BYTES_MAX:
                    self._cut()
                else:
                    self._keep(head, payload, 0)
                return
            try:
                sent = self._connection.sendmsg((head, payload), (), socket.MSG_DONTWAIT)
            except BlockingIOError:
                sent = 0
            except OSError:
                self._cut()
                return
            if sent == size:
                return
            self._keep(head, payload, sent)
        threading.Thread(target=self._drain, name="stream-drain", daemon=True).start()

    def cut(self) -> None:
        """End the connection, from any thread. Its reader wakes up, and closes it."""
        with self._lock:
            self._cut()

    def close(self) -> None:
        """Close the socket. Only the reader calls this, once."""
        with self._lock:
            self._cut()
            self._connection.close()

    def _cut(self) -> None:
        self._is_cut = True
        self._backlog.clear()
        self._backlog_bytes = 0
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)

    def _keep(self, head: bytes, payload: bytes, sent: int) -> None:
        """Queue the bytes after the first `sent`, without copying them."""
        for rest in (memoryview(head)[sent:], memoryview(payload)[max(0, sent - len(head)) :]):
            if len(rest):
                self._backlog.append(rest)
                self._backlog_bytes += len(rest)

    def _drain(self) -> None:
        clock, poll = TickClock(time.monotonic), select.poll()
        with self._lock:
            if self._is_cut:
                return
            poll.register(self._connection.fileno(), select.POLLOUT)
        while True:
            # Poll without the lock. If the socket is closed meanwhile, its descriptor may be reused, so
            # `_is_cut` is checked before any write.
            is_ready = clock.wait(lambda seconds: bool(poll.poll(seconds * 1_000)), self._stalled_seconds)
            with self._lock:
                if self._is_cut:
                    return
                if not is_ready or not self._write_backlog():
                    self._cut()
                    return
                if not self._backlog:
                    break
        self._on_drained()

    def _write_backlog(self) -> bool:
        """Write as much as the kernel takes. Returns False if the connection is broken."""
        try:
            while self._backlog:
                sent = self._connection.send(self._backlog[0], socket.MSG_DONTWAIT)
                self._backlog_bytes -= sent
                rest = self._backlog[0][sent:]
                if len(rest):
                    self._backlog[0] = rest
                    return True
                self._backlog.popleft()
        except BlockingIOError:
            return True
        except OSError:
            return False
        return True
