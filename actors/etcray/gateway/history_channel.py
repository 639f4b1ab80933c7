"""A gateway's calls to the active copy of the history, through Ray."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from etcray.gateway.api.sql import HistoryUnreachableError
from etcray.transport.large_replies import Assembly, call_in_pieces

PROBE_SECONDS: Final = 2.0
"""A copy that is no longer active has to answer within this time, or its running calls are given up. The
active one is called this often while a call runs: only sending reveals a connection that was dropped."""
PROBES_MAX: Final = 256
"""The limit on unanswered probes that are sent to reveal a dropped connection."""

_Method = Callable[..., Awaitable[Any]]


class RayHistoryChannel:
    """See `sql.HistoryChannel`."""

    def __init__(self, handle: Any, ray_error: type[Exception]) -> None:
        """`ray_error`: what a failed call raises. Only the actor's module imports Ray."""
        self._ray_error = ray_error
        self.handle: Final = handle
        self._calls: set[asyncio.Future[Any]] = set()
        self._is_dead = False
        self._probing: asyncio.Task[None] | None = None
        self._probes: set[asyncio.Future[Any]] = set()
        self._probe_timer: asyncio.TimerHandle | None = None

    async def query(self, request: bytes) -> bytes:
        reply: bytes = await self._call(self._in_pieces, "query", request)
        return reply

    async def cancel(self, query_id: str) -> None:
        await self._call(self.handle.cancel.remote, query_id)

    async def note_requests(self, note: bytes) -> None:
        await self._call(self._in_pieces, "note_requests", note)

    async def status(self) -> bytes:
        reply: bytes = await self._call(self.handle.status.remote)
        return reply

    def retire(self) -> None:
        """Called when another copy has become active. Running calls may finish as long as this copy answers
        probes. Without probes, Ray would fail calls to a lost machine only once it has declared the node
        dead.
        """
        self._probing = asyncio.get_running_loop().create_task(self._probe())

    async def _probe(self) -> None:
        try:
            while self._calls:
                await asyncio.wait_for(self.status(), PROBE_SECONDS)
                await asyncio.sleep(PROBE_SECONDS)
        except (TimeoutError, HistoryUnreachableError):
            self._is_dead = True
            for call in self._calls:
                call.cancel()

    def _probe_later(self) -> None:
        if self._probe_timer is None:
            self._probe_timer = asyncio.get_running_loop().call_later(PROBE_SECONDS, self._send_probe)

    def _send_probe(self) -> None:
        async def send() -> None:
            with suppress(self._ray_error):
                await self.handle.status.remote()

        self._probe_timer = None
        if self._calls:
            self._probe_later()
            if len(self._probes) < PROBES_MAX:
                probe = asyncio.ensure_future(send())
                self._probes.add(probe)
                probe.add_done_callback(self._probes.discard)

    async def _call(self, method: _Method, *arguments: bytes | str) -> Any:
        if self._is_dead:
            raise HistoryUnreachableError("it does not answer")
        call = asyncio.ensure_future(self._ask(method, arguments))
        self._calls.add(call)
        self._probe_later()
        try:
            await asyncio.wait([call])
        finally:
            self._calls.discard(call)
            call.cancel()
        if call.cancelled():
            raise HistoryUnreachableError("it does not answer")
        return call.result()

    async def _ask(self, method: _Method, arguments: tuple[bytes | str, ...]) -> Any:
        try:
            return await method(*arguments)
        except self._ray_error as error:
            raise HistoryUnreachableError(str(error)) from error

    async def _in_pieces(self, method: str, request: bytes) -> bytes:
        assembly, call = Assembly(), call_in_pieces(self.handle, method, request)
        while (whole := assembly.add(await call)) is None:
            call = assembly.fetch(self.handle)
        return whole
