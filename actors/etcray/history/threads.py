"""Runs and stops the history's background threads."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable

from etcray.support import timers


class Threads:
    """A group of threads that stop together. Any thread may call its methods."""

    def __init__(self, on_failure: Callable[[BaseException], None]) -> None:
        self.on_failure = on_failure
        self._is_stopping = False
        self._threads: list[threading.Thread] = []
        self._woken: defaultdict[str, timers.TimedEvent] = defaultdict(timers.Event)

    def start(self, name: str, step: Callable[[], float | None]) -> None:
        """Call `step` again and again. It returns the seconds until the next call, or None to wait for
        `wake`. If it raises before `stop`, `on_failure` is called."""
        thread = threading.Thread(target=self._run, args=(step, self._woken[name]), name=name, daemon=True)
        thread.start()
        self._threads.append(thread)

    def wake(self, name: str) -> None:
        """End the thread's pause. If it is in a step, another follows at once."""
        self._woken[name].set()

    def is_stopping(self) -> bool:
        return self._is_stopping

    def stop(self, interrupt: Callable[[], None], seconds: float | None = None) -> None:
        """`interrupt` wakes the steps that wait, so that they see `is_stopping`. Threads that still run after
        `seconds` are abandoned."""
        self._is_stopping, started = True, time.monotonic()
        interrupt()
        for thread in self._threads:
            self.wake(thread.name)
        for thread in self._threads:
            thread.join(None if seconds is None else started + seconds - time.monotonic())

    def _run(self, step: Callable[[], float | None], woken: timers.TimedEvent) -> None:
        try:
            while not self._is_stopping:
                woken.wait(step())
                woken.clear()
        except BaseException as error:
            if not self._is_stopping:  # an abandoned thread finds the store closed
                self.on_failure(error)
            raise
