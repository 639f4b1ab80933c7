"""The client's background threads, and how the program's threads wait.

The program's threads hold no lock that a shared thread needs: a signal handler may suspend or interrupt them
at any point. They change shared state by single atomic operations, and then wake the shared thread.
"""

from __future__ import annotations

import math
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from etcray.client.core import lanes
from etcray.support import timers

SLEEP_SECONDS_MAX: Final = 0.5
"""`ray.cancel` wakes no thread: its KeyboardInterrupt is raised when the main thread next runs."""
JOIN_SECONDS_MAX: Final = 10.0
JOIN_CHECK_SECONDS: Final = 0.02


def next_sleep(seconds: float | None) -> float | None:
    """How much of this time the thread may sleep at once. None is no limit."""
    if threading.get_ident() != threading.main_thread().ident:
        return seconds
    return SLEEP_SECONDS_MAX if seconds is None else min(seconds, SLEEP_SECONDS_MAX)


def wait_interruptibly(wait: Callable[[float | None], bool], timeout: float | None) -> bool:
    """`wait(timeout)`, but the main thread waits in short turns."""
    if next_sleep(timeout) == timeout:
        return wait(timeout)
    until = math.inf if timeout is None else time.monotonic() + timeout
    while (left := until - time.monotonic()) > SLEEP_SECONDS_MAX:
        if wait(SLEEP_SECONDS_MAX):
            return True
    return wait(max(left, 0.0))


def start_thread(work: Callable[[], None], name: str) -> threading.Thread:
    """Raises RuntimeError if the interpreter is exiting. Python 3.11 would wait forever instead."""
    if sys.is_finalizing():
        raise RuntimeError("cannot start a thread while the interpreter is exiting")
    thread = threading.Thread(target=work, name=name, daemon=True)
    thread.start()
    return thread


class Wakeup:
    """Wakes one sleeping thread. Unlike with an event, the sender holds no lock."""

    def __init__(self) -> None:
        self._lock = timers.Lock()
        self._lock.acquire()

    def send(self) -> None:
        with suppress(RuntimeError):  # one is pending
            self._lock.release()

    def sleep(self, seconds: float) -> None:
        """May return early."""
        self._lock.acquire(timeout=min(seconds, SLEEP_SECONDS_MAX))


class Background(ABC):
    """A thread that runs while there is work."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._running = threading.Lock()
        self._thread: threading.Thread | None = None
        self._has_work = False
        self._wakeup = Wakeup()

    @abstractmethod
    def do_round(self) -> float | None:
        """Returns the seconds until the next round; None if no work is left."""

    def wake(self) -> None:
        """Have a round begin after this call."""
        self.hurry()
        if not self._running.locked():
            thread = start_thread(self._run, self._name)
            if not self._running.locked():
                self._thread = thread

    def hurry(self) -> None:
        """As `wake`, but start no thread."""
        self._has_work = True
        self._wakeup.send()

    def join(self, unless: Callable[[], object] = bool) -> None:
        """Wait until the thread has ended. A nested call does not wait: the thread may be waiting for it."""
        thread, until = self._thread, time.monotonic() + JOIN_SECONDS_MAX
        if thread is None or thread is threading.current_thread() or lanes.this_thread.depth:
            return
        while thread.is_alive() and not unless() and time.monotonic() < until and not sys.is_finalizing():
            thread.join(JOIN_CHECK_SECONDS)

    def _run(self) -> None:
        # Work may arrive just before the lock is released. Of two threads that start at once, one ends here.
        while self._has_work and self._running.acquire(blocking=False):
            try:
                self._thread = threading.current_thread()
                self._do_rounds()
            finally:
                self._running.release()

    def _do_rounds(self) -> None:
        while True:
            self._has_work = False
            if (seconds := self.do_round()) is None:
                return
            until = time.monotonic() + seconds
            while not self._has_work and (left := until - time.monotonic()) > 0.0:
                self._wakeup.sleep(left)
