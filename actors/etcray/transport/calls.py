"""A transport made of calls that return a value: Ray's actor calls (`ray`), or function calls (`memory`).

A Ray call costs about a millisecond of CPU whatever it carries, so this makes as few as it can:

- A member has one call in flight to each peer. What Raft produces meanwhile goes into the next one. That also
  keeps messages in order, which Ray does not promise.
- A follower's reply (an ack, a vote) is the return value of the call that asked for it. Only if its disk is
  slow does the call return first, and the ack follow in a call of its own.

Ray has no timeout for a call, and reports a silent node late. So after a call that takes too long, the next
one begins. The first may still run: Raft and the sessions of gateways allow for that. Its Raft messages are
used whenever they arrive, and its entries are not sent again unless the peer rejects a later append.
Otherwise a peer that is short of CPU would get every entry twice, and would never be heard.
"""

from __future__ import annotations

import queue
import struct
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from etcray.protocol.methods import Kind
from etcray.support import timers
from etcray.support.tick_clock import TICK_SECONDS, TickClock
from etcray.support.waiters import run
from etcray.transport.link import Address, MemberUnreachableError, Observer, Service, encoded, failed_call
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import NOBODY, MemberId

BYTES_PER_SECOND_MIN: Final = 4 * MIB
"""The timeout of a large envelope grows by its transfer time at this rate."""

RETRY_PAUSE_SECONDS: Final = 0.05
"""The pause after a failed call to a peer."""

PING_SECONDS: Final = 5.0
"""An idle link is tried this often. That keeps Ray's connection open for an election, and metrics current."""

POLL_SECONDS: Final = 1.0
"""How often an idle link checks whether its peer was removed, and tries a peer that it has not reached."""

LATE_CALLS_MAX: Final = 4
"""Calls that have timed out, and whose replies a link still looks for."""

TICKS_PER_CALL: Final = 6
TICK_SECONDS_MAX: Final = 0.5
"""A waiting call wakes twice per tick of its timeout's clock, so a long poll has longer ticks."""

_REQUEST: Final = struct.Struct("<Q")
"""The prefix of a request: the member whose messages to return. Without an envelope it is a ping."""
_REPLY: Final = struct.Struct("<f?")
"""The prefix of a reply: seconds spent in the peer, and whether the envelope, if any, is a rejection."""


class Pending(Protocol):
    """A call in flight."""

    def answer(self, seconds: float) -> bytes | None:
        """Return the reply, or None if it does not arrive in time. Raises MemberUnreachableError."""

    def abandon(self) -> None:
        """Stop waiting for the reply. `answer` still returns it once it has arrived."""


class Callee(Protocol):
    """The address of one process of a member. Both calls may raise MemberUnreachableError at once."""

    def begin(self, kind: Kind, request: bytes) -> Pending:
        """Never blocks."""

    def call_async(self, kind: Kind, request: bytes) -> Awaitable[bytes]: ...

    def is_local(self) -> bool: ...

    def silent_host(self) -> str:
        """See `link.AsyncLink.silent_host`."""


class CallTransport:
    """See `link.PeerTransport`. Its addresses are `Callee`s."""

    def __init__(self, timeout_seconds: float) -> None:
        """`timeout_seconds` is the timeout of a call that carries Raft messages."""
        self._timeout_seconds = timeout_seconds

    def listen(self, service: Service) -> CallServer:
        return CallServer(service)

    def introduced(self, addresses: Mapping[int, Address]) -> None:
        """Nothing to open: any holder of the address can call."""

    def link(self, member: MemberId, address: Address, observer: Observer | None = None) -> CallLink:
        return CallLink(member, address, observer, self._timeout_seconds)

    def async_link(self, member: MemberId, address: Address) -> AsyncCallLink:
        return AsyncCallLink(member, address)


class _Calling:
    problem: Final = ""
    """Always empty: Ray manages the addresses, and itself reports nodes that it cannot reach."""

    def __init__(self, member: MemberId, address: Callee) -> None:
        self.member: Final = member
        self._callee = address
        self._is_closed = False

    def redirect(self, address: Callee) -> None:
        if address != self._callee:  # an equal address would lose track of the calls in flight
            self._callee = address

    def is_local(self) -> bool:
        return self._callee.is_local()

    def close(self) -> None:
        self._is_closed = True

    def _open_callee(self) -> Callee:
        if self._is_closed:
            raise MemberUnreachableError(f"the link to member {self.member:x} is closed")
        return self._callee


