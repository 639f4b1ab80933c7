"""The asyncio client's connections: one per endpoint, opened on first use. `sync.channels` is the blocking
counterpart."""

from __future__ import annotations

import asyncio
import math
import socket
import time
from collections.abc import Callable
from typing import Self, cast

from etcray.client.aio.loops import PerLoop, Tasks
from etcray.client.core.http2 import Call, Http2, Metadata, no_listener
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
    """One socket, shared by all tasks. The requests of one event loop iteration are sent in one write."""

    def __init__(self, endpoint: str, tls: Tls, opened: set[Connection]) -> None:
        """It is in `opened` for as long as it has a socket."""
        self._loop = asyncio.get_running_loop()
        self._opened = opened
        self._endpoint = endpoint
        self._tls = tls
        self._http2 = Http2(authority(endpoint), time.monotonic(), scheme(endpoint))
        self._transport: asyncio.Transport | None = None
        self._loss = ""
        """Why the connection has ended."""
        self._is_settled = asyncio.Event()
        """Set when the server's preface has arrived, or the connection has ended."""
        self._is_flush_scheduled = False
        self._keepalive_timer: asyncio.TimerHandle | None = None
        """The timer of the keepalive check. It runs while a call or a ping is under way."""

    async def open(self, address: Address) -> None:
        """Connect, and wait for the server's preface. Raises OSError, `CallError`."""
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
        await self._is_settled.wait()
        if self._loss:
            raise CallError(Code.UNAVAILABLE, self._loss, Reach.NOT_RECEIVED)

    @property
    def is_usable(self) -> bool:
        """Whether a call can begin here."""
        return self._http2.is_usable

    def begin(self, call: Call, request: bytes | None = None) -> None:
        """Start a call. Pass `request` for a unary one. Raises `CallError`."""
        if not self._http2.is_usable:
            raise CallError(Code.UNAVAILABLE, self._loss or "the server is shutting down", Reach.NOT_RECEIVED)
        self._http2.begin(call, time.monotonic())
        if request is not None:
            self._http2.send(call, request, is_last=True)
        self._flush_soon()
        if self._keepalive_timer is None:
            self._check_keepalive()

    def send(self, call: Call, request: bytes, *, is_last: bool) -> None:
        self._http2.send(call, request, is_last=is_last)
        self._flush_soon()

    async def answer(self, call: Call, until: float) -> bytes:
        """Wait for the response of a unary call. Raises `CallError`."""
        await self._wait(call, until, lambda: call.is_over)
        if call.failure is None and call.messages:
            return self._http2.take(call)
        raise call.failure or CallError(Code.INTERNAL, "the response has no message", Reach.UNKNOWN)

    async def next_message(self, call: Call, until: float) -> bytes | None:
        """Wait for the next response message; None at the end of the stream. Raises `CallError`."""
        await self._wait(call, until, lambda: bool(call.messages) or call.is_over)
        if call.messages:
            message = self._http2.take(call)
            self._flush_soon()
            return message
        if call.failure is not None:
            raise call.failure
        return None

    def cancel(self, call: Call) -> None:
        """Cancel the call, and wake the task that waits for it."""
        self._http2.cancel(call)
        self._flush_soon()
        if self._keepalive_timer is not None:  # a ping may be due earlier now
            self._keepalive_timer.cancel()
            self._check_keepalive()

    def close(self) -> None:
        """Close the socket, and fail all calls."""
        self._lose("the client was closed")

    async def _wait(self, call: Call, until: float, is_enough: Callable[[], bool]) -> None:
        """Wait until `is_enough()`. A timeout, or the cancellation of the task, cancels the call."""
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
            call.changed = no_listener

    # --- the socket -------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's has the methods, not the base class
        self._opened.add(self)
        self._flush()

    def data_received(self, data: bytes) -> None:
        try:
            self._http2.received(data, time.monotonic())
        except Fault as fault:
            self._lose(fault.text)
            return
        if self._http2.has_preface:
            self._is_settled.set()
        self._flush()
        if self._http2.is_done:
            self._lose("the server is shutting down")

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._opened.discard(self)
        self._lose(explain(exc) if exc else "the server has closed the connection")

    def _flush_soon(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        out = self._http2.out
        if out and self._transport is not None:
            self._transport.write(bytes(out))
            out.clear()

    def _check_keepalive(self) -> None:
        self._keepalive_timer = None
        try:
            seconds = self._http2.check_keepalive(time.monotonic())
        except Fault as fault:
            self._lose(fault.text)
            return
        self._flush()
        if not self._http2.is_idle:
            self._keepalive_timer = self._loop.call_later(seconds, self._check_keepalive)

    def _lose(self, reason: str) -> None:
        if not self._loss:
            self._loss = reason
            self._http2.lose(reason)
            self._is_settled.set()
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
            self._keepalive_timer = None
        if self._transport is not None:
            self._transport.abort()


class Stream:
    """A bidirectional streaming call. Iterating over it yields the server's messages."""

    def __init__(self, connection: Connection, call: Call, until: float) -> None:
        self._connection, self._call, self._until = connection, call, until
        self.failed: Callable[[CallError], object] = _ignore
        """The reader calls this with the error that ended the stream, so that a refused token is dropped."""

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
    """A client without a user has no token to drop."""


async def _connect(endpoint: str, tls: Tls, opened: set[Connection]) -> Connection | CallError:
    """Connect to the first address of the endpoint that responds."""
    loop = asyncio.get_running_loop()
    addresses, reason = known_addresses(endpoint), ""
    if not addresses:
        host, port = host_and_port(endpoint)
        try:
            addresses = [*await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        except OSError as error:
            return CallError(Code.UNAVAILABLE, f"cannot resolve {host}: {error}", Reach.NOT_RECEIVED)
    for address in addresses:
        connection = Connection(endpoint, tls, opened)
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


class _LoopConnections:
    """The connections of one client in one event loop."""

    def __init__(self) -> None:
        self.newest: dict[str, asyncio.Task[Connection | CallError]] = {}
        """The latest connection attempt for each endpoint. Concurrent callers wait for the same attempt."""
        self.opened: set[Connection] = set()
        """Also those that still wait for the preface, or finish their calls after a GOAWAY."""
        self.login_lock = asyncio.Lock()

    def close(self) -> Tasks:
        made, self.newest = [*self.newest.values()], {}
        for task in made:
            task.cancel()
        for connection in list(self.opened):
            connection.close()
        return made


class AsyncChannels:
    """The connections of one client. Each event loop has its own."""

    has_user = False
    """Whether calls carry an auth token."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._loops = PerLoop(self._enter_loop, _LoopConnections.close)
        self.on_new_loop: Callable[[], None] | None = None
        """Called in each event loop before its first connection."""

    def _enter_loop(self) -> _LoopConnections:
        if self.on_new_loop is not None:
            self.on_new_loop()
        return _LoopConnections()

    @property
    def _login_lock(self) -> asyncio.Lock:
        return self._loops.current().login_lock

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
        """Start a bidirectional streaming call. Raises `CallError`."""
        now = time.monotonic()
        call = Call(path, metadata)
        connection = await self._connection(endpoint, now + min(seconds, STREAM_CONNECT_SECONDS_MAX))
        connection.begin(call)
        return Stream(connection, call, now + seconds)

    async def token(self, _endpoint: str, _seconds: float) -> Metadata:
        """The metadata that authenticates a call: empty, since there is no user."""
        return ()

    def was_refused(self, _token: Metadata, _message: str) -> bool:
        """Whether another token may help."""
        return False

    async def close(self) -> None:
        await self._loops.close()

    async def _connection(self, endpoint: str, until: float) -> Connection:
        connections = self._loops.current()
        newest = connections.newest.get(endpoint)
        if newest is None or (newest.done() and not _is_usable(newest.result())):
            newest = connections.newest[endpoint] = asyncio.create_task(
                _connect(endpoint, self._tls, connections.opened), name="etcray-connect"
            )
        try:
            async with asyncio.timeout(until - time.monotonic()):
                found = await asyncio.shield(newest)
        except TimeoutError:
            found = CallError(
                Code.DEADLINE_EXCEEDED, f"timed out connecting to {endpoint}", Reach.NOT_RECEIVED
            )
        if isinstance(found, CallError):
            raise CallError(*found.args)
        return found


def _is_usable(found: Connection | CallError) -> bool:
    return isinstance(found, Connection) and found.is_usable
