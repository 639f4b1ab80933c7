"""A member's listener: what comes in by streams, and the answers.

Each connection has a thread that reads. A peer's messages go to the core right there, and what came
together is written to the log by the same thread; if the disk is slow, the log's own thread does it, and
the next envelope is not kept waiting. A gateway's batch is proposed and written in the same way, its leases
are renewed and its watch waits, and none of these holds a thread: the call is a generator
(`member.waiters`), kept in a table until what it waits for is resolved, and whoever resolves that sends the
answer. Other calls may block or take long, and run on workers.

Who resolves a waiter may hold locks (`Waiter.then`), so only waits for answers to a batch, and for events,
are continued on the spot: what follows them takes no lock but the applier's condition or the ring's. What
follows a read index is continued by a worker; or, if it is brief and a peer's answer has resolved it, by that
connection's thread, when it is through with the answer and holds no lock any more.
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

from etcray.protocol import member as api
from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.support.waiters import ReadWaiter, Steps
from etcray.transport.direct.frame_writer import FrameWriter
from etcray.transport.direct.frames import Frame, FrameDecoder, FrameError, header
from etcray.transport.direct.handshake import NONCE_BYTES, Credentials, HandshakeError, admit, challenge
from etcray.transport.direct.sockets import listen_tcp, listen_unix, prepare, read_frame, secured
from etcray.transport.direct.tls import TlsSocket, Wire, context_of
from etcray.transport.link import Service
from etcray_storage.errors import DataDirectoryError
from etcray_storage.limits import STREAM_CALLS_MAX, STREAM_REQUEST_BYTES_MAX

STREAM_HANDSHAKE_SECONDS: Final = 2.0
"""How long somebody may take to prove that he belongs to the cluster."""

STREAM_CONNECTIONS_MAX: Final = 256
"""Connections to one member; one more is closed at once."""

STREAM_WORKERS_MAX: Final = 64
"""Threads of a member for calls that block: at most so many run at once, the others wait."""

FAILURE_BYTES_MAX: Final = 1_024
READ_BYTES: Final = 64 * 1024
SWEEP_SECONDS: Final = 0.25
"""How often calls are looked for that have waited too long; a watch without news is one of them."""

PEER_WRITE_SECONDS_MAX: Final = 0.02
"""A peer's thread writes the log while that takes no longer: meanwhile it does not hear the peer."""
GATEWAY_WRITE_SECONDS_MAX: Final = 0.001
"""The same for a gateway's, whose reads would wait."""


@final
class _Call:
    """From its frame to its answer."""

    __slots__ = ("_connection", "_number", "deadline")

    def __init__(self, connection: _Connection, number: int) -> None:
        self._connection = connection
        self._number = number
        self.deadline = 0.0
        """Of what it waits for."""

    def answer(self, reply: bytes) -> None:
        self._connection.answer(Kind.ANSWER, self._number, reply)

    def fail(self, error: Exception) -> None:
        told = f"{type(error).__name__}: {error}".encode()[:FAILURE_BYTES_MAX]
        self._connection.answer(Kind.FAILED, self._number, told)

    def work(self, call: Callable[[bytes], bytes], request: bytes) -> None:
        """For a worker."""
        try:
            reply = call(request)
        except Exception as error:
            self.fail(error)
        else:
            self.answer(reply)

    def answering(self, steps: Steps[Any]) -> Steps[None]:
        """The same steps, and the answer behind the last."""
        self.answer(api.encode((yield from steps)))


class _Suspension:
    """The calls that wait without a thread."""

    def __init__(self, workers: ThreadPoolExecutor) -> None:
        self._workers = workers
        self._numbers = count(1)
        self._waiting: dict[int, tuple[_Call, Steps[None]]] = {}
        """Whoever takes one out goes on with it: so it goes on once."""
        self.ready: dict[int, list[int]] = {}
        """For the thread of each connection: numbers of calls that go on when it is through with what it
        read."""

    def go_on(self, call: _Call, steps: Steps[None]) -> None:
        """Up to the next wait, or to the answer."""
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
            self.go_on(*waiting)

    def _hand_over(self, number: int, is_brief: bool) -> None:
        ready = self.ready.get(threading.get_ident())
        if is_brief and ready is not None:
            ready.append(number)
            return
        with suppress(RuntimeError):  # the member is being closed
            self._workers.submit(self._resume, number)

    def resume_all(self, ready: list[int]) -> None:
        """And those that become ready meanwhile."""
        while ready:
            self._resume(ready.pop(0))

    def sweep(self, now: float) -> None:
        """Go on with those whose time is over. On a thread that holds no lock."""
        for number, (call, _) in self._waiting.copy().items():
            if call.deadline <= now:
                self._resume(number)


