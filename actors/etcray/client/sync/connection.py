"""One connection of the blocking client.

A connection has no thread of its own. One waiting caller polls the socket for all of them, and hands that job
to the next when its own response has arrived. So a lone call is one write and one read.

Only threads that begin a call or wait for one take the lock. To send on a stream or to cancel a call, a
thread *posts* the change, and the next holder of the lock makes it. So signal handlers and finalizers can do
both at any time.
"""

from __future__ import annotations

import math
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from etcray.client.core import lanes
from etcray.client.core.http2 import Http2, Http2Call, no_listener
from etcray.client.core.sockets import (
    NO_GREETING,
    PENDING_READS_MAX,
    authority,
    close_with,
    scheme,
)
from etcray.client.core.threads import SLEEP_SECONDS_MAX, Wakeup
from etcray.client.core.tls import WOULD_BLOCK, explain
from etcray.client.errors import CallError, Reach
from etcray.protocol.http2_frames import Fault
from etcray_storage.errors import Code
from etcray_storage.protocol.limits import KIB

T = TypeVar("T")

READ_BYTES: Final = 64 * KIB


class _Waker:
    """A socket pair that wakes the polling thread. It is closed only when no thread refers to it."""

    def __init__(self) -> None:
        self.sender, self.receiver = socket.socketpair()
        self.sender.setblocking(False)
        self.receiver.setblocking(False)
        self._close = close_with(self, self.sender, self.receiver)

    def __del__(self) -> None:
        if hasattr(self, "_close"):
            self._close()


