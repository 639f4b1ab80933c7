"""Lets go of the leases and watches that a Ray task has left behind. Its worker would keep them for ever.

An object is held here until its task has ended, and also the thread that made it. From then on it lasts only
while the program refers to it. Scripts and actors are no tasks: what they acquire lasts until they end.

Neither a reference cycle nor a traceback counts as the program's reference. An idle worker collects no
garbage, and a log handler or an error tracker may keep a task's traceback, with the locals of all its frames.
"""

from __future__ import annotations

import gc
import inspect
import os
import threading
import time
import traceback
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from types import CodeType, TracebackType
from typing import Final, Protocol

from etcray.runtime import ray_private

ROUND_SECONDS: Final = 0.25
COLLECT_SECONDS: Final = 2.0
"""The least time between two collections, each of which pauses the process."""
COLLECTIONS_MAX: Final = 2
"""An object that has survived this many collections is in use, and causes no more."""

_RESUMABLE: Final = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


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
    callers: list[CodeType]
    """The functions that were running when it was made."""
    collections: int = 0


class _Keeper:
    """Its thread runs while there are entries."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._entries: set[_Entry] = set()
        self._is_running = False
        self._collect_at = 0.0

    def add(self, entry: _Entry) -> None:
        with self._lock:
            self._entries.add(entry)
            if not self._is_running:
                threading.Thread(target=self._run, name="etcray-task-ends", daemon=True).start()
                self._is_running = True

    def _run(self) -> None:
        while True:
            time.sleep(ROUND_SECONDS)
            with self._lock:
                if not (entries := list(self._entries)):
                    self._is_running = False
                    return
            self._do_round(entries)

    def _do_round(self, entries: list[_Entry]) -> None:
        left_behind = []
        for entry in entries:
            if _has_ended(entry):
                entry.held = None
            if _finish(entry):
                with self._lock:
                    self._entries.discard(entry)
            elif entry.held is None and entry.collections < COLLECTIONS_MAX:
                left_behind.append(entry)
        if left_behind and time.monotonic() >= self._collect_at:
            _clear_tracebacks({code for entry in left_behind for code in entry.callers})
            gc.collect()
            self._collect_at = time.monotonic() + COLLECT_SECONDS
            for entry in left_behind:
                entry.collections += 1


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


def _clear_tracebacks(callers: set[CodeType]) -> None:
    """Drop the locals of the finished frames in tracebacks, from one of these functions inwards."""
    for found in gc.get_objects():
        if type(found) is TracebackType and found.tb_frame.f_code in callers:
            for frame, _ in traceback.walk_tb(found):
                if not frame.f_code.co_flags & _RESUMABLE:  # that would close a generator which is in use
                    with suppress(RuntimeError):  # it is still running
                        frame.clear()


_keeper = _Keeper()
_is_forked = False


def hold(resource: Resource, on_dropped: Callable[[], None] | None = None) -> bool:
    """Refer to the resource until the running task has ended. Returns False outside a task.

    `on_dropped` is called in another thread, some time after the resource was garbage-collected."""
    if _is_forked or (task := ray_private.running_task()) is None:
        return False
    callers = [frame.f_code for frame, _ in traceback.walk_stack(inspect.currentframe())]
    _keeper.add(
        _Entry(resource, weakref.ref(resource), on_dropped, task, threading.current_thread(), callers)
    )
    return True


def _after_fork() -> None:
    global _is_forked
    _is_forked = True


os.register_at_fork(after_in_child=_after_fork)
