"""The interfaces of a transport: links for callers, and a listener in each member."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Generic, Protocol, TypeVar

from etcray.protocol.member import StreamAddress, encode
from etcray.protocol.methods import Kind
from etcray.support.waiters import Steps
from etcray_storage.protocol.types import MemberId

Address = Any
"""The address of a member. It is opaque outside its transport."""


class MemberUnreachableError(Exception):
    """A member did not answer in time: it is dead, the network failed, or another process has its address.
    The request may still have been executed.
    """


class Observer(Protocol):
    """Receives the events of a link between two members, on the link's thread and without a lock."""

    @property
    def is_over(self) -> bool:
        """True once nothing more will be sent. The link then closes itself."""

    @property
    def has_messages(self) -> bool:
        """Whether messages wait for the link to become ready."""

    def flush(self) -> None:
        """Send the waiting messages: the link is ready again."""

    def reached(self, is_reached: bool) -> None: ...

    def lost(self, is_late: bool = False) -> None:
        """A call or the connection failed, so the envelopes that were sent may not have arrived.

        `is_late` is true if a call timed out, which also happens when the peer is only busy. Any other
        failure suggests that the peer is dead."""

    def round_trip(self, seconds: float) -> None: ...

    def received(self, envelope: bytes) -> None:
        """The peer replied with Raft messages."""

    def rejected(self, envelope: bytes) -> None:
        """The peer replied that this member was removed from the cluster."""

    def failed(self, error: BaseException) -> None:
        """The link's thread hit a bug."""


NEVER_REACHED: Final = ", never reached so far"
"""Ends the `problem` of a link that has not worked at its address. Only then is a closed port likely."""


class _Addressed(Protocol):
    @property
    def problem(self) -> str:
        """The network address that could not be reached lately, and why; empty if there is none."""

    def redirect(self, address: Address) -> None:
        """Use this address for later calls. Calls in flight continue."""

    def is_local(self) -> bool:
        """Whether the member is on this machine."""

    def close(self) -> None: ...


class Link(_Addressed, Protocol):
    """A blocking link to one member. Thread-safe, but only one thread at a time may send."""

    @property
    def is_ready(self) -> bool:
        """Whether `send` would take an envelope now. Always False without an observer."""

    def send(self, envelope: bytes, *, reply_to: MemberId) -> None:
        """Send without blocking; the envelope may be lost. `reply_to` is the sender if the peer will reply,
        otherwise NOBODY. A transport may then return the reply without a separate message.
        A link that is not ready may still send an envelope that needs no reply, out of order.
        """

    def call(self, kind: Kind, request: bytes, seconds: float) -> bytes:
        """Return the member's reply. Raises MemberUnreachableError."""


class AsyncLink(_Addressed, Protocol):
    """An asyncio link to one member, with many calls in flight."""

    @property
    def silent_host(self) -> str:
        """The address of the member's machine if that is silent, and otherwise empty. On `direct` it is
        silent if the last dial got not even a refusal, and on `ray` if its raylet has stopped answering."""

    def call(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        """Start a call, possibly before it is awaited. Awaiting it may raise MemberUnreachableError, or never
        return.
        """


def failed_call(error: MemberUnreachableError) -> Awaitable[bytes]:
    """Return an awaitable that raises the error, for a call that cannot be made."""
    call: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    call.set_exception(error)
    return call


class Service(Protocol):
    """The handlers to which a listener passes messages and calls."""

    member: MemberId
    calls: dict[int, Callable[[bytes], object]]
    """Handlers that may block, by `Kind`. The listener passes their replies through `encoded`."""
    waiting_calls: dict[int, Callable[[bytes], Steps[Any]]]
    """Handlers that yield their waits instead of blocking, by `Kind`."""

    @property
    def receive(self) -> Callable[[Sequence[bytes | memoryview], MemberId], tuple[bytes, bool]]:
        """Takes a peer's envelopes, and the member whose messages to return instead of sending them, or
        NOBODY. Returns an envelope or nothing, and whether that rejects a removed sender. Raises
        msgspec.DecodeError."""

    @property
    def fail(self) -> Callable[[BaseException], None]:
        """Ends the process."""


def encoded(reply: object) -> bytes:
    return reply if isinstance(reply, bytes) else encode(reply)


class Listener(Protocol):
    """Serves from its creation until `close`."""

    @property
    def address(self) -> StreamAddress | None:
        """The address of its sockets; None if it has none."""

    def close(self) -> None: ...


class PeerTransport(Protocol):
    """A transport: creates listeners and links."""

    def listen(self, service: Service) -> Listener:
        """Start serving. Raises OperatingError or OSError."""

    def introduced(self, addresses: Mapping[int, Address]) -> None:
        """Called when the listening member learns the addresses of the others."""

    def link(self, member: MemberId, address: Address, observer: Observer | None = None) -> Link: ...

    def async_link(self, member: MemberId, address: Address) -> AsyncLink: ...


L = TypeVar("L", bound=_Addressed)


class Links(Generic[L]):
    """One link for each member. Thread-safe."""

    def __init__(self, make: Callable[[MemberId, Address], L]) -> None:
        self._make = make
        self._lock = threading.Lock()
        self.by_member: Mapping[MemberId, L] = {}
        """Replaced as a whole."""

    def set_addresses(self, addresses: Mapping[int, Address], *, is_partial: bool = False) -> None:
        """Set the addresses of members. Unless the list `is_partial`, close the links to all others."""
        with self._lock:
            before = self.by_member
            now = dict(before) if is_partial else {}
            for member, address in ((MemberId(number), address) for number, address in addresses.items()):
                now[member] = before.get(member) or self._make(member, address)
                now[member].redirect(address)
            self.by_member = now
        for gone in before.keys() - now.keys():
            before[gone].close()

    def local_members(self) -> frozenset[MemberId]:
        return frozenset(member for member, link in self.by_member.items() if link.is_local())

    def problems(self) -> dict[MemberId, str]:
        return {member: problem for member, link in self.by_member.items() if (problem := link.problem)}

    def close(self) -> None:
        for link in self.by_member.values():
            link.close()
