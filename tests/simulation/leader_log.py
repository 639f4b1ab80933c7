"""Stands in for the members' logs: keeps nothing, but counts lost leaders, and insists on reasons."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from etcray.raft.events import EventKind, RaftEvent, Role
from etcray_storage.protocol.types import NOBODY

counts: Final[Counter[str]] = Counter()
"""Of the running simulation, which clears it."""
failed_requests: Final[list[str]] = []
"""The tracebacks, likewise. No fault that is simulated explains one."""


class LeaderLog:
    def __init__(self, _directory: object, _member: str, _name: object) -> None:
        self._leader = NOBODY

    def note(self, events: Sequence[RaftEvent]) -> None:
        for event in events:
            if event.kind is EventKind.ROLE:
                is_lost, self._leader = self._leader != NOBODY, event.peer
                assert event.reason.what or not (is_lost or event.role is Role.LEADER), f"why {event}?"
                counts["leaders lost"] += is_lost

    def write(self) -> None: ...

    def close(self) -> None: ...


class EventLog:
    def __init__(self, _path: object, _member: str) -> None: ...

    def note(self, event: str, **fields: object) -> None:
        if event == "request_failed":
            failed_requests.append(str(fields["traceback"]))

    def write(self) -> None: ...

    def close(self) -> None: ...
