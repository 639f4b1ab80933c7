"""What every transport offers: links to members, and a listener in each member."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Generic, Protocol, TypeVar

from etcray.protocol.member import StreamAddress
from etcray.protocol.methods import Kind
from etcray.support.waiters import Steps
from etcray_storage.types import MemberId

Address = Any
"""Where a member is. Only the carrier that it belongs to looks inside."""


class MemberUnreachableError(Exception):
    """A member did not answer, or not in time: it is dead, or the way to it is, or another one answers there.
    What it was asked for may have been done all the same."""


class Observer(Protocol):
    """What a link between two members reports. Called on the link's own thread, without a lock."""

    @property
    def is_over(self) -> bool:
        """Nothing more will be sent: the link closes itself."""

    @property
    def has_messages(self) -> bool:
        """Something waits for the link to become ready."""

    def flush(self) -> None:
        """The link is ready again."""

    def reached(self, is_reached: bool) -> None: ...

    def lost(self) -> None:
        """Envelopes may have been lost, and the peer may be dead."""

    def round_trip(self, seconds: float) -> None: ...

    def received(self, envelope: bytes) -> None:
        """The peer replied with Raft messages."""

    def rejected(self, envelope: bytes) -> None:
        """The peer replied that this member was removed from the cluster."""

    def failed(self, error: BaseException) -> None:
        """The link's thread hit a bug."""


class _Addressed(Protocol):
    @property
    def problem(self) -> str:
        """The network address that could not be reached lately, and why; empty if there is none."""

    def redirect(self, address: Address) -> None:
        """The member may be at another address now. Calls that are in flight go on."""

    def is_local(self) -> bool:
        """Whether the member is on this machine."""

    def close(self) -> None: ...


class Link(_Addressed, Protocol):
    """To one member, for threads. Thread-safe, but one thread at a time sends."""

    @property
    def is_ready(self) -> bool:
        """Whether `send` would take an envelope now. Only a link with an observer ever is."""

    def send(self, envelope: bytes, *, reply_to: MemberId) -> None:
        """Never blocks, and may lose it. `reply_to` is the sender if the peer will reply, otherwise NOBODY: a
        carrier may bring that reply back without another message."""

    def call(self, kind: Kind, request: bytes, seconds: float) -> bytes:
        """The member's answer. Raises MemberUnreachableError."""


class AsyncLink(_Addressed, Protocol):
    """To one member, for an event loop, with many calls in flight."""

    def call(self, kind: Kind, request: bytes) -> Awaitable[bytes]:
        """The call may leave before it is awaited. Awaiting it may raise MemberUnreachableError, or never
        return."""


def failed_call(error: MemberUnreachableError) -> Awaitable[bytes]:
    """What `AsyncLink.call` returns if the call cannot be made."""
    call: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    call.set_exception(error)
    return call


class Service(Protocol):
    """What a member does with what its listener receives."""

    member: MemberId
    calls: dict[int, Callable[[bytes], bytes]]
    """By their `Kind`: those that may block,"""
    waiting_calls: dict[int, Callable[[bytes], Steps[Any]]]
    """and those that are quick, except for what they wait for."""

    def hear(self, envelope: bytes) -> bytes | None:
        """Take a peer's messages. Returns an envelope if that peer was removed."""

    def settle(self, write_seconds_max: float) -> None:
        """Write and apply what `hear` or a proposal produced, on this thread if the disk is that quick."""

    def hold(self, peer: MemberId) -> Callable[[], bytes]:
        """Keep messages for a peer back. The function ends that, and returns their envelope, or nothing."""

    def fail(self, error: BaseException) -> None:
        """End the process."""


class Listener(Protocol):
    """Serves from its creation until `close`."""

    @property
    def address(self) -> StreamAddress | None:
        """Of its sockets, if it has any."""

    def close(self) -> None: ...


class Carrier(Protocol):
    """One transport."""

    def listen(self, service: Service) -> Listener:
        """Raises OperatingError, OSError."""

    def introduced(self, addresses: Mapping[int, Address]) -> None:
        """The member that listens has learned where the others are."""

    def link(self, member: MemberId, address: Address, observer: Observer | None = None) -> Link: ...

    def async_link(self, member: MemberId, address: Address) -> AsyncLink: ...


L = TypeVar("L", bound=_Addressed)


class Links(Generic[L]):
    """To all members. Thread-safe."""

    def __init__(self, make: Callable[[MemberId, Address], L]) -> None:
        self._make = make
        self._changing = threading.Lock()
        self.by_member: Mapping[MemberId, L] = {}
        """Replaced as a whole."""

    def set_addresses(self, addresses: Mapping[int, Address]) -> None:
        """Of all members; links to others are closed."""
        with self._changing:
            before, now = self.by_member, dict[MemberId, L]()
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
