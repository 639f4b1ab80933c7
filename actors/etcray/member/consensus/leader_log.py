"""A human-readable log of the leader changes that a member saw, with their reasons.

    2026-12-20T10:15:01.123Z member2 leaderless term=7 before=member1 reason="its process ended"
    2026-12-20T10:15:01.140Z member2 leads term=8 reason="elected with 2 of 3 votes"
    2026-12-20T10:15:01.141Z member3 follows term=8 leader=member2 reason="higher term of member2"

Each line begins with the UTC time and the member, so the files of all members can be merged by sorting. The
driver only queues a change; the flusher writes it. A line that cannot be written is dropped, since nothing
depends on the file.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final

from etcray.raft.ready import Role, SoftState
from etcray.support.event_log import EventFile, Value, described
from etcray_storage.protocol.types import NOBODY, MemberId

FILE_NAME: Final = "leader.log"

BYTES_MAX: Final = 256 * 1024
"""At this size the file is rotated to `leader.log.1`, which keeps a few thousand changes."""

NOTES_MAX: Final = 1_000
"""The most unwritten changes; beyond it the oldest are dropped."""


class LeaderLog:
    """`note` may be called from any thread; `write` and `close` from one at a time."""

    def __init__(self, directory: Path, member: str) -> None:
        self._notes: deque[tuple[float, SoftState, SoftState]] = deque(maxlen=NOTES_MAX)
        self._file = EventFile(directory / FILE_NAME, member, BYTES_MAX)

    def note(self, before: SoftState, now: SoftState) -> None:
        """Queue a leader change. Never blocks."""
        self._notes.append((time.time(), before, now))

    def write(self, name: Callable[[MemberId], str]) -> None:
        """Write the queued changes. `name` maps a member ID to its name."""
        while self._notes:
            at, before, now = self._notes.popleft()
            self._file.write(at, describe_change(before, now, name))

    def close(self) -> None:
        self._file.close()


def describe_change(before: SoftState, now: SoftState, name: Callable[[MemberId], str]) -> str:
    """The event's name and its fields, as one line."""
    fields: dict[str, Value] = {"term": now.term}
    if now.role is Role.LEADER:
        event = "leads"
    elif now.leader != NOBODY:
        event = "follows"
        fields["leader"] = name(now.leader)
    else:
        event = "leaderless"
    if before.leader != NOBODY:
        fields["before"] = name(before.leader)
    if now.cause.what:
        fields["reason"] = now.cause.described(name)
    return described(event, fields)
