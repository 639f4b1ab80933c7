"""The blocking client's connections: one per endpoint, opened on first use, and shared through a `Pool`.

A connection has no thread of its own. One waiting caller polls the socket for all of them, and hands that job
to the next when its own response has arrived. So a lone call is one write and one read.
"""

from __future__ import annotations

import math
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

from etcray.client.core import forks, sharing
from etcray.client.core.http2 import PING_SECONDS, Call, Http2, Metadata, no_listener
from etcray.client.core.sockets import (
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
from etcray.client.core.tls import WOULD_BLOCK, Tls, explain, reach_after, server_name
from etcray.client.errors import CallError, Reach
from etcray.protocol.http2_frames import Fault
from etcray.support import timers
from etcray_storage.errors import Code
from etcray_storage.limits import KIB

READ_BYTES: Final = 64 * KIB


class Connection:
    """One socket, shared by all threads."""

    def __init__(self, endpoint: str, connected: socket.socket) -> None:
        self._wake_sender, self._wake_receiver = socket.socketpair()
        """A socket pair that wakes the polling thread."""
        self._wake_sender.setblocking(False)
        connected.setblocking(False)
        self._socket = connected
        self._http2 = Http2(authority(endpoint), time.monotonic(), scheme(endpoint))
        self._loss = ""
        """Why the connection has ended."""
        self._lock = threading.Lock()
        """Guards all state. Methods that begin with _ are called with it held."""
        self._is_polling = False
        """Whether a thread is polling the socket. It releases the lock for that."""
        self._waiters: dict[Call, timers.TimedCondition] = {}
        """The other waiting threads, by their call."""
        self._close_sockets = close_with(self, connected, self._wake_sender, self._wake_receiver)

    def __del__(self) -> None:
        """`close_with` does nothing once the interpreter is exiting."""
        self._close_sockets()

    def await_preface(self, until: float) -> None:
        """Wait for the server's preface. Raises `CallError`."""
        with self._lock:
            self._write()
            while not self._http2.has_preface and not self._loss:
                left = until - time.monotonic()
                if left > 0.0:
                    self._poll(left)
                else:
                    self._lose("it is not a gRPC server")
            if self._loss:
                raise CallError(Code.UNAVAILABLE, self._loss, Reach.NOT_RECEIVED)

    def is_usable(self, is_new_client: bool) -> bool:
        """Whether a call can start here. Reads pending input first, to notice a closed or silent
        connection before a write is sent into it."""
        with self._lock:
            # A thread that polls may not have run since the input arrived.
            for _ in range(PENDING_READS_MAX):
                if not self._read():
                    break
            if not self._is_polling:
                self._check_keepalive()
            if is_new_client:
                self._http2.admit_client(time.monotonic())
            return self._http2.is_usable

    def begin(self, call: Call, request: bytes | None = None) -> None:
        """Start a call. Pass `request` for a unary one. Raises `CallError`."""
        with self._lock:
            if not self._http2.is_usable:
                raise CallError(
                    Code.UNAVAILABLE, self._loss or "the server is shutting down", Reach.NOT_RECEIVED
                )
            self._http2.begin(call, time.monotonic())
            if request is not None:
                self._http2.send(call, request, is_last=True)
            self._write()

    def send(self, call: Call, request: bytes, *, is_last: bool) -> None:
        with self._lock:
            self._http2.send(call, request, is_last=is_last)
            self._write()

    def answer(self, call: Call, until: float) -> bytes:
        """Wait for the response of a unary call. Raises `CallError`."""
        with self._lock:
            self._wait(call, until, lambda: call.is_over)
            if call.failure is None and call.messages:
                return self._http2.take(call)
        raise call.failure or CallError(Code.INTERNAL, "the response has no message", Reach.UNKNOWN)

    def next_message(self, call: Call, until: float) -> bytes | None:
        """Wait for the next response message; None at the end of the stream. Raises `CallError`."""
        with self._lock:
            self._wait(call, until, lambda: bool(call.messages) or call.is_over)
            if call.messages:
                message = self._http2.take(call)
                self._write()
                return message
        if call.failure is not None:
            raise call.failure
        return None

    def cancel(self, call: Call) -> None:
        """Cancel the call from any thread, and wake the thread that waits for it."""
        with self._lock:
            self._http2.cancel(call)
            self._write()
            self._wake()

    def abandon(self, call: Call) -> None:
        with self._lock:
            self._http2.abandon(call)
            self._write()
            self._wake()

    def close(self) -> None:
        """Close the socket, and fail all calls."""
        with self._lock:
            self._lose("the client was closed")

    # --- waiting ----------------------------------------------------------------------------------

    def _wait(self, call: Call, until: float, is_enough: Callable[[], bool]) -> None:
        """Wait until `is_enough()`. A timeout, or any exception in this thread, cancels the call."""
        try:
            while not is_enough():
                left = until - time.monotonic()
                if left <= 0.0:
                    raise CallError(Code.DEADLINE_EXCEEDED, "timed out waiting for a response", call.reach)
                if self._is_polling:
                    self._wait_for_poller(call, left)
                else:
                    self._poll(left)
        except BaseException:
            self._http2.cancel(call)
            self._write()
            self._wake()  # a ping may be due earlier now
            raise
        finally:
            if self._waiters and not self._is_polling:
                next(iter(self._waiters.values())).notify()

    def _wait_for_poller(self, call: Call, seconds: float) -> None:
        """Wait until this call changes, or the polling thread hands over."""
        changed = self._waiters[call] = timers.Condition(self._lock)
        call.changed = changed.notify
        try:
            changed.wait(min(seconds, PING_SECONDS))
        finally:
            call.changed = no_listener
            del self._waiters[call]

    def _poll(self, seconds: float) -> None:
        """Wait until something can be read or written, and do it."""
        seconds = min(seconds, self._check_keepalive())
        if self._loss:
            return
        poll = select.poll()
        poll.register(self._socket, select.POLLIN | (select.POLLOUT if self._http2.out else 0))
        poll.register(self._wake_receiver, select.POLLIN)
        self._is_polling = True
        self._lock.release()
        try:
            ready = dict(poll.poll(math.ceil(seconds * 1000)))
        finally:
            self._lock.acquire()
            self._is_polling = False
        if self._wake_receiver.fileno() in ready:
            self._wake_receiver.recv(READ_BYTES)
        self._read()
        self._write()

    def _check_keepalive(self) -> float:
        """Ping a silent server, or give it up. Returns the seconds until the next check."""
        try:
            seconds = self._http2.check_keepalive(time.monotonic())
        except Fault as fault:
            self._lose(fault.text)
            return 0.0
        self._write()
        return seconds

    def _wake(self) -> None:
        """Wake the polling thread, after a change that it cannot see on the socket."""
        if self._is_polling:
            with suppress(BlockingIOError):  # its buffer is full, so it will wake anyway
                self._wake_sender.send(b"\0")

    # --- the socket -------------------------------------------------------------------------------

    def _read(self) -> bool:
        """Returns whether more input may be pending."""
        if self._loss:
            self._lose(self._loss)
            return False
        try:
            data = self._socket.recv(READ_BYTES)
            if data:
                self._http2.received(data, time.monotonic())
                self._wake()
            if not data or self._http2.is_done:
                self._lose("the server has closed the connection")
        except WOULD_BLOCK:
            return False
        except OSError as error:
            self._lose(explain(error))
        except Fault as fault:
            self._lose(fault.text)
        return not self._loss

    def _write(self) -> None:
        out = self._http2.out
        try:
            while out and not self._loss:
                del out[: self._socket.send(out)]
        except WOULD_BLOCK:
            self._wake()
        except OSError as error:
            self._lose(explain(error))

    def _lose(self, reason: str) -> None:
        """Fail all calls. The socket is closed as soon as no thread polls it."""
        if not self._loss:
            self._loss = reason
            self._http2.lose(reason)
        if self._is_polling:
            self._wake()
        else:
            self._close_sockets()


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

    def receive(self, seconds: float) -> bytes | None:
        """The next message; None at the end of the stream. Raises `CallError`, also after `seconds`."""
        return self._connection.next_message(self._call, min(self._until, time.monotonic() + seconds))

    def __iter__(self) -> Iterator[bytes]:
        """Yield messages until the server ends the stream. Raises `CallError`."""
        while (message := self._connection.next_message(self._call, self._until)) is not None:
            yield message


def _ignore(_error: CallError) -> None:
    """A client without a user has no token to drop."""


class Channel:
    """The connection to one endpoint, which is reopened after it has ended."""

    def __init__(self, endpoint: str, tls: Tls) -> None:
        self._endpoint = endpoint
        self._tls = tls
        self._lock = threading.Lock()
        self._newest: Future[Connection | CallError] | None = None
        """Concurrent callers wait for the same connection attempt."""

    def connection(self, until: float, is_new_client: bool) -> Connection:
        """Raises `CallError`: nothing was sent."""
        with self._lock:
            newest = self._newest
            is_ours = newest is None or (newest.done() and not _is_usable(newest.result(), is_new_client))
            if is_ours:
                newest = self._newest = Future()
        assert newest is not None, "a connection is there or will be"
        if is_ours:
            try:
                newest.set_result(_connect(self._endpoint, self._tls, until))
            except CallError as error:
                newest.set_result(error)
            except BaseException as error:
                newest.set_result(
                    CallError(Code.UNAVAILABLE, f"interrupted by {error!r}", Reach.NOT_RECEIVED)
                )
                raise
        try:
            found = newest.result(max(0.0, until - time.monotonic()))
        except TimeoutError:
            found = CallError(
                Code.DEADLINE_EXCEEDED, f"timed out connecting to {self._endpoint}", Reach.NOT_RECEIVED
            )
        if isinstance(found, CallError):
            raise CallError(*found.args)
        return found

    def close(self) -> None:
        with self._lock:
            newest, self._newest = self._newest, None
        if newest is not None:
            newest.add_done_callback(_close)


def _is_usable(found: Connection | CallError, is_new_client: bool) -> bool:
    return isinstance(found, Connection) and found.is_usable(is_new_client)


def _close(made: Future[Connection | CallError]) -> None:
    found = made.result()
    if isinstance(found, Connection):
        found.close()


def _connect(endpoint: str, tls: Tls, until: float) -> Connection:
    """Connect to the first address of the endpoint that responds. Raises `CallError`."""
    reason = "timed out"
    for address in known_addresses(endpoint) or _look_up(endpoint, until):
        end = min(until, time.monotonic() + connect_seconds(endpoint))
        connected = open_socket(address)
        try:
            connected.settimeout(max(end - time.monotonic(), 0.001))
            connected.connect(address[-1])
            context = tls.context(endpoint)
            if context is not None:
                connected = context.wrap_socket(connected, server_hostname=server_name(endpoint))
                forks.register_file(connected)
            connection = Connection(endpoint, connected)
            connection.await_preface(end)
        except CallError as error:
            reason = error.message
        except OSError as error:
            connected.close()
            reason = explain(error)
        else:
            return connection
    raise CallError(Code.UNAVAILABLE, f"cannot connect to {endpoint}: {reason}", reach_after(reason))


def _look_up(endpoint: str, until: float) -> list[Address]:
    """Resolve the host name in a thread, because `getaddrinfo` has no timeout. Raises `CallError`."""
    host, port = host_and_port(endpoint)
    found: Future[list[Address]] = Future()

    def look_up() -> None:
        try:
            found.set_result([*socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)])
        except OSError as error:
            found.set_exception(error)

    threading.Thread(target=look_up, name="etcray-look-up", daemon=True).start()
    try:
        return found.result(max(0.0, until - time.monotonic()))
    except (OSError, TimeoutError) as error:
        raise CallError(Code.UNAVAILABLE, f"cannot resolve {host}: {error}", Reach.NOT_RECEIVED) from error