class Connection:
    """One socket, shared by the threads of a lane."""

    def __init__(self, endpoint: str, connected: socket.socket) -> None:
        self._close_socket = close_with(self, connected)
        self._waker: _Waker | None = _Waker()
        connected.setblocking(False)
        self._socket = connected
        self._http2 = Http2(authority(endpoint), time.monotonic(), scheme(endpoint))
        self._loss = ""
        """Why the connection has ended."""
        self._lock = threading.Lock()
        self._is_changing = False
        """If this is true while the lock is free, an exception has left a change unfinished."""
        self._posted: deque[Callable[[], None]] = deque()
        self._poller: Http2Call | None = None
        """The call whose thread is polling the socket."""
        self._awaits_room = False
        """Whether that thread also polls for room to write."""
        self._waiters: dict[Http2Call, Wakeup] = {}
        """The other waiting threads, by their call."""

    def __del__(self) -> None:
        """`close_with` does nothing once the interpreter is exiting."""
        if hasattr(self, "_close_socket"):
            self._close_socket()

    def await_preface(self, until: float) -> None:
        """Wait for the server's preface. Raises `CallError`."""
        self._wait(Http2Call(""), until, lambda: self._http2.has_preface)
        if not self._http2.has_preface:
            self._locked(partial(self._lose, NO_GREETING))
        if self._loss:
            raise CallError(Code.UNAVAILABLE, self._loss, Reach.NOT_RECEIVED)

    def is_usable(self, is_new_client: bool, must_be_fresh: bool) -> bool:
        """Whether a call can start here. Reads pending input first, to notice a closed or silent
        connection before a write is sent into it."""

        def check() -> None:
            # A thread that polls may not have run since the input arrived.
            for _ in range(PENDING_READS_MAX):
                if not self._read():
                    break
            if self._poller is None:
                self._check_keepalive()
            if is_new_client:
                self._http2.admit_client(time.monotonic())
            elif must_be_fresh:
                self._http2.retire_if_unused(time.monotonic())

        self._locked(check)
        return self._http2.is_usable

    def begin(self, call: Http2Call, request: bytes | None = None) -> None:
        """Start a call. Pass `request` for a unary one. Raises `CallError`."""

        def begin() -> bool:
            if not self._http2.is_usable:
                return False
            self._http2.begin(call, time.monotonic())
            if request is not None:
                self._http2.send(call, request, is_last=True)
            return True

        if not self._locked(begin):
            raise CallError(Code.UNAVAILABLE, self._loss or "the server is shutting down", Reach.NOT_RECEIVED)

    def answer(self, call: Http2Call, until: float) -> bytes:
        """Wait for the response of a unary call. Raises `CallError`."""
        self._wait(call, until, lambda: call.is_over)
        call.check()
        if not call.messages:
            raise CallError(Code.INTERNAL, "the response has no message", Reach.UNKNOWN)
        return call.messages.popleft()

    def next_message(self, call: Http2Call, until: float) -> bytes | None:
        """Wait for the next response message; None at the end of the stream. Raises `CallError`."""
        if not call.messages:
            self._wait(call, until, lambda: bool(call.messages))
        if call.messages:
            return self._locked(partial(self._http2.take, call))
        call.check()
        return None

    def send(self, call: Http2Call, request: bytes, *, is_last: bool) -> None:
        """The request is sent at the latest when a thread waits for the call."""
        if not call.is_over:
            self._post(partial(self._http2.send, call, request, is_last=is_last))

    def cancel(self, call: Http2Call) -> None:
        if not call.is_over:
            self._post(partial(self._http2.cancel, call))

    def abandon(self, call: Http2Call) -> None:
        if not call.is_over:
            self._post(partial(self._http2.abandon, call))

    def give_up(self, call: Http2Call) -> None:
        """Cancel a call whose thread was interrupted, and let another thread poll."""
        self._post(partial(self._forget, call))
        self.retire()

    def retire(self) -> None:
        """Begin no more calls, and close the socket after the last one."""
        self._post(self._http2.retire)
        if not self._lock.locked():  # this very thread may hold it
            lanes.inside(partial(self._locked, self._hand_over))

    def _post(self, change: Callable[[], None]) -> None:
        self._posted.append(change)
        self._wake()

    def _wake(self) -> None:
        """Wake the polling thread, after a change that it cannot see on the socket."""
        if self._poller is not None and (waker := self._waker) is not None:
            with suppress(BlockingIOError):  # its buffer is full, so it will wake anyway
                waker.sender.send(b"\0")

    def _wait(self, call: Http2Call, until: float, is_enough: Callable[[], bool]) -> None:
        """Wait until `is_enough()`, or until the call is over. It fails at `until`."""
        advance = partial(self._advance, call, until, is_enough)
        while (sleep := self._locked(advance)) is not None:
            sleep()

    def _poll(self, seconds: float) -> None:
        """Sleep until something can be read or written."""
        if self._posted or (waker := self._waker) is None:
            return
        poll = select.poll()
        poll.register(self._socket, select.POLLIN | (select.POLLOUT if self._awaits_room else 0))
        poll.register(waker.receiver, select.POLLIN)
        if waker.receiver.fileno() in dict(poll.poll(math.ceil(seconds * 1000))):
            waker.receiver.recv(READ_BYTES)

    def _locked(self, change: Callable[[], T]) -> T:
        """Make the posted changes and this one, and send what results from them."""
        with self._lock:
            if self._is_changing:
                self._lose("a call on the connection was interrupted")
            self._is_changing = True
            if self._posted:
                for _ in range(len(self._posted)):
                    self._posted.popleft()()
                self._wake()
            result = change()
            self._write()
            if self._http2.is_done:
                self._lose("the connection was closed")
            if self._loss and self._poller is None:
                self._close_socket()
                self._waker = None
            self._is_changing = False
            return result

    # --- with the lock held -----------------------------------------------------------------------

    def _advance(
        self, call: Http2Call, until: float, is_enough: Callable[[], bool]
    ) -> Callable[[], None] | None:
        """Returns how the call's thread has to sleep; None if its wait is over."""
        self._waiters.pop(call, None)
        call.changed = no_listener
        if self._poller is call:
            self._poller = None
            self._read()
        if not is_enough() and not call.is_over:
            left = until - time.monotonic()
            if self._loss:
                self._http2.cancel(call, Code.UNAVAILABLE, self._loss)
            elif left <= 0.0:
                self._http2.cancel(call, Code.DEADLINE_EXCEEDED, "timed out waiting for a response")
                self._wake()  # a ping may be due earlier now
            elif self._poller is None:
                seconds = min(left, self._check_keepalive(), SLEEP_SECONDS_MAX)
                self._write()
                self._poller, self._awaits_room = call, bool(self._http2.out)
                return partial(self._poll, 0.0 if self._loss else seconds)
            else:
                wakeup = self._waiters[call] = Wakeup()
                call.changed = wakeup.send
                return partial(wakeup.sleep, left)
        self._hand_over()
        return None

    def _forget(self, call: Http2Call) -> None:
        self._http2.cancel(call)
        self._waiters.pop(call, None)
        if self._poller is call:
            self._poller = None
        self._hand_over()

    def _hand_over(self) -> None:
        if self._waiters and self._poller is None:
            next(iter(self._waiters.values())).send()

    def _check_keepalive(self) -> float:
        """Ping a silent server, or give it up. Returns the seconds until the next check."""
        try:
            return self._http2.check_keepalive(time.monotonic())
        except Fault as fault:
            self._lose(fault.text)
            return 0.0

    def _read(self) -> bool:
        """Returns whether more input may be pending."""
        if self._loss:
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
            if not self._awaits_room:
                self._wake()
        except OSError as error:
            self._lose(explain(error))

    def _lose(self, reason: str) -> None:
        """Fail all calls. The socket is closed as soon as no thread polls it."""
        self._loss = self._loss or reason
        self._http2.lose(self._loss)
        self._wake()
