"""A gateway's calls to the active copy of the history, through Ray."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from etcray.gateway.sql import HistoryUnreachableError

PROBE_SECONDS: Final = 2.0
"""A copy that is no longer active has to answer within this time, or its running calls are given up."""


class RayHistoryChannel:
    """See `sql.HistoryChannel`."""

    def __init__(self, handle: Any, ray_error: type[Exception]) -> None:
        """`ray_error`: what a failed call raises. Only the actor's module imports Ray."""
        self._ray_error = ray_error
        self.handle: Final = handle
        self._calls: set[asyncio.Future[Any]] = set()
        self._is_dead = False
        self._probing: asyncio.Task[None] | None = None

    async def query(self, request: bytes) -> bytes:
        reply: bytes = await self._call(self.handle.query, request)
        return reply

    async def cancel(self, query_id: str) -> None:
        await self._call(self.handle.cancel, query_id)

    async def note_requests(self, note: bytes) -> None:
        await self._call(self.handle.note_requests, note)

    async def status(self) -> bytes:
        reply: bytes = await self._call(self.handle.status)
        return reply

    def retire(self) -> None:
        """Another copy is active. Running calls may finish as long as this one answers: Ray would fail those
        to a lost machine only once it has declared the node dead."""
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

    async def _call(self, method: Any, *arguments: bytes | str) -> Any:
        if self._is_dead:
            raise HistoryUnreachableError("it does not answer")
        call = asyncio.ensure_future(self._ask(method, arguments))
        self._calls.add(call)
        try:
            await asyncio.wait([call])
        finally:
            self._calls.discard(call)
            call.cancel()
        if call.cancelled():
            raise HistoryUnreachableError("it does not answer")
        return call.result()

    async def _ask(self, method: Any, arguments: tuple[bytes | str, ...]) -> Any:
        try:
            return await method.remote(*arguments)
        except self._ray_error as error:
            raise HistoryUnreachableError(str(error)) from error
