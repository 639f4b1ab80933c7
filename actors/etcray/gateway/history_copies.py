"""Sends a gateway's calls to the history's active copy, or to a standby if that one does not answer.

So SQL goes on when the supervisor, which would choose another copy, is lost too. Any copy may answer a query:
each waits for the leader's revision, and applies the permissions that the gateway sends with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Final, TypeVar

from etcray.gateway.api.sql import HistoryUnreachableError, NoCopyError
from etcray.gateway.history_channel import HistoryLink, LinkedHistory
from etcray.protocol.history import decode_status

STATUS_SECONDS: Final = 1.0
"""How long a request for the status waits for all copies."""
ATTEMPTS_MAX: Final = 4
"""The most copies that get one call."""

T = TypeVar("T")


class HistoryCopies:
    """The `sql.HistoryChannel` to all copies, which it knows by their actor handles. Used on the event
    loop."""

    def __init__(self, connect: Callable[[Any], Coroutine[Any, Any, HistoryLink]]) -> None:
        self._connect = connect
        self._active: Any = None
        self._names: dict[Any, str] = {}
        """The names of the usable copies."""
        self._links: dict[Any, LinkedHistory] = {}
        """The active copy first."""

    @property
    def channel(self) -> HistoryCopies | None:
        """Return this channel, or None while no copy is active."""
        return None if self._active is None else self

    def set_active(self, handle: Any) -> None:
        self._active = handle
        self._relink()

    def set_usable(self, handles: Mapping[str, Any]) -> None:
        """Set the usable copies, best first. The supervisor leaves out a copy that may have missed an
        erasure."""
        self._names = {handle: name for name, handle in handles.items()}
        self._relink()

    def close(self) -> None:
        for link in self._links.values():
            link.close()

    async def query(self, request: bytes) -> bytes:
        return await self._call(lambda link: link.query(request))

    async def note_requests(self, note: bytes) -> None:
        await self._call(lambda link: link.note_requests(note))

    async def cancel(self, query_id: str) -> None:
        await asyncio.gather(*(one.cancel(query_id) for one in self._links.values()), return_exceptions=True)

    async def status(self) -> bytes:
        """Prefers the copy that does the active copy's work, which may be a standby."""
        if len(self._links) > 1:
            calls = (asyncio.wait_for(link.status(), STATUS_SECONDS) for link in self._links.values())
            replies = await asyncio.gather(*calls, return_exceptions=True)
            if statuses := [one for one in replies if isinstance(one, bytes)]:
                return max(statuses, key=_is_working)
        return await self._call(lambda link: link.status())

    async def space(self) -> bytes:
        return await self._links[self._active].space()

    def _relink(self) -> None:
        before, self._links = self._links, {}
        for handle in (self._active, *self._names):
            if handle is not None and handle not in self._links:
                kept = before.pop(handle, None)
                self._links[handle] = kept or LinkedHistory(partial(self._connect, handle))
        for gone in before.values():
            gone.retire()

    async def _call(self, call: Callable[[LinkedHistory], Awaitable[T]]) -> T:
        """Try each copy once, healthy copies first. The list of copies may change meanwhile."""
        problems: dict[Any, str] = {}
        for _ in range(ATTEMPTS_MAX):
            untried = [handle for handle in self._links if handle not in problems]
            if not untried:
                break
            handle = min(untried, key=lambda one: bool(self._links[one].problem))
            name = self._names.get(handle, "the active copy")
            try:
                return await call(self._links[handle])
            except HistoryUnreachableError as error:
                problems[handle] = f"{name}: {error}"
        raise NoCopyError(
            f"no copy of the history answers ({'; '.join(problems.values()) or 'none is running'}): retry in "
            "a moment, or see `etcray status`. No copy is restarted while Ray's head is down"
        )


def _is_working(encoded_status: bytes) -> bool:
    status = decode_status(encoded_status)
    return status.backup is not None or status.follow is not None
