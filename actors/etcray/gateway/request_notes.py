"""Sends this gateway's audit records to the history, for its table `requests`.

Clients do not wait for that: records are buffered in memory and sent once a second. While the history is down
they stay buffered, up to a limit. The event log reports how many were dropped beyond it.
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
"""The most records that one gateway buffers."""
NOTES_PER_CALL: Final = 10_000
NOTES_SECONDS: Final = 1.0
"""The interval between sends, and the timeout of the last one. A crash loses the records that are not sent
yet.
"""
LATE_SECONDS: Final = 30.0
"""Records that have waited longer are reported."""
KEY_BYTES_MAX: Final = 1_024
"""Keys and other text from clients are truncated to this length."""
_NAMES: Final = {code: code.name for code in Code}


class RequestNotes:
    """The buffer of audit records of one gateway."""

    def __init__(self, gateway: str, note: Note) -> None:
        self._gateway = gateway
        self._note = note
        self._waiting: deque[Asked] = deque()
        self._lost = 0
        self._ends = asyncio.Event()
        self._sending: asyncio.Task[None] | None = None
        self._find_channel: Callable[[], HistoryChannel | None] = lambda: None

    def add(self, answered: Answered) -> None:
        """Buffer a record. This is an `audit.Listener`."""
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

    @property
    def problem(self) -> str:
        """Return why the records do not reach the history; empty if they do."""
        if self._lost:
            return f"has dropped {self._lost} audit records, which the history did not take"
        if self._waiting and time.time() - self._waiting[0][0] / 1e6 > LATE_SECONDS:
            return f"holds {len(self._waiting)} audit records, which the history does not take"
        return ""

    def start(self, find_channel: Callable[[], HistoryChannel | None]) -> None:
        """Start sending. `find_channel` is called for each send, and returns None while there is no
        history.
        """
        self._find_channel = find_channel
        self._sending = asyncio.get_running_loop().create_task(self._run())

    async def stop(self) -> None:
        """Try to send the remaining records, and stop."""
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
        """Send the buffered records until none is left or a call fails."""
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
