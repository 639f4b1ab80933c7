"""Sends what was asked at this gateway to the history, for its table `requests`.

Clients do not wait for that: a request is noted in memory, and all notes of a second leave together. While
the history is away they wait, up to a limit; the gateway's log tells how many were lost beyond it.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Final

from etcray.gateway.api.sql import HistoryChannel, HistoryUnreachableError
from etcray.gateway.audit import Answered
from etcray.protocol.history import Asked, RequestsNote, encode
from etcray.support.event_log import Note
from etcray_storage.errors import Code

NOTES_WAITING_MAX: Final = 200_000
"""Requests of one gateway that the history does not have yet."""
NOTES_PER_CALL: Final = 10_000
NOTES_SECONDS: Final = 1.0
"""Between two calls, and for the last one when the gateway ends. Its sudden end takes what is newer."""
KEY_BYTES_MAX: Final = 1_024
"""Of keys, and of what else a client chose; the rest is left out."""
_NAMES: Final = {code: code.name for code in Code}


class RequestNotes:
    """Of one gateway."""

    def __init__(self, gateway: str, note: Note) -> None:
        self._gateway = gateway
        self._note = note
        self._waiting: deque[Asked] = deque()
        self._lost = 0
        self._ends = asyncio.Event()
        self._sending: asyncio.Task[None] | None = None
        self._find_channel: Callable[[], HistoryChannel | None] = lambda: None

    def hear(self, answered: Answered) -> None:
        """A `Listener`."""
        if len(self._waiting) >= NOTES_WAITING_MAX:
            self._lost += 1
            return
        user, address, method, key, range_end, received, sent, microseconds, code = answered
        self._waiting.append(
            (
                time.time_ns() // 1_000,
                user[:KEY_BYTES_MAX],
                address,
                method[:KEY_BYTES_MAX],
                key[:KEY_BYTES_MAX],
                range_end[:KEY_BYTES_MAX],
                received,
                sent,
                microseconds,
                _NAMES[code],
            )
        )

    def start(self, find_channel: Callable[[], HistoryChannel | None]) -> None:
        """Begin to send. The channel is asked for each time, and may be away."""
        self._find_channel = find_channel
        self._sending = asyncio.get_running_loop().create_task(self._run())

    async def stop(self) -> None:
        """Send what is there, if that can be."""
        self._ends.set()
        if self._sending is not None:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._sending, NOTES_SECONDS)

    async def _run(self) -> None:
        while not self._ends.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(self._ends.wait(), NOTES_SECONDS)
            await self.send()

    async def send(self) -> None:
        """All that waits, as long as the history takes it."""
        channel = self._find_channel()
        while self._waiting and channel is not None:
            asked = list(islice(self._waiting, NOTES_PER_CALL))
            try:
                await channel.note_requests(encode(RequestsNote(self._gateway, asked)))
            except HistoryUnreachableError:
                return
            for _ in asked:
                self._waiting.popleft()
        if self._lost and not self._waiting:
            self._note(
                "trouble", reason=f"{self._lost} requests are missing from the audit log (table requests)"
            )
            self._lost = 0
