"""The asyncio client's connections: one per endpoint, lane (`core.lanes`) and event loop, opened on first
use, and shared through an `AsyncPool`. `sync.channels` is the blocking counterpart.

They use no transport of asyncio, which belongs to one loop for good. A Ray task runs a loop of its own, and
has to pass its connection on to the loop of the next task.
"""

from __future__ import annotations

import asyncio
import math
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Concatenate, Final, ParamSpec, Self, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from etcray.client.aio.loops import PerLoop, Tasks, call_in, running_loop
from etcray.client.aio.waiters import Waiters
from etcray.client.core import forks, lanes, sharing
from etcray.client.core.http2 import Http2, Http2Call, Metadata, forget_ended
from etcray.client.core.lanes import Lane
from etcray.client.core.sockets import (
    NO_GREETING,
    PENDING_READS_MAX,
    STREAM_CONNECT_SECONDS_MAX,
    Address,
    authority,
    close_with,
    connect_seconds,
    host_and_port,
    known_addresses,
    open_socket,
    scheme,
)
from etcray.client.core.threads import SLEEP_SECONDS_MAX
from etcray.client.core.tls import WOULD_BLOCK, Tls, explain, reach_after, server_name
from etcray.client.errors import CallError, Reach
from etcray.protocol.http2_frames import Fault
from etcray_storage.errors import Code
from etcray_storage.protocol.limits import KIB

P = ParamSpec("P")
T = TypeVar("T")

READ_BYTES: Final = 64 * KIB


def _discards_if_interrupted(
    method: Callable[Concatenate[Connection, P], T],
) -> Callable[Concatenate[Connection, P], T]:
    """Marks a method that an exception, such as that of Ctrl-C, would leave with a change unfinished."""

    def guarded(self: Connection, /, *arguments: P.args, **options: P.kwargs) -> T:
        try:
            return method(self, *arguments, **options)
        except CallError:
            raise
        except BaseException:
            self._lose("a call on the connection was interrupted")
            raise

    return guarded


