"""Lets go of the leases and watches that a Ray task has left behind. Its worker would keep them for ever.

An object is held here until its task has ended, and also the thread that made it. From then on it lasts only
while the program refers to it. Scripts and actors are no tasks: what they acquire lasts until they end.

An idle worker allocates nothing, so Python would never free a reference cycle there. Garbage is therefore
collected here, but only between tasks.
"""

from __future__ import annotations

import gc
import os
import threading
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from etcray.client.core.threads import Background
from etcray.runtime import ray_private

ROUND_SECONDS: Final = 0.25
COLLECT_SECONDS: Final = 2.0
"""The least time between two collections, each of which pauses the process."""
COLLECTIONS_MAX: Final = 2
"""An object that has survived this many collections is in use, and causes no more."""


class Resource(Protocol):
    def _is_over(self) -> bool:
        """Whether it has been released, or has ended in another way."""


@dataclass(slots=True, eq=False)
class _Entry:
    held: Resource | None
    reference: weakref.ref[Resource]
    on_dropped: Callable[[], None] | None
    task: object
    thread: threading.Thread
    collections: int = 0


class _Keeper(Background):
    def __init__(self) -> None:
        super().__init__("etcray-task-ends")
        self._entries: set[_Entry] = set()
        self._collect_at = 0.0

    def add(self, entry: _Entry) -> None:
        self._entries.add(entry)
        self.wake()

    def do_round(self) -> float | None:
        time.sleep(ROUND_SECONDS)  # however many entries arrive
        left_behind = []
        for entry in self._entries.copy():
            if _has_ended(entry):
                entry.held = None
            if _finish(entry):
                self._entries.discard(entry)
            elif entry.held is None and entry.collections < COLLECTIONS_MAX:
                left_behind.append(entry)
        if left_behind and time.monotonic() >= self._collect_at and ray_private.running_task() is None:
            gc.collect()
            self._collect_at = time.monotonic() + COLLECT_SECONDS
            for entry in left_behind:
                entry.collections += 1
        return 0.0 if self._entries else None


def _has_ended(entry: _Entry) -> bool:
    if entry.task is ray_private.running_task():
        return False
    return entry.thread is threading.main_thread() or not entry.thread.is_alive()


def _finish(entry: _Entry) -> bool:
    """Whether the entry is no longer needed."""
    if (resource := entry.reference()) is not None:
        return resource._is_over()
    if entry.on_dropped is not None:
        entry.on_dropped()
    return True


_keeper = _Keeper()
_is_forked = False


def hold(resource: Resource, on_dropped: Callable[[], None] | None = None) -> bool:
    """Refer to the resource until the running task has ended. Returns False outside a task.

    `on_dropped` is called in another thread, some time after the resource was garbage-collected."""
    if _is_forked or (task := ray_private.running_task()) is None:
        return False
    _keeper.add(_Entry(resource, weakref.ref(resource), on_dropped, task, threading.current_thread()))
    return True


def _after_fork() -> None:
    global _is_forked
    _is_forked = True


os.register_at_fork(after_in_child=_after_fork)
