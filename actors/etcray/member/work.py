"""`Work`: how the parts of a member show their progress to the `watchdog`."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import final

from etcray.support.process_usage import ThreadUsage, this_thread


class Activity(Enum):
    """The values appear in the status. If several activities have stalled, the first here is named as the
    cause, because the later ones may only be waiting for it."""

    LOG = "a write to its log"
    TABLES = "a read of its tables"
    RAFT = "its Raft timer"
    APPLY = "applying entries"
    REQUEST = "a request"
    LEASES = "its lease thread"
    RECEIVE = "receiving the calls of gateways"
    RELAY = "its relay thread"
    FLUSH = "its flusher thread"
    MAINTENANCE = "the maintenance of its tables"
    LONG_JOB = "a long job"
    """This may wait for another member for any time, so it never counts as stalled."""


@final
class Work:
    """A loop, a queue or one call. It takes no lock: the watchdog samples it several times before it
    concludes anything."""

    __slots__ = ("activity", "is_due", "rest_seconds", "steps", "thread")

    def __init__(self, activity: Activity, is_due: Callable[[], object] | None = None) -> None:
        self.activity = activity
        self.is_due = is_due
        """Tells without blocking whether a next step is expected. None means that one always is."""
        self.steps = 0
        self.rest_seconds = 0.0
        self.thread: ThreadUsage | None = None
        """The thread that is in a step."""

    def begin(self) -> None:
        """Report that the calling thread begins a step."""
        self.thread, self.rest_seconds = this_thread(), 0.0
        self.steps += 1

    def end(self, rest_seconds: float = 0.0) -> None:
        """Report that a step has ended, and for how long no next one is expected."""
        self.thread, self.rest_seconds = None, rest_seconds
        self.steps += 1