class StreamServer:
    """Listens from its creation until `close`."""

    def __init__(self, served: Service, credentials: Credentials, path: Path) -> None:
        """`path` of the Unix socket; whoever listened there before does not any more."""
        self._served = served
        self._credentials = credentials
        self._path = path
        self._workers = ThreadPoolExecutor(STREAM_WORKERS_MAX, thread_name_prefix="stream-call")
        self.suspension = _Suspension(self._workers)
        self._lock = threading.Lock()
        self._connections: set[_Connection] = set()
        self._listeners: list[socket.socket] = []
        self._closed = threading.Event()
        self.address = StreamAddress(hostname=socket.gethostname(), unix_path=str(path))
        """Replaced when it begins to listen for other hosts, too."""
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
                context_of(self._credentials.authority, listens=True)  # if it is of no use, that is said here
            listener = listen_tcp(host, ports)
            port = int(listener.getsockname()[1])
            self.address = msgspec.structs.replace(self.address, host=host, port=port)
        self._accept_on(listener)

    def close(self) -> None:
        """Cut all connections. Calls that are under way get no answer. Idempotent."""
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
                # Closed or replaced; otherwise out of descriptors, and there may be some later.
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
        """The host's housekeeping has deleted the socket, so no restarted actor could connect."""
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
        """The same, or with TLS."""
        return secured(connection, self._credentials, listens=True)

    def admit(self, connection: Wire) -> None:
        """The handshake. Raises HandshakeError, FrameError, OSError."""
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
        """What is in one frame. Raises FrameError for what makes no sense."""
        if frame.kind == Kind.MESSAGES:
            try:
                back = self._served.hear(frame.payload)
            except msgspec.DecodeError as error:
                raise FrameError(f"no envelope: {error}") from error
            if back is not None:
                connection.answer(Kind.MESSAGES, 0, back)
        elif (begin := self._served.waiting_calls.get(frame.kind)) is not None:
            call = _Call(connection, frame.number)
            self.suspension.go_on(call, call.answering(begin(frame.payload)))
        elif (work := self._served.calls.get(frame.kind)) is not None:
            try:
                self._workers.submit(_Call(connection, frame.number).work, work, frame.payload)
            except RuntimeError as error:
                raise FrameError("the member is being closed") from error
        else:
            raise FrameError(f"unexpected frame type {frame.kind}")

    def settle(self, write_seconds_max: float) -> None:
        if not self.is_closed:
            self._served.settle(write_seconds_max)

    def fail(self, error: BaseException) -> None:
        """A connection's thread ended of a defect."""
        if not self.is_closed:
            self._served.fail(error)

    def forget(self, connection: _Connection) -> None:
        with self._lock:
            self._connections.discard(connection)

    @property
    def is_closed(self) -> bool:
        return self._closed.is_set()


class _Connection:
    """One connection that was accepted."""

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
            pass  # it ended, or is of no further use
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
        """The rest of a large frame at once: behind each read this thread has to wait for Python's lock."""
        if missing > READ_BYTES:
            return self._connection.recv(missing, socket.MSG_WAITALL)
        return self._connection.recv(READ_BYTES)

    def _take_all(self, frames: list[Frame]) -> None:
        """What came together is written together."""
        write_seconds_max = 0.0
        try:
            for frame in frames:
                if self._server.is_closed:
                    raise FrameError("the member is being closed")
                if frame.kind == Kind.MESSAGES:
                    write_seconds_max = PEER_WRITE_SECONDS_MAX
                elif frame.kind == Kind.PROPOSE:
                    write_seconds_max = GATEWAY_WRITE_SECONDS_MAX
                self._take(frame)
        finally:
            if write_seconds_max:
                self._server.settle(write_seconds_max)

    def _take(self, frame: Frame) -> None:
        number = frame.number
        if number:
            if len(self._calls) >= STREAM_CALLS_MAX or number in self._calls:
                raise FrameError(f"call {number} beside {len(self._calls)} others")
            self._calls.add(number)
        self._server.take(frame, self)

    def answer(self, kind: Kind, number: int, payload: bytes) -> None:
        """From any thread."""
        self._calls.discard(number)
        self._writer.send(kind, number, payload)
