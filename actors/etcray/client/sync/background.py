"""Work that must not end with the thread that asked for it. `aio.background` is the same for asyncio."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Hashable
from typing import Final, TypeVar

from etcray.client.core import lanes
from etcray.client.core.threads import Background, start_thread, wait_interruptibly

T = TypeVar("T")

THREAD_NAME: Final = "etcray-batches"


def scope() -> Hashable:
    """All threads can wait for each other. But a finalizer or a signal handler must not wait for a runner
    that it has suspended, whose connection its thread is using, or that the interpreter has stopped."""
    is_nested = lanes.this_thread.depth or threading.current_thread().name == THREAD_NAME
    return object() if is_nested or sys.is_finalizing() else None


def let_others_run() -> None:
    """Threads run without being let."""


def spawn(work: Callable[[], None]) -> None:
    start_thread(work, THREAD_NAME)


def run_to_end(work: Callable[[], T], _can_stop: Callable[[], bool], _undo: Callable[[T], None]) -> T:
    """Nothing cancels a thread. What an interrupt leaves behind is returned by the queue's `close`."""
    return work()


class Signal:
    """Wakes one waiter, once. Unlike with an event, the waiter holds no lock that the sender needs."""

    def __init__(self) -> None:
        self._is_set = False
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        self._is_set = True
        self._lock.release()

    def wait(self, timeout: float | None = None) -> None:
        if not self._is_set:
            wait_interruptibly(self._acquire, timeout)

    def _acquire(self, seconds: float | None) -> bool:
        return self._lock.acquire(timeout=-1 if seconds is None else min(seconds, threading.TIMEOUT_MAX))


class Runner(Background):
    """Runs one `work` at a time. That must return only when it has found nothing to do."""

    def __init__(self) -> None:
        super().__init__(THREAD_NAME)
        self._work: list[Callable[[], None]] = []
        """Empty while it is idle, because the work refers to the runner's owner."""

    def start(self, work: Callable[[], None]) -> None:
        self._work[:] = [work]
        self.wake()

    def cancel(self) -> bool:
        """A thread cannot be cancelled. Its wait ends within seconds, and then it finds nothing to do."""
        return False

    def do_round(self) -> None:
        if self._work:
            self._work.pop()()
