"""The asyncio client's connections, one per endpoint, made when they are first needed. `blocking_channels`
is the twin; here the event loop attends to the sockets."""

from __future__ import annotations

import asyncio
import math
import socket
import time
from collections.abc import Callable
from typing import Self, cast

from etcray.client.core.http2 import Call, Http2, Metadata, nobody
from etcray.client.core.sockets import (
    STREAM_CONNECT_SECONDS_MAX,
    Address,
    authority,
    connect_seconds,
    host_and_port,
    known_addresses,
    open_socket,
    scheme,
)
from etcray.client.core.tls import Tls, explain, reach_after, server_name
from etcray.client.errors import CallError, Reach
from etcray.protocol.http2_frames import Fault
from etcray_storage.errors import Code


class Connection(asyncio.Protocol):
    """One socket, on which all tasks call. What is sent in one turn of the loop leaves in one write."""

    def __init__(self, endpoint: str, tls: Tls) -> None:
        self._loop = asyncio.get_running_loop()
        self._endpoint = endpoint
        self._tls = tls
        self._http2 = Http2(authority(endpoint), time.monotonic(), scheme(endpoint))
        self._transport: asyncio.Transport | None = None
        self._loss = ""
        """Why the connection has ended."""
        self._is_told = asyncio.Event()
        """The server has greeted, or the connection has ended."""
        self._flush_comes = False
        self._looking: asyncio.TimerHandle | None = None
        """For a server that is silent, while there are calls."""

    async def open(self, address: Address) -> None:
        """Return when the server has greeted. Raises OSError, `CallError`."""
        context = self._tls.context(self._endpoint)
        connected = open_socket(address)
        connected.setblocking(False)
        try:
            await self._loop.sock_connect(connected, address[-1])
        except BaseException:
            connected.close()
            raise
        name = None if context is None else server_name(self._endpoint)
        await self._loop.create_connection(lambda: self, sock=connected, ssl=context, server_hostname=name)
        await self._is_told.wait()
        if self._loss:
            raise CallError(Code.UNAVAILABLE, self._loss, Reach.NOBODY)

    @property
    def is_usable(self) -> bool:
        """Whether a call can begin here."""
        return self._http2.is_usable

    def begin(self, call: Call, request: bytes | None = None) -> None:
        """With its only request, if there is just one. Raises `CallError`."""
        if not self._http2.is_usable:
            raise CallError(Code.UNAVAILABLE, self._loss or "the server is shutting down", Reach.NOBODY)
        self._http2.begin(call, time.monotonic())
        if request is not None:
            self._http2.send(call, request, is_last=True)
        self._flush_soon()
        if self._looking is None:
            self._look_after_silence()

    def send(self, call: Call, request: bytes, *, is_last: bool) -> None:
        self._http2.send(call, request, is_last=is_last)
        self._flush_soon()

    async def answer(self, call: Call, until: float) -> bytes:
        """The only message of a complete answer. Raises `CallError`."""
        await self._wait(call, until, lambda: call.is_over)
        if call.failure is None and call.messages:
            return self._http2.take(call)
        raise call.failure or CallError(Code.INTERNAL, "the response has no message", Reach.OPEN)

    async def next_message(self, call: Call, until: float) -> bytes | None:
        """None at the end. Raises `CallError`."""
        await self._wait(call, until, lambda: bool(call.messages) or call.is_over)
        if call.messages:
            message = self._http2.take(call)
            self._flush_soon()
            return message
        if call.failure is not None:
            raise call.failure
        return None

    def cancel(self, call: Call) -> None:
        """Whoever waits for its answer is told."""
        self._http2.cancel(call)
        self._flush_soon()

    def close(self) -> None:
        """All calls end."""
        self._lose("the client was closed")

    async def _wait(self, call: Call, until: float, is_enough: Callable[[], bool]) -> None:
        """Cancels the call if the time is up before, or if the task is cancelled."""
        changed = asyncio.Event()
        call.changed = changed.set
        try:
            async with asyncio.timeout(None if until == math.inf else until - time.monotonic()):
                while not is_enough():
                    changed.clear()
                    await changed.wait()
        except TimeoutError:
            failure = CallError(Code.DEADLINE_EXCEEDED, "timed out waiting for a response", call.reach)
            self.cancel(call)
            raise failure from None
        except BaseException:
            self.cancel(call)
            raise
        finally:
            call.changed = nobody

    # --- the socket -------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's has the methods, not the base class
        self._flush()

    def data_received(self, data: bytes) -> None:
        try:
            self._http2.received(data, time.monotonic())
        except Fault as fault:
            self._lose(fault.text)
            return
        if self._http2.is_greeted:
            self._is_told.set()
        self._flush()
        if self._http2.is_done:
            self._lose("the server is shutting down")

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._lose(explain(exc) if exc else "the server has closed the connection")

    def _flush_soon(self) -> None:
        if not self._flush_comes:
            self._flush_comes = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_comes = False
        out = self._http2.out
        if out and self._transport is not None:
            self._transport.write(bytes(out))
            out.clear()

    def _look_after_silence(self) -> None:
        self._looking = None
        try:
            seconds = self._http2.look_after_silence(time.monotonic())
        except Fault as fault:
            self._lose(fault.text)
            return
        self._flush()
        if not self._http2.is_idle:
            self._looking = self._loop.call_later(seconds, self._look_after_silence)

    def _lose(self, reason: str) -> None:
        if not self._loss:
            self._loss = reason
            self._http2.lose(reason)
            self._is_told.set()
        if self._looking is not None:
            self._looking.cancel()
            self._looking = None
        if self._transport is not None:
            self._transport.abort()


