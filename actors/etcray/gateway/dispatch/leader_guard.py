"""Ends the streams that require a leader (`hasleader`) when there has been none for a while.

`ServiceContext.admit` checks this only when a call starts. All such streams share one task, which polls no
member while the leader answers other calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from etcray.gateway.dispatch.dispatcher import Dispatcher
from etcray_storage.errors import NO_LEADER, EtcdError, error_by_number

INTERVAL_SECONDS: Final = 1.0
"""The interval between checks, or the election timeout if that is longer."""
MISSES_MAX: Final = 3
"""Streams end after this many consecutive checks without a leader."""

Lost = Callable[[EtcdError], None]


class LeaderGuard:
    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._streams: dict[Lost, None] = {}
        self._running = False

    def enter(self, lost: Lost) -> None:
        """Call `lost` once when there is no leader. Pass it to `leave` when the stream ends."""
        self._streams[lost] = None
        if not self._running:
            self._running = True
            self._dispatcher.start(self._run())

    def leave(self, lost: Lost) -> None:
        self._streams.pop(lost, None)

    async def _run(self) -> None:
        misses = 0
        while self._streams:
            await asyncio.sleep(max(INTERVAL_SECONDS, self._dispatcher.election_seconds))
            misses = 0 if await self._dispatcher.has_leader() else misses + 1
            if misses >= MISSES_MAX:
                streams, self._streams = self._streams, {}
                for lost in streams:
                    lost(error_by_number(NO_LEADER.number))
        self._running = False
