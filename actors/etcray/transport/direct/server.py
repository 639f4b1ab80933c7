"""The listener of the transport `direct`.

Each connection has a reader thread. It passes all envelopes of one read to the member together, so that their
entries share one write.

Proposals, lease renewals and watches hold no thread while they wait. Each is a generator (`support.waiters`),
kept in a table; the thread that resolves its waiter sends the reply. Other calls may block, and run on a
thread pool.

A call resumes on the thread that resolves its waiter, which may hold locks (`Waiter.then`). A call whose next
steps may block must therefore yield `waiters.other_thread` first, which moves it to the pool. A wait for a
read index resumes on the pool too. If its remaining steps are brief and a peer's reply resolved it, it
resumes on that connection's thread instead, after the reply is processed and all locks are released.
"""

from __future__ import annotations

import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, Final, final

import msgspec

from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.support import timers
from etcray.support.waiters import ReadWaiter, Steps
from etcray.transport.direct.frame_writer import FrameWriter
from etcray.transport.direct.frames import Frame, FrameDecoder, FrameError, header
from etcray.transport.direct.handshake import NONCE_BYTES, Credentials, HandshakeError, admit, challenge
from etcray.transport.direct.sockets import listen_tcp, listen_unix, prepare, read_frame, secured
from etcray.transport.direct.tls import TlsSocket, Wire, context_of
from etcray.transport.link import Service, encoded
from etcray_storage.errors import DataDirectoryError
from etcray_storage.protocol.limits import GATEWAYS_MAX, STREAM_CALLS_MAX, STREAM_REQUEST_BYTES_MAX
from etcray_storage.protocol.types import NOBODY

STREAM_HANDSHAKE_SECONDS: Final = 2.0
"""How long a caller may take to prove that it belongs to the cluster."""

STREAM_CONNECTIONS_MAX: Final = GATEWAYS_MAX + 256
"""Connections to one listener: one for each gateway, and the others. Further ones are closed at once."""

STREAM_WORKERS_MAX: Final = 64
"""Threads for calls that block. Further calls wait."""

FAILURE_BYTES_MAX: Final = 1_024
READ_BYTES: Final = 64 * 1024
SWEEP_SECONDS: Final = 0.25
"""How often waiting calls are checked for timeouts, such as watch polls without events."""


@final
class _Call:
    """One call, from its request frame to its reply."""

    __slots__ = ("_connection", "_number", "deadline")

    def __init__(self, connection: _Connection, number: int) -> None:
        self._connection = connection
        self._number = number
        self.deadline = 0.0
        """When its current wait times out."""

    def answer(self, reply: bytes) -> None:
        self._connection.answer(Kind.ANSWER, self._number, reply)

    def fail(self, error: Exception) -> None:
        text = f"{type(error).__name__}: {error}".encode()[:FAILURE_BYTES_MAX]
        self._connection.answer(Kind.FAILED, self._number, text)

    def work(self, call: Callable[[bytes], object], request: bytes) -> None:
        """Run a blocking handler on a pool thread, and send its reply."""
        try:
            reply = encoded(call(request))
        except Exception as error:
            self.fail(error)
        else:
            self.answer(reply)

    def replying(self, steps: Steps[Any]) -> Steps[None]:
        """Run the steps, then send their result."""
        self.answer(encoded((yield from steps)))


class _Suspension:
    """The calls that wait without a thread."""

    def __init__(self, workers: ThreadPoolExecutor) -> None:
        self._workers = workers
        self._numbers = count(1)
        self._waiting: dict[int, tuple[_Call, Steps[None]]] = {}
        """A thread removes a call before it resumes it, so each call resumes only once."""
        self.ready: dict[int, list[int]] = {}
        """By reader thread: the calls to resume once that thread has processed its frames."""

    def advance(self, call: _Call, steps: Steps[None]) -> None:
        """Run the call until its next wait or its reply."""
        try:
            wait = next(steps, None)
        except Exception as error:
            call.fail(error)
            return
        if wait is None:
            return
        number = next(self._numbers)
        call.deadline = time.monotonic() + wait.seconds
        self._waiting[number] = call, steps
        if isinstance(wait.waiter, ReadWaiter):
            wait.waiter.then(lambda: self._hand_over(number, wait.is_brief_then))
        else:
            wait.waiter.then(lambda: self._resume(number))

    def _resume(self, number: int) -> None:
        waiting = self._waiting.pop(number, None)
        if waiting is not None:
            self.advance(*waiting)

    def _hand_over(self, number: int, is_brief: bool) -> None:
        ready = self.ready.get(threading.get_ident())
        if is_brief and ready is not None:
            ready.append(number)
            return
        with suppress(RuntimeError):  # the member is being closed
            self._workers.submit(self._resume, number)

    def resume_all(self, ready: list[int]) -> None:
        """Resume the calls in the list, including those that are added meanwhile."""
        while ready:
            self._resume(ready.pop(0))

    def sweep(self, now: float) -> None:
        """Resume the calls that have timed out. The calling thread must hold no lock."""
        for number, (call, _) in self._waiting.copy().items():
            if call.deadline <= now:
                self._resume(number)


