# etcray: pure
"""Decides on a compaction when old revisions press on the quota or on memory. This is the default.

Old revisions may fill half of the quota, together with the current keys, or a quarter of what those leave.
In memory they may take `MEMORY_BYTES_MAX`, or a quarter of the quota if that is less. Beyond these limits,
the oldest third of them is compacted. So a small or quiet store keeps them all, and a busy one keeps most
of them, for its watchers and paged reads.

Two kinds of revisions are spared until the store would otherwise stop: those at which clients still read, as
a scan does, and those that the history has not read. Even then the members keep their rows for the history,
up to `HISTORY_UNREAD_BYTES_MAX`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Final

from etcray.protocol.member import QUOTA_ENOUGH_PERCENT
from etcray_storage.protocol.limits import MIB

MEMORY_BYTES_MAX: Final = 128 * MIB
QUOTA_SHARE_MIN: Final = 0.02
"""Old revisions may always take this share of the quota, unless writes are refused."""
KEPT_SHARE: Final = 2 / 3
URGENT_QUOTA_SHARE: Final = 0.75
"""This is below the share at which `status` warns."""
URGENT_MEMORY_FACTOR: Final = 4
SETTLING_SECONDS: Final = 2.0
"""A younger revision is never compacted: watchers that keep up may still be reading it."""
READ_SECONDS: Final = 120.0
"""A revision is spared for so long after a read has asked for it."""
NEW_LEADER_SECONDS: Final = 10.0
"""A new leader waits so long for such reads, because it does not know the earlier ones."""


@dataclass(frozen=True, slots=True)
class Use:
    """All sizes are in bytes."""

    quota: int
    """It is 0 if there is none."""
    used: int
    """What the quota counts. It follows a compaction only after some seconds."""
    current: int
    """What the keys that exist now take of that."""
    old: int
    """What old revisions take of it."""
    old_memory: int
    is_refusing: bool
    """Whether the alarm NOSPACE is raised."""


@dataclass(frozen=True, slots=True)
class Relief:
    """How many bytes of old revisions a compaction should leave."""

    stored: int
    memory: int
    is_urgent: bool


def relief_for(use: Use) -> Relief | None:
    """None if old revisions press on nothing."""
    quota, allowed = use.quota, float(use.old)
    if quota and use.used > quota / 2:
        allowed = max(quota / 2 - use.current, (quota - use.current) / 4, quota * QUOTA_SHARE_MIN)
    enough = quota * QUOTA_ENOUGH_PERCENT / 100
    if quota and use.is_refusing and use.used > enough:  # the alarm lasts until the use is below that
        allowed = min(allowed, max(enough - use.current, 0))
    memory_allowed = min(MEMORY_BYTES_MAX, quota // URGENT_MEMORY_FACTOR or MEMORY_BYTES_MAX)
    if use.old <= allowed and use.old_memory <= memory_allowed:
        return None
    is_nearly_full = 0 < quota / 2 < use.used and use.current + use.old > quota * URGENT_QUOTA_SHARE
    return Relief(
        int(allowed * KEPT_SHARE) if use.old > allowed else use.old,
        int(memory_allowed * KEPT_SHARE) if use.old_memory > memory_allowed else use.old_memory,
        is_nearly_full or use.old_memory > URGENT_MEMORY_FACTOR * memory_allowed,
    )


class Settling:
    """Tells a revision that is at least SETTLING_SECONDS old."""

    def __init__(self, now: float) -> None:
        self.revision = 0
        self._next, self._next_since = 0, now - SETTLING_SECONDS

    def note(self, now: float, revision: int) -> None:
        """Call often, with the newest revision."""
        if now >= self._next_since + SETTLING_SECONDS:
            self.revision, self._next, self._next_since = self._next, revision, now


class Reads:
    """Tells the oldest revision that a read has asked for within READ_SECONDS."""

    def __init__(self) -> None:
        self._noted: deque[tuple[float, int]] = deque()
        """(end of the sparing, revision), both ascending: one at most for each call in READ_SECONDS."""

    def note(self, now: float, oldest: int) -> int:
        """`oldest` is the oldest revision that was read since the last call. Returns the one to spare."""
        noted = self._noted
        while noted and noted[-1][1] >= oldest:
            noted.pop()
        noted.append((now + READ_SECONDS, oldest))
        while noted[0][0] < now:
            noted.popleft()
        return noted[0][1]
