"""Stands in for the members' logs: keeps nothing, but counts lost leaders, and insists on reasons."""

from __future__ import annotations

from collections import Counter
from typing import Final

from etcray.raft.ready import Role, SoftState
from etcray_storage.protocol.types import NOBODY

counts: Final[Counter[str]] = Counter()
"""Of the running simulation, which clears it."""
failed_requests: Final[list[str]] = []
"""The tracebacks, likewise. No fault that is simulated explains one."""


class LeaderLog:
    def __init__(self, _directory: object, _member: str) -> None: ...

    def note(self, before: SoftState, now: SoftState) -> None:
        is_lost = before.leader != NOBODY
        assert now.cause.what or not (is_lost or now.role is Role.LEADER), f"why did {before} become {now}?"
        counts["leaders lost"] += is_lost

    def write(self, _name: object) -> None: ...

    def close(self) -> None: ...


class EventLog:
    def __init__(self, _path: object, _member: str) -> None: ...

    def note(self, event: str, **fields: object) -> None:
        if event == "request_failed":
            failed_requests.append(str(fields["traceback"]))

    def write(self) -> None: ...

    def close(self) -> None: ...