class StreamServer:
    """Listens from its creation until `close`."""

    def __init__(self, served: Service, credentials: Credentials, path: Path) -> None:
        """Listen on a Unix socket at `path`, replacing any existing socket there."""
        self._served = served
        self._credentials = credentials
        self._path = path
        self._workers = ThreadPoolExecutor(STREAM_WORKERS_MAX, thread_name_prefix="stream-call")
        self.suspension = _Suspension(self._workers)
        self._lock = threading.Lock()
        self._connections: set[_Connection] = set()
        self._listeners: list[socket.socket] = []
        self._closed = timers.Event()
        self.address = StreamAddress(hostname=socket.gethostname(), unix_path=str(path))
        """Replaced when it starts to listen on TCP."""
        self._unix = listen_unix(path)
        self._accept_on(self._unix)
        self._listen_problem = ""
        threading.Thread(target=self._sweep, name="stream-sweep", daemon=True).start()

    def listen_on_tcp(self, host: str, ports: tuple[int, int] | None = None) -> None:
        """Listen on a TCP port of this address, too, for actors on other hosts. Idempotent."""
        with self._lock:
            if self.address.port or self.is_closed:
                return
            if self._credentials.authority is not None:
                # fail here if the certificate is unusable
                context_of(self._credentials.authority, listens=True)
            listener = listen_tcp(host, ports)
            port = int(listener.getsockname()[1])
            self.address = msgspec.structs.replace(self.address, host=host, port=port)
        self._accept_on(listener)

    def close(self) -> None:
        """Close all connections. Running calls get no reply. Idempotent."""
        self._closed.set()
        with self._lock:
            listeners, self._listeners = self._listeners, []
            connections = list(self._connections)
        for listener in listeners:
            with suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        if listeners:
            self._path.unlink(missing_ok=True)
        for connection in connections:
            connection.cut()
        self._workers.shutdown(wait=False, cancel_futures=True)

    def _accept_on(self, listener: socket.socket) -> None:
        with self._lock:
            self._listeners.append(listener)
        threading.Thread(target=self._accept, args=(listener,), name="stream-accept", daemon=True).start()

    def _accept(self, listener: socket.socket) -> None:
        while not self.is_closed:
            try:
                connection, _ = listener.accept()
            except OSError as error:
                # The listener was closed or replaced, or the process is out of descriptors for now.
                if self._closed.wait(0.1) or listener not in self._listeners:
                    return
                sys.stderr.write(f"member {self._served.member:x} cannot accept: {error}\n")
                continue
            with self._lock:
                is_full = len(self._connections) >= STREAM_CONNECTIONS_MAX or self.is_closed
                if not is_full:
                    serving = _Connection(self, connection)
                    self._connections.add(serving)
            if is_full:
                connection.close()
            else:
                threading.Thread(target=serving.run, name="stream-read", daemon=True).start()

    def _sweep(self) -> None:
        while not self._closed.wait(SWEEP_SECONDS):
            self.suspension.sweep(time.monotonic())
            if not os.path.exists(self._path):
                self._listen_again()

    def _listen_again(self) -> None:
        """Recreate the socket after a cleaner of temporary files has deleted it. Otherwise restarted actors
        could not connect."""
        with self._lock:
            if self.is_closed:
                return
            try:
                old, self._unix = self._unix, listen_unix(self._path)
            except (OSError, DataDirectoryError) as error:
                if str(error) != self._listen_problem:
                    sys.stderr.write(f"{self._path} was deleted and cannot be created again: {error}\n")
                self._listen_problem = str(error)
                return
            self._listeners[self._listeners.index(old)] = self._unix
        with suppress(OSError):
            old.shutdown(socket.SHUT_RDWR)
        old.close()
        threading.Thread(target=self._accept, args=(self._unix,), name="stream-accept", daemon=True).start()

    # --- for its connections ------------------------------------------------------------------

    def wire(self, connection: socket.socket) -> Wire:
        """Wrap the connection in TLS if it needs that."""
        return secured(connection, self._credentials, listens=True)

    def admit(self, connection: Wire) -> None:
        """Run the handshake. Raises HandshakeError, FrameError or OSError."""
        deadline = time.monotonic() + STREAM_HANDSHAKE_SECONDS
        if isinstance(connection, TlsSocket):
            connection.shake(STREAM_HANDSHAKE_SECONDS)
        nonce = os.urandom(NONCE_BYTES)
        connection.settimeout(STREAM_HANDSHAKE_SECONDS)
        first = challenge(nonce)
        connection.sendall(header(Kind.CHALLENGE, 0, len(first)) + first)
        proof = read_frame(connection, Kind.PROOF, deadline)
        _, welcome = admit(self._credentials, self._served.member, nonce, proof)
        connection.sendall(header(Kind.WELCOME, 0, len(welcome)) + welcome)
        connection.settimeout(None)

    def take(self, frame: Frame, connection: _Connection) -> None:
        """Dispatch one call. Raises FrameError if it is invalid."""
        if (begin := self._served.waiting_calls.get(frame.kind)) is not None:
            call = _Call(connection, frame.number)
            self.suspension.advance(call, call.replying(begin(frame.payload)))
        elif (work := self._served.calls.get(frame.kind)) is not None:
            try:
                self._workers.submit(_Call(connection, frame.number).work, work, frame.payload)
            except RuntimeError as error:
                raise FrameError("the member is being closed") from error
        else:
            raise FrameError(f"unexpected frame type {frame.kind}")

    def receive(self, envelopes: list[bytes]) -> bytes:
        """Returns the rejection for a peer that was removed, if any. Raises FrameError."""
        try:
            return self._served.receive(envelopes, NOBODY)[0]
        except msgspec.DecodeError as error:
            raise FrameError(f"no envelope: {error}") from error

    def fail(self, error: BaseException) -> None:
        """Report an unexpected exception in a reader thread."""
        if not self.is_closed:
            self._served.fail(error)

    def forget(self, connection: _Connection) -> None:
        with self._lock:
            self._connections.discard(connection)

    @property
    def is_closed(self) -> bool:
        return self._closed.is_set()


