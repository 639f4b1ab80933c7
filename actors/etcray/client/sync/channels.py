"""The blocking client's connections: one per endpoint and lane (`core.lanes`), opened on first use, and
shared through a `Pool`. A connection on which a call was interrupted is discarded."""

from __future__ import annotations

import math
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import TypeVar
from weakref import WeakSet

from etcray.client.core import forks, lanes, sharing
from etcray.client.core.http2 import Http2Call, Metadata, forget_ended
from etcray.client.core.lanes import Lane
from etcray.client.core.sockets import (
    NO_GREETING,
    STREAM_CONNECT_SECONDS_MAX,
    Address,
    connect_seconds,
    host_and_port,
    known_addresses,
    open_socket,
)
from etcray.client.core.threads import start_thread
from etcray.client.core.tls import Tls, explain, reach_after, server_name
from etcray.client.errors import CallError, Reach
from etcray.client.sync.connection import Connection
from etcray_storage.errors import Code

T = TypeVar("T")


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

    def receive(self, seconds: float) -> bytes | None:
        """The next message; None at the end of the stream. Raises `CallError`, also after `seconds`."""
        until = min(self._until, time.monotonic() + seconds)
        try:
            return lanes.inside(partial(self._connection.next_message, self._call, until))
        except CallError:
            raise
        except BaseException:
            self._connection.give_up(self._call)
            raise

    def __iter__(self) -> Iterator[bytes]:
        """Yield messages until the server ends the stream. Raises `CallError`."""
        while (message := self.receive(math.inf)) is not None:
            yield message


def _ignore(_error: CallError) -> None:
    """A client without a user has no token to drop."""


class Channel:
    """The connection of one lane to one endpoint, which is reopened after it has ended."""

    def __init__(self, endpoint: str, lane: Lane, tls: Tls) -> None:
        self._endpoint, self._lane, self._tls = endpoint, lane, tls
        self._lock = threading.Lock()
        self._attempt: Future[Connection | CallError] | None = None
        """Concurrent callers wait for the same connection attempt."""
        self._connection: Connection | None = None
        self._is_closed = False

    def connection(self, until: float, is_new_client: bool, must_be_fresh: bool) -> Connection:
        """Raises `CallError`: nothing was sent."""
        with self._lock:
            # In this order, because an attempt sets the connection before it is done.
            attempt = None if self._attempt is None or self._attempt.done() else self._attempt
            if self._connection is not None and self._connection.is_usable(is_new_client, must_be_fresh):
                return self._connection
            is_ours = attempt is None
            attempt = self._attempt = attempt or Future()
        if is_ours and not (self._lane == lanes.RENEWALS and self._open_in_thread(attempt)):
            self._open(attempt, until)
        try:
            found = attempt.result(max(0.0, until - time.monotonic()))
        except TimeoutError:
            found = CallError(
                Code.DEADLINE_EXCEEDED, f"timed out connecting to {self._endpoint}", Reach.NOT_RECEIVED
            )
        if isinstance(found, CallError):
            raise CallError(*found.args)
        return found

    def _open_in_thread(self, attempt: Future[Connection | CallError]) -> bool:
        """A handshake may take longer than one attempt to renew a short lease. The next one then uses it."""
        work = partial(self._open, attempt, time.monotonic() + STREAM_CONNECT_SECONDS_MAX)
        try:
            start_thread(work, "etcray-connect")
        except RuntimeError:  # the interpreter is exiting
            return False
        return True

    def _open(self, attempt: Future[Connection | CallError], until: float) -> None:
        found: Connection | CallError = CallError(Code.UNAVAILABLE, "interrupted", Reach.NOT_RECEIVED)
        try:
            found = self._connection = _connect(self._endpoint, self._tls, until)
            if self._is_closed:
                found.retire()
        except CallError as error:
            found = CallError(*error.args)  # the traceback would keep the caller's local variables
        finally:
            attempt.set_result(found)

    def close(self) -> None:
        self._is_closed = True
        if self._connection is not None:
            self._connection.retire()


def _connect(endpoint: str, tls: Tls, until: float) -> Connection:
    """Connect to the first address of the endpoint that responds. Raises `CallError`."""
    reason = "timed out"
    for address in known_addresses(endpoint) or _look_up(endpoint, until):
        end = min(until, time.monotonic() + connect_seconds(endpoint))
        connected, is_accepted = open_socket(address), False
        try:
            connected.settimeout(max(end - time.monotonic(), 0.001))
            connected.connect(address[-1])
            is_accepted = True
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
            reason = NO_GREETING if is_accepted and isinstance(error, TimeoutError) else explain(error)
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

    try:
        start_thread(look_up, "etcray-look-up")
    except RuntimeError:  # the interpreter is exiting
        look_up()
    try:
        return found.result(max(0.0, until - time.monotonic()))
    except (OSError, TimeoutError) as error:
        raise CallError(Code.UNAVAILABLE, f"cannot resolve {host}: {error}", Reach.NOT_RECEIVED) from error


