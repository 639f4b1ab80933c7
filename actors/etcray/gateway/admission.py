"""Decides which machines may connect to a guarded gateway; `runtime.ray_protection` says when one is guarded.

Admitted are this machine, the live nodes of its Ray, and guests: addresses that a program has announced
through Ray, which takes Ray's credentials. Any other machine is admitted only while the cluster has
authentication enabled, and is cut off when that ends. A refused connection is closed before a byte is sent.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final, Generic, TypeVar, cast

from etcray.gateway.dispatch.dispatcher import OWN_PARTS, Dispatcher
from etcray.gateway.http.listener import Traffic
from etcray.support.listening import peer_address
from etcray.support.own_address import is_loopback
from etcray_storage.errors import EtcdError
from etcray_storage.protocol.commands import ReadKind, decode_credentials
from etcray_storage.protocol.types import NOBODY

_Value = TypeVar("_Value")

FindNodes = Callable[[], frozenset[str] | None]
"""The addresses of Ray's live nodes, or None if Ray does not say. It may block."""

NOT_A_NODE: Final = "not a Ray node: enable authentication, or name an address in --listen"
NODES_SECONDS: Final = 5.0
NODE_SECONDS: Final = 0.1
"""The nodes are listed again after `NODES_SECONDS`, or after this long for each node if that is longer."""
LOGINS_SECONDS: Final = 0.5
"""How often authentication is checked while a connection depends on it."""
PAUSE_SECONDS: Final = 0.2
"""The least time between two lookups of one kind, however many strangers connect."""
LOOKUP_SECONDS_MAX: Final = 1.0
"""How long a connection waits for one lookup. After that, the last answer counts."""
WAITING_MAX: Final = 1024
"""Connections that wait for a decision. Further ones are refused."""
GUEST_SECONDS: Final = 3600.0
"""How long a guest may open connections. `Cluster.client` announces itself again when it is refused."""
GUESTS_MAX: Final = 4096


class _Lookup(Generic[_Value]):
    """The last answer to a question. Concurrent callers share one lookup."""

    def __init__(
        self, dispatcher: Dispatcher, ask: Callable[[], Awaitable[_Value | None]], value: _Value
    ) -> None:
        self.value = value
        self.answered_at = -math.inf
        self._dispatcher = dispatcher
        self._ask = ask
        self._running: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        if self._running is None or self._running.done():
            self._running = self._dispatcher.start(self._run())
        await asyncio.wait([self._running], timeout=LOOKUP_SECONDS_MAX)

    async def _run(self) -> None:
        await asyncio.sleep(max(0.0, self.answered_at + PAUSE_SECONDS - time.monotonic()))
        if (value := await self._ask()) is not None:
            self.value = value
        self.answered_at = time.monotonic()


class PeerAdmission:
    """Shared by the guarded ports of one gateway."""

    def __init__(self, dispatcher: Dispatcher, traffic: Traffic, find_nodes: FindNodes) -> None:
        self._dispatcher = dispatcher
        self._traffic = traffic
        self._nodes: _Lookup[frozenset[str]] = _Lookup(
            dispatcher, lambda: asyncio.to_thread(find_nodes), frozenset()
        )
        self._logins = _Lookup(dispatcher, self._has_logins, False)
        self._guests: dict[str, float] = {}
        """When each guest's admission ends, the earliest first."""
        self._waiting = 0
        self._strangers: set[asyncio.Transport] = set()
        """The connections that were admitted because authentication is enabled."""
        dispatcher.start(self._follow_nodes())
        dispatcher.start(self._follow_logins())

    def add_guests(self, addresses: Iterable[str]) -> None:
        for address in addresses:
            self._guests.pop(address, None)
            self._guests[address] = time.monotonic() + GUEST_SECONDS
            if len(self._guests) > GUESTS_MAX:
                del self._guests[next(iter(self._guests))]

    def guard(self, protocol: asyncio.Protocol) -> asyncio.Protocol:
        """A protocol that hands its connection to this one if it is admitted."""
        return _Waiting(self._arrive, protocol)

    def _knows(self, transport: asyncio.Transport) -> bool:
        address = peer_address(transport)
        is_own = is_loopback(address) or address == (transport.get_extra_info("sockname") or (None,))[0]
        return is_own or address in self._nodes.value or time.monotonic() < self._guests.get(address, 0.0)

    def _arrive(self, transport: asyncio.Transport, enter: Callable[[], None]) -> None:
        if self._knows(transport):
            enter()
        elif self._waiting >= WAITING_MAX:
            self._refuse(transport)
        else:
            self._waiting += 1
            self._dispatcher.start(self._decide(transport, enter))

    async def _decide(self, transport: asyncio.Transport, enter: Callable[[], None]) -> None:
        try:
            if not self._logins.value or time.monotonic() > self._logins.answered_at + PAUSE_SECONDS:
                await self._logins.refresh()
            if not self._logins.value:
                await self._nodes.refresh()  # the node may have joined just now
        except asyncio.CancelledError:
            transport.abort()
            raise
        finally:
            self._waiting -= 1
        if transport.is_closing():
            return
        if self._knows(transport):
            enter()
        elif self._logins.value:
            self._strangers.add(transport)
            enter()
        else:
            self._refuse(transport)

    def _refuse(self, transport: asyncio.Transport) -> None:
        self._traffic.refuse(NOT_A_NODE, peer_address(transport))
        transport.abort()

    async def _has_logins(self) -> bool | None:
        """Without a leader any member answers, so that operators can inspect a broken cluster."""
        is_led = self._dispatcher.router.leader != NOBODY
        with suppress(EtcdError):
            reply = await self._dispatcher.read(ReadKind.CREDENTIALS, b"", OWN_PARTS, serializable=not is_led)
            return decode_credentials(reply.body).is_enabled
        return None

    async def _follow_nodes(self) -> None:
        """Forget nodes that have left, and know the new ones before Ray's head fails."""
        while True:
            await self._nodes.refresh()
            await asyncio.sleep(max(NODES_SECONDS, NODE_SECONDS * len(self._nodes.value)))

    async def _follow_logins(self) -> None:
        while True:
            await asyncio.sleep(LOGINS_SECONDS)
            if self._strangers:
                await self._logins.refresh()
                if not self._logins.value:
                    await self._nodes.refresh()  # some may be of nodes that have just joined
            self._strangers = {one for one in self._strangers if not (one.is_closing() or self._knows(one))}
            if not self._logins.value:
                for transport in self._strangers:
                    self._refuse(transport)


class _Waiting(asyncio.Protocol):
    """Holds a connection, and the first bytes that it sends, until it is admitted."""

    def __init__(
        self, arrive: Callable[[asyncio.Transport, Callable[[], None]], None], protocol: asyncio.Protocol
    ) -> None:
        self._arrive = arrive
        self._protocol = protocol
        self._early = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._arrive(self._transport, self._enter)

    def data_received(self, data: bytes) -> None:
        self._early += data
        self._transport.pause_reading()

    def _enter(self) -> None:
        self._transport.set_protocol(self._protocol)
        if self._early:
            self._transport.resume_reading()
        self._protocol.connection_made(self._transport)
        if self._early and not self._transport.is_closing():
            try:
                self._protocol.data_received(self._early)
            except Exception as error:  # as in the event loop's own call, this ends only the connection
                self._transport.abort()
                context = {"message": "a connection's first bytes were not handled", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