class Stream:
    """A call whose messages go both ways. Iterate it for the server's."""

    def __init__(self, connection: Connection, call: Call, until: float) -> None:
        self._connection, self._call, self._until = connection, call, until
        self.failed: Callable[[CallError], object] = _ignore
        """To be told why it ended, by whoever iterates it."""

    def send(self, request: bytes, *, is_last: bool = False) -> None:
        self._connection.send(self._call, request, is_last=is_last)

    def cancel(self) -> None:
        self._connection.cancel(self._call)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        """Raises `CallError`."""
        message = await self._connection.next_message(self._call, self._until)
        if message is None:
            raise StopAsyncIteration
        return message


def _ignore(_error: CallError) -> None:
    """There is no token that could be the reason."""


async def _connect(endpoint: str, tls: Tls) -> Connection | CallError:
    """To the first of its addresses that answers."""
    loop = asyncio.get_running_loop()
    addresses, reason = known_addresses(endpoint), ""
    if not addresses:
        host, port = host_and_port(endpoint)
        try:
            addresses = [*await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        except OSError as error:
            return CallError(Code.UNAVAILABLE, f"cannot resolve {host}: {error}", Reach.NOBODY)
    for address in addresses:
        connection = Connection(endpoint, tls)
        try:
            async with asyncio.timeout(connect_seconds(endpoint)):
                await connection.open(address)
        except CallError as error:
            reason = error.message
        except OSError as error:
            reason = explain(error) or "it is not a gRPC server"
        else:
            return connection
        connection.close()
    return CallError(Code.UNAVAILABLE, f"cannot connect to {endpoint}: {reason}", reach_after(reason))


class AsyncChannels:
    """Belongs to the event loop that first uses it."""

    has_user = False
    """Whether its calls say who asks."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._newest: dict[str, asyncio.Task[Connection | CallError]] = {}
        """Whoever comes while a connection is being made waits for the same one."""

    async def call(
        self, endpoint: str, path: str, request: bytes, seconds: float, metadata: Metadata = ()
    ) -> bytes:
        """Raises `CallError`."""
        until = time.monotonic() + seconds
        call = Call(path, metadata)
        connection = await self._connection(endpoint, until)
        connection.begin(call, request)
        return await connection.answer(call, until)

    async def stream(
        self, endpoint: str, path: str, metadata: Metadata = (), seconds: float = math.inf
    ) -> Stream:
        """Begin a call whose messages go both ways. Raises `CallError`."""
        now = time.monotonic()
        call = Call(path, metadata)
        connection = await self._connection(endpoint, now + min(seconds, STREAM_CONNECT_SECONDS_MAX))
        connection.begin(call)
        return Stream(connection, call, now + seconds)

    async def token(self, _endpoint: str, _seconds: float) -> Metadata:
        """Tells who asks: nobody in particular."""
        return ()

    def was_refused(self, _token: Metadata, _message: str) -> bool:
        """Whether another token may help."""
        return False

    async def close(self) -> None:
        made, self._newest = [*self._newest.values()], {}
        for task in made:
            task.cancel()
        if made:
            await asyncio.wait(made)
        for task in made:
            found = None if task.cancelled() else task.result()
            if isinstance(found, Connection):
                found.close()
        await asyncio.sleep(0)  # in which the loop closes the sockets

    async def _connection(self, endpoint: str, until: float) -> Connection:
        newest = self._newest.get(endpoint)
        if newest is None or (newest.done() and not _is_usable(newest.result())):
            newest = self._newest[endpoint] = asyncio.create_task(
                _connect(endpoint, self._tls), name="etcray-connect"
            )
        try:
            async with asyncio.timeout(until - time.monotonic()):
                found = await asyncio.shield(newest)
        except TimeoutError:
            found = CallError(Code.DEADLINE_EXCEEDED, f"timed out connecting to {endpoint}", Reach.NOBODY)
        if isinstance(found, CallError):
            raise CallError(*found.args)
        return found


def _is_usable(found: Connection | CallError) -> bool:
    return isinstance(found, Connection) and found.is_usable
