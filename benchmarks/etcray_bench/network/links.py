"""The wrapper around a process's carrier and its links. See `etcray.transport.link` for their contracts."""

from __future__ import annotations

import asyncio
import random
import threading
import time
from collections import deque
from collections.abc import Awaitable, Mapping
from functools import partial
from math import inf
from typing import Final, Generic, TypeVar

import msgspec

from etcray.protocol.methods import Kind
from etcray.transport.calls import Callee, CallTransport, Pending
from etcray.transport.link import (
    Address,
    AsyncLink,
    Link,
    Listener,
    MemberUnreachableError,
    Observer,
    PeerTransport,
    Service,
    failed_call,
)
from etcray_bench.network.description import PERFECT, Network, Path
from etcray_bench.network.timing import Direction
from etcray_storage.protocol.limits import MIB, STREAM_CALLS_MAX
from etcray_storage.protocol.types import MemberId

GIVE_UP_SECONDS: Final = 2.0
"""A call or a stream fails after so long in a partition, as the sockets of `direct` do."""
QUEUED_BYTES_MAX: Final = 16 * MIB
"""A stream with this many bytes queued is not ready. It exceeds Raft's window, so only the window limits
it."""
POLL_SECONDS: Final = 0.25
"""How often an idle stream checks for a partition."""


class Wiring(msgspec.Struct, frozen=True, kw_only=True):
    """A network, applied to one cluster."""

    network: Network
    members: dict[int, str]
    """Sites by member id. A member that is added later is at the first site."""
    began: float | None = None
    """When the schedule of partitions began, by time.time(). None: not yet."""
    slow_member: int = 0
    slow_ms: float = 0.0
    """Added to every round trip with that member."""

    def site_of(self, member: int) -> str:
        return self.members.get(member, self.network.sites[0])


class Emulator:
    """The network as one actor sees it: a member, a gateway, or else the history."""

    def __init__(self, *, member: int | None = None, gateway: int | None = None) -> None:
        self._member = member
        self._gateway = gateway
        self.wiring: Wiring | None = None
        """This may be replaced at any time, and applies to the messages that are sent from then on."""
        self.envelopes = 0
        """The number of envelopes sent to peers so far."""

    def _site(self, wiring: Wiring) -> str:
        if self._member is not None:
            return wiring.site_of(self._member)
        if self._gateway is not None:
            return wiring.network.site_of_gateway(self._gateway)
        return wiring.network.sites[0]

    def is_beside(self, member: int) -> bool:
        wiring = self.wiring
        return wiring is None or self._site(wiring) == wiring.site_of(member)

    def path_to(self, member: int) -> Path | None:
        """The path to a member; None during a partition."""
        wiring = self.wiring
        if wiring is None:
            return PERFECT
        here, there = self._site(wiring), wiring.site_of(member)
        if wiring.began is not None and wiring.network.is_cut(here, there, time.time() - wiring.began):
            return None
        path = wiring.network.path(here, there)
        if wiring.slow_member in (self._member, member):
            return path._replace(delay=path.delay + wiring.slow_ms / 2e3)
        return path


class _Connection:
    """A connection from this actor to one member. Times come from time.monotonic(), and are inf if a
    partition drops the message."""

    def __init__(self, emulator: Emulator, member: MemberId) -> None:
        self.emulator = emulator
        self.member = member
        self._lock = threading.Lock()
        self._out, self._back = Direction(random.Random()), Direction(random.Random())

    def path(self) -> Path | None:
        return self.emulator.path_to(self.member)

    def out(self, message: bytes) -> float:
        return self._arrival(self._out, message)

    def back(self, message: bytes) -> float:
        return self._arrival(self._back, message)

    def _arrival(self, direction: Direction, message: bytes) -> float:
        path = self.path()
        if path is None:
            return inf
        if path == PERFECT:
            return 0.0
        with self._lock:
            return direction.arrival(path, time.monotonic(), len(message))

    def unreachable(self) -> MemberUnreachableError:
        return MemberUnreachableError(f"member {self.member:x} did not answer over the emulated network")


class EmulatedTransport:
    """This wraps another transport, and passes its messages through the emulated network."""

    def __init__(self, carrier: PeerTransport, emulator: Emulator) -> None:
        self._transport = carrier
        self._emulator = emulator

    def listen(self, service: Service) -> Listener:
        return self._transport.listen(service)

    def introduced(self, addresses: Mapping[int, Address]) -> None:
        self._transport.introduced(addresses)

    def link(self, member: MemberId, address: Address, observer: Observer | None = None) -> Link:
        connection = _Connection(self._emulator, member)
        if isinstance(self._transport, CallTransport):
            return _CallLink(self._transport.link(member, _Callee(address, connection), observer), connection)
        return _StreamLink(self._transport, address, observer, connection)

    def async_link(self, member: MemberId, address: Address) -> AsyncLink:
        return _AsyncLink(self._transport.async_link(member, address), _Connection(self._emulator, member))


