"""The tasks that wait for the calls of one connection. A wait costs one future, and all share one timer.

Nearly all calls end long before their deadlines. So the timer is not moved when a call ends: it fires, finds
nothing due, and is set for the earliest deadline that is left.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from etcray.client.core.http2 import Http2Call, no_listener

SCAN_PAUSE_SECONDS: Final = 0.005
"""The least time from one scan of the deadlines to the next that it schedules. Otherwise thousands of calls
that time out one after the other would cause a scan each."""


class Waiters:
    """`time_out(call)` is called at a deadline, and must end the call."""

    def __init__(self, loop: asyncio.AbstractEventLoop, time_out: Callable[[Http2Call], None]) -> None:
        self._loop, self._time_out = loop, time_out
        self._deadlines: dict[Http2Call, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf
        """When the timer fires."""

    def add(self, call: Http2Call, until: float) -> asyncio.Future[None]:
        """The future is done when the call has a new message or has ended. Call `remove` afterwards."""
        future: asyncio.Future[None] = self._loop.create_future()
        call.changed = partial(_wake, future)
        self._deadlines[call] = until
        # A timer that is overdue may have been dropped by an interrupt of the loop.
        if not time.monotonic() <= self._due <= until:
            self._set_timer(min(self._due, until))
        return future

    def remove(self, call: Http2Call) -> None:
        call.changed = no_listener
        self._deadlines.pop(call, None)

    def close(self) -> None:
        """Stop the timer, and wake every task."""
        self._set_timer(math.inf)
        for call in list(self._deadlines):
            call.changed()

    def _set_timer(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if due == math.inf else self._loop.call_later(due - time.monotonic(), self._scan)
        self._due = due

    def _scan(self) -> None:
        now = time.monotonic()
        overdue = [call for call, until in self._deadlines.items() if until <= now]
        earliest = min((until for until in self._deadlines.values() if until > now), default=math.inf)
        self._set_timer(max(earliest, now + SCAN_PAUSE_SECONDS))
        # Newest first: an older call frees its stream, on which a queued one would still be sent.
        for call in reversed(overdue):
            self._time_out(call)


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