class AsyncCallLink(_Calling):
    """See `link.AsyncLink`."""

    def __init__(self, member: MemberId, address: Callee) -> None:
        super().__init__(member, address)
        self._connect()

    @property
    def silent_host(self) -> str:
        return self._callee.silent_host()

    def redirect(self, address: Callee) -> None:
        if address != self._callee:
            self._callee = address
            self._connect()

    def _connect(self) -> None:
        """Connect now: a process's first call to an actor needs Ray's head, which may be down when a request
        arrives.
        """
        with suppress(MemberUnreachableError):
            self._callee.begin(Kind.MESSAGES, _REQUEST.pack(NOBODY)).abandon()

    def call(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        try:
            return self._open_callee().call_async(kind, request)
        except MemberUnreachableError as error:
            return failed_call(error)


class _Exchange(NamedTuple):
    """One call with an envelope, or a ping."""

    callee: Callee
    pending: Pending | None
    """None if the call could not be made."""
    began: float
    size: int


class CallLink(_Calling):
    """See `link.Link`. The sending thread starts the call, and the link's thread waits for its result."""

    def __init__(
        self, member: MemberId, address: Callee, observer: Observer | None, timeout_seconds: float
    ) -> None:
        super().__init__(member, address)
        self._timeout_seconds = timeout_seconds
        self.is_ready = observer is not None
        self._exchanges: timers.TimedQueue[_Exchange | None] = timers.SimpleQueue()
        """Holds at most one call. None wakes the thread."""
        self._late: deque[Pending] = deque(maxlen=LATE_CALLS_MAX)
        self._ping_at = 0.0
        self._thread: threading.Thread | None = None
        if observer is not None:
            name = f"link-{member:x}"
            self._thread = threading.Thread(target=self._run, args=(observer,), name=name, daemon=True)
            self._thread.start()

    def redirect(self, address: Callee) -> None:
        if address != self._callee:
            self._ping_at = 0.0
        super().redirect(address)

    def send(self, envelope: bytes, *, reply_to: MemberId) -> None:
        if self.is_ready:
            self.is_ready = False
            self._exchanges.put(self._begin(_REQUEST.pack(reply_to) + envelope))
        elif reply_to == NOBODY:
            with suppress(MemberUnreachableError):
                self._open_callee().begin(Kind.MESSAGES, _REQUEST.pack(NOBODY) + envelope).abandon()

    def call(self, kind: Kind, request: bytes, seconds: float) -> bytes:
        callee = self._open_callee()
        return self._wait(callee, callee.begin(kind, request), seconds)

    def close(self) -> None:
        super().close()
        self.is_ready = False
        if self._thread is not None:
            self._exchanges.put(None)
            self._thread.join(POLL_SECONDS)

    def _begin(self, request: bytes) -> _Exchange:
        callee, began = self._callee, time.monotonic()
        try:
            return _Exchange(callee, callee.begin(Kind.MESSAGES, request), began, len(request))
        except MemberUnreachableError:
            return _Exchange(callee, None, began, 0)

    def _wait(
        self, callee: Callee, pending: Pending, seconds: float, meanwhile: Callable[[], None] = lambda: None
    ) -> bytes:
        """A pause of this whole machine does not count towards the timeout."""
        answer: bytes | None = None

        def is_over(seconds: float) -> bool:
            nonlocal answer
            answer = pending.answer(seconds)
            meanwhile()
            return answer is not None or self._is_closed or callee is not self._callee

        tick_seconds = min(max(seconds / TICKS_PER_CALL, TICK_SECONDS), TICK_SECONDS_MAX)
        TickClock(time.monotonic, tick_seconds).wait(is_over, seconds)
        if answer is None:
            pending.abandon()
            raise MemberUnreachableError(f"member {self.member:x} did not answer within {seconds:g} s")
        return answer

    # --- the thread ---------------------------------------------------------------------------

    def _run(self, observer: Observer) -> None:
        try:
            while not self._is_closed and not (observer.is_over and self.is_ready):
                if self.is_ready and time.monotonic() >= self._ping_at:
                    self._reply(self._begin(_REQUEST.pack(NOBODY)), observer)
                with suppress(queue.Empty):
                    exchange = self._exchanges.get(timeout=POLL_SECONDS)
                    if exchange is not None:
                        self._finish(exchange, observer)
        except BaseException as error:
            observer.failed(error)
            raise

    def _finish(self, exchange: _Exchange, observer: Observer) -> None:
        reply = self._reply(exchange, observer)
        if self._is_closed:
            return
        if reply is None and exchange.callee is self._callee:
            is_late = time.monotonic() >= exchange.began + self._timeout_seconds
            if is_late and exchange.pending is not None:
                self._late.append(exchange.pending)
            observer.lost(is_late)
            time.sleep(RETRY_PAUSE_SECONDS)
        # Set this before processing the reply, so that Raft's response is sent with the waiting messages.
        self.is_ready = True
        self._take_late(observer)
        if reply is not None:
            _deliver(reply, observer)
        observer.flush()

    def _take_late(self, observer: Observer) -> None:
        """Deliver the late replies that have arrived. Raft keeps calling a peer that owes it one, so it is
        enough to look during and after each call."""
        for _ in range(len(self._late)):
            pending = self._late.popleft()
            with suppress(MemberUnreachableError):
                if (reply := pending.answer(0.0)) is None:
                    self._late.append(pending)
                else:
                    _deliver(reply, observer)

    def _reply(self, exchange: _Exchange, observer: Observer) -> bytes | None:
        reply = None
        if exchange.pending is not None:
            with suppress(MemberUnreachableError):
                seconds = self._timeout_seconds + exchange.size / BYTES_PER_SECOND_MIN
                reply = self._wait(
                    exchange.callee, exchange.pending, seconds, lambda: self._take_late(observer)
                )
        now = time.monotonic()
        self._ping_at = now + (POLL_SECONDS if reply is None else PING_SECONDS)
        observer.reached(reply is not None)
        if reply is not None:
            self._late.clear()  # this reply is newer
            seconds_in_peer, _ = _REPLY.unpack_from(reply)
            observer.round_trip(max(0.0, now - exchange.began - seconds_in_peer))
        return reply


def _deliver(reply: bytes, observer: Observer) -> None:
    if len(reply) > _REPLY.size:
        _, is_rejection = _REPLY.unpack_from(reply)
        (observer.rejected if is_rejection else observer.received)(envelope_in_reply(reply))


def envelope_in_request(request: bytes) -> memoryview:
    """Return the envelope in a call of kind MESSAGES; empty for a ping."""
    return memoryview(request)[_REQUEST.size :]


def envelope_in_reply(reply: bytes) -> bytes:
    """Empty if there is none."""
    return reply[_REPLY.size :]


class CallServer:
    """See `link.Listener`. Each call runs on the calling thread, and holds it while it waits."""

    address: Final = None

    def __init__(self, service: Service) -> None:
        self._service = service
        self._is_closed = False

    def close(self) -> None:
        self._is_closed = True

    def answer(self, kind: int, request: bytes) -> bytes:
        """Raises MemberUnreachableError, with the reason, if the member could not answer."""
        service = self._service
        if self._is_closed:
            raise MemberUnreachableError(f"member {service.member:x} is closed")
        try:
            if kind == Kind.MESSAGES:
                return self._exchange(request)
            if (begin := service.waiting_calls.get(kind)) is not None:
                return encoded(run(begin(request)))
            if (call := service.calls.get(kind)) is not None:
                return encoded(call(request))
        except Exception as error:
            raise MemberUnreachableError(f"{type(error).__name__}: {error}") from error
        raise MemberUnreachableError(f"member {service.member:x} knows no call of kind {kind}")

    def _exchange(self, request: bytes) -> bytes:
        began = time.monotonic()
        (reply_to,) = _REQUEST.unpack_from(request)
        if len(request) == _REQUEST.size:
            return _REPLY.pack(0.0, False)
        envelope, is_rejection = self._service.receive([envelope_in_request(request)], reply_to)
        return _REPLY.pack(time.monotonic() - began, is_rejection) + envelope