L = TypeVar("L", Link, AsyncLink)


class _Wrapper(Generic[L]):
    def __init__(self, link: L, connection: _Connection) -> None:
        self._link: L = link
        self._connection = connection

    @property
    def problem(self) -> str:
        return self._link.problem

    def redirect(self, address: Address) -> None:
        self._link.redirect(address)

    def is_local(self) -> bool:
        return self._link.is_local() and self._connection.emulator.is_beside(self._connection.member)

    def close(self) -> None:
        self._link.close()


# --- gateways, on both transports ---------------------------------------------------------------


class _AsyncLink(_Wrapper[AsyncLink]):
    def __init__(self, link: AsyncLink, connection: _Connection) -> None:
        super().__init__(link, connection)
        self._calls: set[asyncio.Task[bytes]] = set()

    @property
    def silent_host(self) -> str:
        return self._link.silent_host

    def call(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        wiring = self._connection.emulator.wiring
        if wiring is None or (not wiring.network.partitions and self._connection.path() == PERFECT):
            return self._link.call(kind, request)
        if len(self._calls) >= STREAM_CALLS_MAX:
            return failed_call(self._connection.unreachable())
        call = asyncio.ensure_future(self._call(kind, request, self._connection.out(request)))
        self._calls.add(call)
        call.add_done_callback(self._calls.discard)
        return call

    async def _call(self, kind: Kind, request: bytes, arrival: float) -> bytes:
        await self._until(arrival)
        answer = await self._link.call(kind, request)
        await self._until(self._connection.back(answer))
        return answer

    async def _until(self, arrival: float) -> None:
        if arrival == inf:
            await asyncio.sleep(GIVE_UP_SECONDS)
            raise self._connection.unreachable()
        if (seconds := arrival - time.monotonic()) > 0:
            await asyncio.sleep(seconds)


# --- members and the history, on `ray` ----------------------------------------------------------


class _CallLink(_Wrapper[Link]):
    """The delay is inside each call, so the link's timeout and its one call in flight apply to it."""

    def redirect(self, address: Address) -> None:
        self._link.redirect(_Callee(address, self._connection))

    @property
    def is_ready(self) -> bool:
        return self._link.is_ready

    def send(self, envelope: bytes, *, reply_to: MemberId) -> None:
        self._connection.emulator.envelopes += 1
        self._link.send(envelope, reply_to=reply_to)

    def call(self, kind: Kind, request: bytes, seconds: float) -> bytes:
        return self._link.call(kind, request, seconds)


class _Callee:
    def __init__(self, callee: Callee, connection: _Connection) -> None:
        self._callee = callee
        self._connection = connection

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Callee) and self._callee == other._callee

    def __hash__(self) -> int:
        return hash(self._callee)

    def is_local(self) -> bool:
        return self._callee.is_local()

    def silent_host(self) -> str:
        return self._callee.silent_host()

    def begin(self, kind: Kind, request: bytes) -> Pending:
        if self._connection.emulator.wiring is None:
            return self._callee.begin(kind, request)
        return _DelayedCall(self._callee, self._connection, kind, request)

    def call_async(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        return self._callee.call_async(kind, request)


class _DelayedCall:
    """The thread that waits for the answer also makes the call, once the request is due."""

    def __init__(self, callee: Callee, connection: _Connection, kind: Kind, request: bytes) -> None:
        self._connection = connection
        self._begin = partial(callee.begin, kind, request)
        self._gives_up_at = time.monotonic() + GIVE_UP_SECONDS
        self._arrival = connection.out(request)
        """The arrival time of the request, and later that of the response."""
        self._pending = None if self._arrival else self._begin()
        self._answer: bytes | None = None

    def answer(self, seconds: float) -> bytes | None:
        deadline = time.monotonic() + seconds
        if self._pending is None:
            if not self._has_arrived(deadline):
                return None
            self._pending = self._begin()
        if self._answer is None:
            self._answer = self._pending.answer(max(0.0, deadline - time.monotonic()))
            if self._answer is None:
                return None
            self._arrival = self._connection.back(self._answer)
        return self._answer if self._has_arrived(deadline) else None

    def _has_arrived(self, deadline: float) -> bool:
        if self._arrival < inf:
            return _wait_until(self._arrival, deadline)
        if _wait_until(self._gives_up_at, deadline):
            raise self._connection.unreachable()
        return False

    def abandon(self) -> None:
        if self._pending is not None:
            self._pending.abandon()


def _wait_until(moment: float, deadline: float) -> bool:
    """Sleep until `moment`. Returns False if the deadline came first."""
    if (seconds := min(moment, deadline) - time.monotonic()) > 0:
        time.sleep(seconds)
    return moment <= deadline


# --- members and the history, on `direct` -------------------------------------------------------


class _StreamLink(_Wrapper[Link]):
    """Envelopes wait in a queue, from which a thread sends each when it is due."""

    def __init__(
        self, carrier: PeerTransport, address: Address, observer: Observer | None, connection: _Connection
    ) -> None:
        self._changed = threading.Condition()
        self._queue: deque[tuple[float, bytes, MemberId]] = deque()
        """An envelope stays in it until it has been sent, so that none overtakes it."""
        self._queued_bytes = 0
        self._is_closed = False
        observed = None if observer is None else _Observed(observer, connection, self._queue)
        super().__init__(carrier.link(connection.member, address, observed), connection)
        if observed is not None:
            threading.Thread(target=self._run, args=(observed,), name="network", daemon=True).start()

    @property
    def is_ready(self) -> bool:
        return self._link.is_ready and self._queued_bytes < QUEUED_BYTES_MAX

    def send(self, envelope: bytes, *, reply_to: MemberId) -> None:
        self._connection.emulator.envelopes += 1
        arrival = self._connection.out(envelope)
        if not arrival and not self._queue:
            self._link.send(envelope, reply_to=reply_to)
        elif arrival < inf:
            with self._changed:
                self._queue.append((arrival, envelope, reply_to))
                self._queued_bytes += len(envelope)
                if len(self._queue) == 1:
                    self._changed.notify()

    def call(self, kind: Kind, request: bytes, seconds: float) -> bytes:
        deadline = time.monotonic() + seconds
        self._wait(self._connection.out(request), deadline)
        answer = self._link.call(kind, request, deadline - time.monotonic())
        self._wait(self._connection.back(answer), deadline)
        return answer

    def _wait(self, arrival: float, deadline: float) -> None:
        if arrival == inf:
            deadline = min(deadline, time.monotonic() + GIVE_UP_SECONDS)
        if not _wait_until(arrival, deadline):
            raise self._connection.unreachable()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify()
        super().close()

    def _run(self, observer: Observer) -> None:
        connected_at, is_lost = time.monotonic(), False
        try:
            while not self._is_closed and not observer.is_over:
                self._send_next(observer)
                if self._connection.path() is not None:
                    if is_lost:
                        observer.reached(self._link.is_ready)
                    connected_at, is_lost = time.monotonic(), False
                elif not is_lost and time.monotonic() >= connected_at + GIVE_UP_SECONDS:
                    is_lost = True
                    observer.reached(False)
                    observer.lost()
        except BaseException as error:
            observer.failed(error)
            raise

    def _send_next(self, observer: Observer) -> None:
        """Send the next envelope if it is due; otherwise wait briefly."""
        with self._changed:
            seconds = self._queue[0][0] - time.monotonic() if self._queue else inf
            if seconds > 0:
                self._changed.wait(min(seconds, POLL_SECONDS))
                return
            _, envelope, reply_to = self._queue[0]
        self._link.send(envelope, reply_to=reply_to)
        with self._changed:
            self._queue.popleft()
            was_full = self._queued_bytes >= QUEUED_BYTES_MAX
            self._queued_bytes -= len(envelope)
        if was_full:
            observer.flush()


class _Observed:
    """The observer that the socket's link gets."""

    def __init__(
        self, observer: Observer, connection: _Connection, queue: deque[tuple[float, bytes, MemberId]]
    ) -> None:
        self._observer = observer
        self._connection = connection
        self._queue = queue

    @property
    def is_over(self) -> bool:
        return self._observer.is_over and not self._queue

    @property
    def has_messages(self) -> bool:
        return self._observer.has_messages

    def round_trip(self, seconds: float) -> None:
        """Add the emulated delay: the link measures the round trip on its socket, after the queue."""
        if (path := self._connection.path()) is not None:
            self._observer.round_trip(seconds + 2 * path.delay)

    def flush(self) -> None:
        self._observer.flush()

    def reached(self, is_reached: bool) -> None:
        self._observer.reached(is_reached)

    def lost(self, is_late: bool = False) -> None:
        self._observer.lost(is_late)

    def received(self, envelope: bytes) -> None:
        self._observer.received(envelope)

    def rejected(self, envelope: bytes) -> None:
        self._observer.rejected(envelope)

    def failed(self, error: BaseException) -> None:
        self._observer.failed(error)