class Pool:
    """The channels of all clients with the same endpoints and credentials.

    It needs no lock: a channel that is closed just as a client joins lets that client's calls finish."""

    def __init__(self, tls: Tls) -> None:
        self.tls = tls
        self.login_locks: dict[Lane, threading.RLock] = {}
        self.clients: WeakSet[Channels] = WeakSet()
        self._channels: dict[tuple[str, Lane], Channel] = {}

    def channel(self, endpoint: str, lane: Lane) -> Channel:
        key = endpoint, lane
        return self._channels.get(key) or self._channels.setdefault(key, Channel(endpoint, lane, self.tls))

    def discard(self, endpoint: str, lane: Lane) -> None:
        if (channel := self._channels.pop((endpoint, lane), None)) is not None:
            channel.close()

    def leave(self, client: Channels) -> None:
        self.clients.discard(client)
        if not self.clients and not sharing.outlives_clients():
            for endpoint, lane in self._channels.copy():
                self.discard(endpoint, lane)


class Channels:
    """The calls of one client."""

    has_user = False
    """Whether calls carry an auth token."""

    def __init__(self, pool: Pool) -> None:
        self.pool = pool
        self._used: set[tuple[str, Lane]] = set()
        self._calls: dict[Http2Call, Connection] = {}
        self._streams: dict[Http2Call, Connection] = {}

    @property
    def login(self) -> object:
        """This is the same object for clients that have the same token."""
        return None

    @property
    def _login_lock(self) -> threading.RLock:
        return self.pool.login_locks.setdefault(lanes.of_blocking_call(), threading.RLock())

    def call(
        self, endpoint: str, path: str, request: bytes, seconds: float, metadata: Metadata = ()
    ) -> bytes:
        """Raises `CallError`."""
        until = time.monotonic() + seconds
        call = Http2Call(path, metadata)

        def exchange(connection: Connection) -> bytes:
            connection.begin(call, request)
            return connection.answer(call, until)

        return self._on_connection(endpoint, call, len(request), until, exchange)

    def stream(self, endpoint: str, path: str, metadata: Metadata = (), seconds: float = math.inf) -> Stream:
        """Start a bidirectional streaming call. Raises `CallError`."""
        now = time.monotonic()
        call = Http2Call(path, metadata)
        call.is_endless = seconds == math.inf

        def begin(connection: Connection) -> Stream:
            connection.begin(call)
            forget_ended(self._streams)
            self._streams[call] = connection
            return Stream(connection, call, now + seconds)

        return self._on_connection(endpoint, call, 0, now + min(seconds, STREAM_CONNECT_SECONDS_MAX), begin)

    def token(self, _endpoint: str, _seconds: float) -> Metadata:
        """The metadata that authenticates a call: empty, since there is no user."""
        return ()

    def was_refused(self, _token: Metadata, _message: str) -> bool:
        """Whether another token may help."""
        return False

    def close(self) -> None:
        self._used.clear()
        for call, connection in (self._calls | self._streams).items():  # other threads may begin calls
            connection.abandon(call)
        forget_ended(self._streams)
        self.pool.leave(self)

    def _on_connection(
        self, endpoint: str, call: Http2Call, size: int, until: float, use: Callable[[Connection], T]
    ) -> T:
        lane = lanes.of_blocking_call(call.path, size)

        def connect_and_use() -> T:
            connection = self._calls[call] = self._connection(endpoint, lane, until)
            return use(connection)

        try:
            return lanes.inside(connect_and_use)
        except CallError:
            raise
        except BaseException:
            self.pool.discard(endpoint, lane)
            if call in self._calls:
                self._calls[call].give_up(call)
            raise
        finally:
            self._calls.pop(call, None)

    def _connection(self, endpoint: str, lane: Lane, until: float) -> Connection:
        if is_new_client := (endpoint, lane) not in self._used:
            self.pool.clients.add(self)
            self._used.add((endpoint, lane))
        must_be_fresh = lanes.must_be_fresh(lane, len(self._used))
        return self.pool.channel(endpoint, lane).connection(until, is_new_client, must_be_fresh)