class Connection:
    """One socket, shared by all tasks. The requests of one event loop iteration are sent in one write."""

    def __init__(self, endpoint: str, connected: socket.socket) -> None:
        self.endpoint, self.lane = endpoint, lanes.OTHER
        self._socket = connected
        self._http2 = Http2(authority(endpoint), time.monotonic(), scheme(endpoint))
        self._opened: set[Connection] | None = None
        """The connections of its loop; None while it is in no loop."""
        self._loss = ""
        """Why the connection has ended."""
        self._is_settled = asyncio.Event()
        """Set when the server's preface has arrived, or the connection has ended."""
        self._is_flush_scheduled = self._awaits_room = False
        self._keepalive_timer: asyncio.TimerHandle | None = None
        """The timer of the keepalive check. It runs while a call or a ping is under way."""
        self._waiters: Waiters | None = None
        """None while it is in no loop."""
        self._close_socket = close_with(self, connected)

    def __del__(self) -> None:
        """`close_with` does nothing once the interpreter is exiting."""
        self._close_socket()

    @_discards_if_interrupted
    def enter_loop(self, opened: set[Connection]) -> None:
        """Reads pending input first, to notice a connection that the server has closed."""
        self._loop, self._opened = asyncio.get_running_loop(), opened
        self._waiters = Waiters(self._loop, self._time_out)
        opened.add(self)
        self._loop.add_reader(self._socket.fileno(), self._read)
        self._read()
        self._flush()

    def leave_loop(self) -> None:
        """End all calls, and keep the socket."""
        self._http2.abandon_all()
        self._flush()
        self._detach()

    async def await_preface(self) -> None:
        """Raises `CallError`."""
        await self._is_settled.wait()
        if self._loss:
            raise CallError(Code.UNAVAILABLE, self._loss, Reach.NOT_RECEIVED)

    def is_usable(self, is_new_client: bool, must_be_fresh: bool = False) -> bool:
        """Whether a call can begin here."""
        if is_new_client:
            for _ in range(PENDING_READS_MAX):  # the loop may not have run since the last client
                if not self._read():
                    break
            self._http2.admit_client(time.monotonic())
            self._flush()  # closes a connection that is out of use
        elif must_be_fresh:
            self._http2.retire_if_unused(time.monotonic())
            if self._http2.is_done:
                self._flush()
        return self._http2.is_usable

    @_discards_if_interrupted
    def begin(self, call: Http2Call, request: bytes | None = None) -> None:
        """Start a call. Pass `request` for a unary one. Raises `CallError`."""
        if not self._http2.is_usable or not self._is_in_this_loop():
            raise CallError(Code.UNAVAILABLE, self._loss or "the server is shutting down", Reach.NOT_RECEIVED)
        if self._http2.is_idle:
            self._is_flush_scheduled = False  # an interrupt of the loop may have dropped the callback
        self._http2.begin(call, time.monotonic())
        if request is not None:
            self._http2.send(call, request, is_last=True)
        self._flush_soon()
        if self._keepalive_timer is None:
            self._check_keepalive()

    @_discards_if_interrupted
    def send(self, call: Http2Call, request: bytes, *, is_last: bool) -> None:
        if not call.is_over:
            self._http2.send(call, request, is_last=is_last)
            self._flush_soon()

    async def answer(self, call: Http2Call, until: float) -> bytes:
        """Wait for the response of a unary call. Raises `CallError`."""
        while not call.is_over:
            await self._wait(call, until)
        call.check()
        if not call.messages:
            raise CallError(Code.INTERNAL, "the response has no message", Reach.UNKNOWN)
        return call.messages.popleft()

    async def next_message(self, call: Http2Call, until: float) -> bytes | None:
        """Wait for the next response message; None at the end of the stream. Raises `CallError`."""
        while not call.messages and not call.is_over:
            await self._wait(call, until)
        if call.messages:
            message = self._http2.take(call)
            self._flush_soon()
            return message
        call.check()
        return None

    @_discards_if_interrupted
    def cancel(
        self, call: Http2Call, code: Code = Code.CANCELED, reason: str = "the call was cancelled"
    ) -> None:
        """Cancel the call, and wake the task that waits for it."""
        if call.is_over:
            return
        self._http2.cancel(call, code, reason)
        self._flush_soon()
        if self._keepalive_timer is not None:  # a ping may be due earlier now
            self._keepalive_timer.cancel()
            self._check_keepalive()

    def abandon(self, call: Http2Call) -> None:
        """Fail a call whose client was closed. Any thread may call this."""

        def abandon() -> None:
            if not call.is_over:
                self._http2.abandon(call)
                self._flush()

        call_in(self._loop, abandon)

    def close(self) -> None:
        """Close the socket, and fail all calls."""
        self._lose("the client was closed")

    async def _wait(self, call: Http2Call, until: float) -> None:
        """Wait for a message or the end. A timeout, or the cancellation of the task, cancels the call."""
        waiters = self._waiters
        if waiters is None:  # an interrupt has kept the call from ending with the others
            self._http2.abandon(call)
            return
        try:
            await waiters.add(call, until)
        except BaseException:
            self.cancel(call)
            raise
        finally:
            waiters.remove(call)

    def _time_out(self, call: Http2Call) -> None:
        self.cancel(call, Code.DEADLINE_EXCEEDED, "timed out waiting for a response")

    # --- the socket -------------------------------------------------------------------------------

    def _is_in_this_loop(self) -> bool:
        return self._opened is not None and self._loop is running_loop()

    @_discards_if_interrupted
    def _read(self) -> bool:
        """Returns whether more input may be pending."""
        if self._loss:
            return False
        try:
            if data := self._socket.recv(READ_BYTES):
                self._http2.received(data, time.monotonic())
            else:
                self._lose("the server has closed the connection")
        except WOULD_BLOCK:
            return False
        except OSError as error:
            self._lose(explain(error))
        except Fault as fault:
            self._lose(fault.text)
        if self._http2.has_preface:
            self._is_settled.set()
        self._flush()
        return not self._loss

    def _flush_soon(self) -> None:
        if not self._is_flush_scheduled and self._is_in_this_loop():
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    @_discards_if_interrupted
    def _flush(self) -> None:
        if not self._is_in_this_loop():
            return
        self._is_flush_scheduled = False
        out = self._http2.out
        try:
            while out:
                del out[: self._socket.send(out)]
        except WOULD_BLOCK:
            pass
        except OSError as error:
            self._lose(explain(error))
            return
        if out and not self._awaits_room:
            self._loop.add_writer(self._socket.fileno(), self._flush)
        elif self._awaits_room and not out:
            self._loop.remove_writer(self._socket.fileno())
        self._awaits_room = bool(out)
        if self._http2.is_done:
            self._lose("the server is shutting down")

    @_discards_if_interrupted
    def _check_keepalive(self) -> None:
        self._keepalive_timer = None
        try:
            seconds = self._http2.check_keepalive(time.monotonic())
        except Fault as fault:
            self._lose(fault.text)
            return
        self._flush()
        if not self._http2.is_idle:
            if sharing.outlives_clients():  # a Ray worker, whose loop must wake to notice `ray.cancel`
                seconds = min(seconds, SLEEP_SECONDS_MAX)
            self._keepalive_timer = self._loop.call_later(seconds, self._check_keepalive)

    def _lose(self, reason: str) -> None:
        self._loss = self._loss or reason
        self._http2.lose(self._loss)
        self._is_settled.set()
        self._detach()
        self._close_socket()

    def _detach(self) -> None:
        if self._waiters is not None:
            self._waiters.close()
            self._waiters = None
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
            self._keepalive_timer = None
        if self._opened is not None:
            self._opened.discard(self)
            self._opened, self._awaits_room = None, False
            self._loop.remove_reader(self._socket.fileno())
            self._loop.remove_writer(self._socket.fileno())