class Pool:
    """The channels of all clients with the same endpoints and credentials."""

    def __init__(self, tls: Tls) -> None:
        self.tls = tls
        self.login_lock = threading.Lock()
        self._lock = threading.Lock()
        self._channels: dict[str, Channel] = {}
        self._clients: WeakSet[Channels] = WeakSet()

    def join(self, client: Channels, endpoint: str) -> Channel:
        with self._lock:
            self._clients.add(client)
            return self._channels.setdefault(endpoint, Channel(endpoint, self.tls))

    def leave(self, client: Channels) -> None:
        with self._lock:
            self._clients.discard(client)
            if not self._clients and not sharing.outlives_clients():
                for channel in self._channels.values():
                    channel.close()


class Channels:
    """The calls of one client."""

    has_user = False
    """Whether calls carry an auth token."""

    def __init__(self, pool: Pool) -> None:
        self.pool = pool
        self._login_lock = pool.login_lock
        self._used: dict[str, Channel] = {}
        self._calls: WeakKeyDictionary[Call, Connection] = WeakKeyDictionary()

    @property
    def login(self) -> object:
        """This is the same object for clients that have the same token."""
        return None

    def call(
        self, endpoint: str, path: str, request: bytes, seconds: float, metadata: Metadata = ()
    ) -> bytes:
        """Raises `CallError`."""
        until = time.monotonic() + seconds
        call = Call(path, metadata)
        connection = self._calls[call] = self._connection(endpoint, until)
        connection.begin(call, request)
        return connection.answer(call, until)

    def stream(self, endpoint: str, path: str, metadata: Metadata = (), seconds: float = math.inf) -> Stream:
        """Start a bidirectional streaming call. Raises `CallError`."""
        now = time.monotonic()
        call = Call(path, metadata)
        call.is_endless = seconds == math.inf
        connection = self._connection(endpoint, now + min(seconds, STREAM_CONNECT_SECONDS_MAX))
        connection.begin(call)
        self._calls[call] = connection
        return Stream(connection, call, now + seconds)

    def token(self, _endpoint: str, _seconds: float) -> Metadata:
        """The metadata that authenticates a call: empty, since there is no user."""
        return ()

    def was_refused(self, _token: Metadata, _message: str) -> bool:
        """Whether another token may help."""
        return False

    def close(self) -> None:
        self._used.clear()
        for reference in self._calls.keyrefs():  # a copy, because other threads may begin calls
            if (call := reference()) is not None:
                self._calls[call].abandon(call)
        self.pool.leave(self)

    def _connection(self, endpoint: str, until: float) -> Connection:
        if (channel := self._used.get(endpoint)) is not None:
            return channel.connection(until, is_new_client=False)
        channel = self._used[endpoint] = self.pool.join(self, endpoint)
        return channel.connection(until, is_new_client=True)