class _Connection:
    def __init__(self, server: StreamServer, connection: socket.socket) -> None:
        self._server = server
        self._raw = connection
        self._connection = server.wire(connection)
        self._writer = FrameWriter(self._connection)
        self._calls: set[int] = set()
        """Numbers of calls that are not answered yet. Single operations on it are atomic."""

    def cut(self) -> None:
        self._writer.cut()

    def run(self) -> None:
        try:
            prepare(self._raw)
            self._server.admit(self._connection)
            self._serve()
        except HandshakeError as error:
            sys.stderr.write(f"a connection was refused: {error}\n")
        except (OSError, FrameError):
            pass  # closed by the peer, or unusable
        except BaseException as error:
            self._server.fail(error)
            raise
        finally:
            self._writer.close()
            self._server.forget(self)

    def _serve(self) -> None:
        decoder = FrameDecoder(STREAM_REQUEST_BYTES_MAX)
        suspension, ready = self._server.suspension, list[int]()
        suspension.ready[threading.get_ident()] = ready
        try:
            while data := self._receive(decoder.missing):
                self._take_all(decoder.feed(data))
                suspension.resume_all(ready)
        finally:
            del suspension.ready[threading.get_ident()]
            suspension.resume_all(ready)

    def _receive(self, missing: int) -> bytes:
        """Read the rest of a large frame in one call, because this thread waits for the GIL after each
        read.
        """
        if missing > READ_BYTES:
            return self._connection.recv(missing, socket.MSG_WAITALL)
        return self._connection.recv(READ_BYTES)

    def _take_all(self, frames: list[Frame]) -> None:
        if self._server.is_closed:
            raise FrameError("the member is being closed")
        envelopes = [frame.payload for frame in frames if frame.kind == Kind.MESSAGES]
        if envelopes and (rejection := self._server.receive(envelopes)):
            self.answer(Kind.MESSAGES, 0, rejection)
        for frame in frames:
            if frame.kind != Kind.MESSAGES:
                self._take(frame)

    def _take(self, frame: Frame) -> None:
        number = frame.number
        if number:
            if len(self._calls) >= STREAM_CALLS_MAX or number in self._calls:
                raise FrameError(f"call {number} beside {len(self._calls)} others")
            self._calls.add(number)
        self._server.take(frame, self)

    def answer(self, kind: Kind, number: int, payload: bytes) -> None:
        """Send a reply. Thread-safe."""
        self._calls.discard(number)
        self._writer.send(kind, number, payload)