class Stream:
    """A bidirectional streaming call. Iterating over it yields the server's messages."""

    def __init__(self, connection: Connection, call: Http2Call, until: float) -> None:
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
        accepted = asyncio.Event()
        try:
            async with asyncio.timeout(connect_seconds(endpoint)):
                return await _open(endpoint, address, tls, opened, accepted)
        except CallError as error:
            reason = error.message
        except TimeoutError:
            reason = NO_GREETING if accepted.is_set() else "timed out"
        except OSError as error:
            reason = explain(error)
    return CallError(Code.UNAVAILABLE, f"cannot connect to {endpoint}: {reason}", reach_after(reason))


async def _open(
    endpoint: str, address: Address, tls: Tls, opened: set[Connection], accepted: asyncio.Event
) -> Connection:
    """Connect, and wait for the server's preface. Raises OSError, `CallError`."""
    context = tls.context(endpoint)
    with ExitStack() as undo:
        connected = undo.enter_context(open_socket(address))
        connected.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connected, address[-1])
        accepted.set()
        if context is not None:
            name = server_name(endpoint)
            secure = context.wrap_socket(connected, server_hostname=name, do_handshake_on_connect=False)
            forks.register_file(connected := undo.enter_context(secure))
            await _shake_hands(secure)
        connection = Connection(endpoint, connected)
        undo.callback(connection.close)
        connection.enter_loop(opened)
        await connection.await_preface()
        undo.pop_all()
    return connection


async def _shake_hands(secure: ssl.SSLSocket) -> None:
    loop = asyncio.get_running_loop()
    while True:
        is_ready = asyncio.Event()
        try:
            return secure.do_handshake()
        except ssl.SSLWantReadError:
            loop.add_reader(secure.fileno(), is_ready.set)
        except ssl.SSLWantWriteError:
            loop.add_writer(secure.fileno(), is_ready.set)
        try:
            await is_ready.wait()
        finally:
            loop.remove_reader(secure.fileno())
            loop.remove_writer(secure.fileno())


Attempt = asyncio.Task[Connection | CallError]
"""The task that opens a connection."""


class _LoopConnections:
    """The connections of one pool in one event loop."""

    def __init__(self, tls: Tls, spare: dict[tuple[str, Lane], Connection]) -> None:
        self._tls, self._spare = tls, spare
        self._newest: dict[tuple[str, Lane], Attempt] = {}
        """The latest connection attempt for each endpoint and lane. Concurrent callers wait for it."""
        self._opened: set[Connection] = set()
        """Also those that still wait for the preface, or finish their calls after a GOAWAY."""
        self.login_lock = asyncio.Lock()

    def attempt(self, endpoint: str, lane: Lane, is_new_client: bool, must_be_fresh: bool) -> Attempt:
        newest = self._newest.get((endpoint, lane))
        if newest is None or (newest.done() and not _is_usable(newest, is_new_client, must_be_fresh)):
            newest = asyncio.create_task(self._open(endpoint, lane), name="etcray-connect")
            self._newest[endpoint, lane] = newest
        return newest

    async def _open(self, endpoint: str, lane: Lane) -> Connection | CallError:
        if (spare := self._spare.pop((endpoint, lane), None)) is not None:
            spare.enter_loop(self._opened)
            if spare.is_usable(is_new_client=True):
                return spare
        found = await _connect(endpoint, self._tls, self._opened)
        if isinstance(found, Connection):
            found.lane = lane
        return found

    def close(self) -> Tasks:
        made, self._newest = [*self._newest.values()], {}
        for task in made:
            task.cancel()
        for connection in list(self._opened):
            connection.leave_loop()
            if sharing.outlives_clients() and connection.is_usable(is_new_client=False):
                self._spare[connection.endpoint, connection.lane] = connection
            else:
                connection.close()
        return made


