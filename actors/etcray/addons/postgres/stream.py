"""A client's socket as a stream of messages, with flow control in both directions."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable
from typing import Final, cast

from etcray.addons.postgres.messages import INT32, PROTOCOL_VIOLATION, PostgresError
from etcray.gateway.http import vanished
from etcray.gateway.http.listener import Traffic
from etcray.support.listening import peer_address
from etcray_storage.protocol.limits import KIB

BUFFER_BYTES: Final = 64 * KIB
"""Reading pauses above this, unless a longer message is awaited. Output is flushed at this size."""
TURN_SECONDS: Final = 0.002
"""A session with many pipelined messages yields the event loop after this time."""


class Stream(asyncio.Protocol):
    """A connection that one task reads and writes. The task is cancelled when the connection is lost."""

    def __init__(self, traffic: Traffic, on_open: Callable[[Stream], asyncio.Task[None]]) -> None:
        self._traffic = traffic
        self._on_open = on_open
        self._task: asyncio.Task[None] | None = None
        self.transport: asyncio.Transport
        self.address = ""
        self._input = bytearray()
        self._wanted = 0
        self._output = bytearray()
        self._arrived = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()
        self._turn_ends_at = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called a second time when TLS begins."""
        self.transport = cast(asyncio.Transport, transport)
        if self._task is None:
            self.address = peer_address(transport)
            sock = transport.get_extra_info("socket")
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            vanished.probe(sock)
            self._task = self._on_open(self)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._task is not None:
            self._task.cancel()

    def data_received(self, data: bytes) -> None:
        self._traffic.received_bytes += len(data)
        self._input += data
        self._arrived.set()
        if len(self._input) > self._wanted + BUFFER_BYTES:
            self.transport.pause_reading()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    @property
    def has_input(self) -> bool:
        return bool(self._input)

    async def read(self, size: int) -> bytes:
        self._wanted = size
        while len(self._input) < size:
            self._arrived.clear()
            if not self.transport.is_closing():
                self.transport.resume_reading()
            await self._arrived.wait()
            self._turn_ends_at = time.monotonic() + TURN_SECONDS
        data = bytes(self._input[:size])
        del self._input[:size]
        return data

    async def read_body(self, bytes_max: int) -> bytes:
        """The message body after its length. Raises a fatal PostgresError."""
        size = INT32.unpack(await self.read(4))[0] - 4
        if not 0 <= size <= bytes_max:
            text = f"invalid message length: at most {bytes_max} bytes are allowed"
            raise PostgresError(PROTOCOL_VIOLATION, text, is_fatal=True)
        return await self.read(size)

    def write(self, data: bytes) -> None:
        self._output += data

    def flush(self) -> None:
        if self._output and not self.transport.is_closing():
            self._traffic.sent_bytes += len(self._output)
            self.transport.write(bytes(self._output))
        self._output.clear()

    async def pace(self) -> None:
        """Call between units of work. Applies backpressure from a slow client, and yields the event loop."""
        if len(self._output) >= BUFFER_BYTES:
            self.flush()
        await self._writable.wait()
        if time.monotonic() > self._turn_ends_at:
            await asyncio.sleep(0)
            self._turn_ends_at = time.monotonic() + TURN_SECONDS
