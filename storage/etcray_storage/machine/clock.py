# etcray: pure
"""The replicated clock: when a revision was committed, by the cluster's time as its leader kept it.

Each entry has its leader's time. Leaders' times differ a little, so an entry with a slightly earlier time
gets the latest time seen. That time is replicated state: a member that lost it in a restart would date the
next revision differently from its peers.

An entry with a much earlier time sets the clock back, because the leader has found that the cluster's time
was wrong. Readers find the step in the rows: see `revisions.timeline`. Below the cluster
version `CLOCK_STEPS` the clock never goes back.
"""

from __future__ import annotations

from typing import Final

from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol.versions import CLOCK_STEPS

PART = "clock"
HELD_MS_MAX: Final = 5_000
"""The clock waits for a leader that is at most this far behind. A change needs a new cluster version."""


class Clock:
    """The time of the last applied entry."""

    def __init__(self) -> None:
        self.time_ms = 0
        """The time is in milliseconds since 1970."""
        self.lead_ms = 0
        """How far the wall clocks are ahead of it, by the current entry's CLOCK_LEAD. Not stored."""
        self._taken_ms = 0

    def advance(self, time_ms: int, version: int) -> None:
        if time_ms > self.time_ms or (version >= CLOCK_STEPS and time_ms < self.time_ms - HELD_MS_MAX):
            self.time_ms = max(time_ms, 0)

    def take_items(self) -> list[StateItem]:
        """The time, if it changed since the last call."""
        if self.time_ms == self._taken_ms:
            return []
        self._taken_ms = self.time_ms
        return [StateItem(PART, b"", self.time_ms.to_bytes(8, "big"))]

    def restore(self, item: StateItem) -> None:
        assert item.value is not None, "the clock was removed"
        self.time_ms = self._taken_ms = int.from_bytes(item.value, "big")