class AsyncPool:
    """The connections of all clients with the same endpoints and credentials. Each event loop has its own."""

    def __init__(self, tls: Tls) -> None:
        self.tls = tls
        self.loops = PerLoop(partial(_LoopConnections, tls, {}), _LoopConnections.close)
        self._lock = threading.RLock()  # a signal handler may run a loop of its own
        self._clients: WeakSet[AsyncChannels] = WeakSet()

    def join(self, client: AsyncChannels) -> None:
        with self._lock:
            self._clients.add(client)

    async def leave(self, client: AsyncChannels) -> None:
        with self._lock:
            self._clients.discard(client)
            if self._clients or sharing.outlives_clients():
                return
            closing = self.loops.close()
        await closing


class AsyncChannels:
    """The calls of one client."""

    has_user = False
    """Whether calls carry an auth token."""

    def __init__(self, pool: AsyncPool) -> None:
        self.pool = pool
        self.lane_of: Callable[[str, int], Lane] = lanes.of_request
        self._used: WeakKeyDictionary[asyncio.AbstractEventLoop, set[tuple[str, Lane]]] = WeakKeyDictionary()
        """The endpoints and lanes that this client has used in each loop."""
        self._calls: dict[Http2Call, Connection] = {}
        self._streams: dict[Http2Call, Connection] = {}
        self.on_new_loop: Callable[[], None] | None = None
        """Called in each event loop before this client's first call."""

    @property
    def _login_lock(self) -> asyncio.Lock:
        return self.pool.loops.current().login_lock

    async def call(
        self, endpoint: str, path: str, request: bytes, seconds: float, metadata: Metadata = ()
    ) -> bytes:
        """Raises `CallError`."""
        until = time.monotonic() + seconds
        call = Http2Call(path, metadata)
        attempt = self._attempt(endpoint, self.lane_of(path, len(request)))
        connection = attempt.result() if attempt.done() else None
        if not isinstance(connection, Connection):
            connection = await _await_attempt(attempt, endpoint, until)
        try:
            self._calls[call] = connection
            connection.begin(call, request)
            return await connection.answer(call, until)
        finally:
            self._calls.pop(call, None)

    async def stream(
        self, endpoint: str, path: str, metadata: Metadata = (), seconds: float = math.inf
    ) -> Stream:
        """Start a bidirectional streaming call. Raises `CallError`."""
        now = time.monotonic()
        call = Http2Call(path, metadata)
        call.is_endless = seconds == math.inf
        attempt = self._attempt(endpoint, self.lane_of(path, 0))
        connection = await _await_attempt(attempt, endpoint, now + min(seconds, STREAM_CONNECT_SECONDS_MAX))
        connection.begin(call)
        forget_ended(self._streams)
        self._streams[call] = connection
        return Stream(connection, call, now + seconds)

    async def token(self, _endpoint: str, _seconds: float) -> Metadata:
        """The metadata that authenticates a call: empty, since there is no user."""
        return ()

    def was_refused(self, _token: Metadata, _message: str) -> bool:
        """Whether another token may help."""
        return False

    async def close(self) -> None:
        self._used = WeakKeyDictionary()
        for call, connection in (self._calls | self._streams).items():  # other threads may begin calls
            connection.abandon(call)
        forget_ended(self._streams)
        await self.pool.leave(self)

    def _attempt(self, endpoint: str, lane: Lane) -> Attempt:
        loop, key = asyncio.get_running_loop(), (endpoint, lane)
        used = self._used.get(loop)
        if used is None:
            used = self._used[loop] = set()
        if not used:
            self.pool.join(self)
            if self.on_new_loop is not None:
                self.on_new_loop()
        must_be_fresh = lanes.must_be_fresh(lane, len(used))
        attempt = self.pool.loops.current().attempt(endpoint, lane, key not in used, must_be_fresh)
        used.add(key)
        return attempt


async def _await_attempt(attempt: Attempt, endpoint: str, until: float) -> Connection:
    """The attempt goes on for other callers if this one gives up. Raises `CallError`."""
    try:
        async with asyncio.timeout(until - time.monotonic()):
            found = await asyncio.shield(attempt)
    except TimeoutError:
        found = CallError(Code.DEADLINE_EXCEEDED, f"timed out connecting to {endpoint}", Reach.NOT_RECEIVED)
    if isinstance(found, CallError):
        raise CallError(*found.args)
    return found


def _is_usable(attempt: Attempt, is_new_client: bool, must_be_fresh: bool) -> bool:
    found = None if attempt.cancelled() or attempt.exception() else attempt.result()
    return isinstance(found, Connection) and found.is_usable(is_new_client, must_be_fresh)
