"""Short calls that begin together are settled together, so that one request carries them all.

Threads end one by one. If each item were settled at once, the first would get a request of its own. Its
submitter would then put its next item alone too, and every such small group costs log entries of its own.
"""

from __future__ import annotations

import asyncio
from typing import Final

SHORT_CALL_SECONDS: Final = 0.025
"""A call that has ended waits only for those that have run for less than this. On a busy machine, 32
threads need longer than 0.01 s to take their turns."""


class Cohort:
    """The calls that have begun since the last cohort was released."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._running = 0
        self._release_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._released = asyncio.Event()

    def join(self) -> Cohort:
        """Count a call that begins. Returns its cohort: this one, or the next."""
        cohort = Cohort() if self._released.is_set() else self
        cohort._running += 1
        cohort._release_at = self._loop.time() + SHORT_CALL_SECONDS
        return cohort

    async def leave(self) -> None:
        """Wait for the other calls. Those that join later do not prolong the wait."""
        self._running -= 1
        if not self._running or self._loop.time() >= self._release_at:
            self._released.set()
        elif self._timer is None:
            self._timer = self._loop.call_at(self._release_at, self._released.set)
        await self._released.wait()
        if self._timer is not None:
            self._timer.cancel()
