"""Keeps a member's Raft events in two event logs. `protocol.raft_events` describes the lines.

`leader.log` has what happens a few times in a term: changes of leader and term, votes, truncations and
snapshots. It has no rate limit, so even a storm of elections is complete. `attempts.log` has what can repeat
without end while nothing changes: pre-votes, and snapshots that fail. It is limited for each kind, term and
peer, and being another file, it never pushes an election out.

The driver only queues an event; the flusher writes it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Final

from etcray.protocol.raft_events import line_of
from etcray.raft.events import EventKind, RaftEvent
from etcray.support.event_log import OMITTED, EventLog, described, quoted
from etcray.support.log_files import lines_of, parse
from etcray_storage.protocol.types import NOBODY, MemberId

FILE_NAME: Final = "leader.log"
ATTEMPTS_FILE_NAME: Final = "attempts.log"

BYTES_MAX: Final = 256 * 1024
"""At this size a file is rotated. So each log keeps at least the last 2,000 or so events."""

_ATTEMPTS: Final = frozenset(
    {EventKind.PRE_CAMPAIGN, EventKind.PRE_VOTE, EventKind.PRE_VOTE_REFUSED, EventKind.SNAPSHOT_FAILED}
)


class LeaderLog:
    """`note` is called under the driver's mutex; the others from any thread."""

    def __init__(self, directory: Path, member: str, name: Callable[[MemberId], str]) -> None:
        self._directory = directory
        self._name = name
        self._changes = EventLog(directory / FILE_NAME, member, BYTES_MAX, lines_max=sys.maxsize)
        self._attempts = EventLog(directory / ATTEMPTS_FILE_NAME, member, BYTES_MAX, per=("term", "peer"))
        self._leader, self._term = NOBODY, -1
        self._numbers = count(1)
        """They order the events of one millisecond across the two files."""

    def note(self, events: Sequence[RaftEvent]) -> None:
        """Queue the events. Never blocks."""
        for event in events:
            line, fields = line_of(event, self._leader, self._name)
            is_attempt = event.kind in _ATTEMPTS
            if event.kind is EventKind.ROLE:
                is_attempt = event.peer == self._leader == NOBODY and event.term == self._term
                self._leader, self._term = event.peer, event.term
            (self._attempts if is_attempt else self._changes).note(line, **fields, number=next(self._numbers))

    def write(self) -> None:
        self._changes.write()
        self._attempts.write()

    def lines(self) -> list[str]:
        """All events that are kept, also those of earlier processes, and `omitted` lines for the others."""
        self.write()
        return [*self._kept(FILE_NAME), *self._kept(ATTEMPTS_FILE_NAME), *self._attempts.omitted_so_far()]

    def _kept(self, file_name: str) -> list[str]:
        path, older = self._directory / file_name, self._directory / f"{file_name}.1"
        lines, _ = lines_of([path, older], {})
        first = next(filter(None, map(parse, lines)), None)
        if first is None or not older.exists():
            return lines
        reason = f"{file_name} was rotated: older events may have been dropped"
        omitted = described(OMITTED, {"of": EventKind.ROLE.value, "reason": reason})
        return [f"{first.time} {quoted(first.actor)} {omitted}", *lines]

    def close(self) -> None:
        self._changes.close()
        self._attempts.close()
