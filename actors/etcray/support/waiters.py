# etcray: compiled
"""Waiting for a value from another thread, or from a later step of the same thread.

A call that has to wait is written as a generator (`Steps`): it yields a waiter, and resumes when that is
resolved or times out. So the same code runs on a blocking thread (`run`) and in the single-threaded
simulation.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, Generic, NamedTuple, TypeVar

from etcray.support import timers

T = TypeVar("T")

_HANDOVER_SECONDS: Final = 10.0
"""How long a call waits for a free thread of the transport's pool."""


class Waiter(Generic[T]):
    """A one-shot future. It uses a bare lock, which costs half as much as a threading.Event."""

    __slots__ = ("_lock", "_then", "is_resolved", "value")

    def __init__(self) -> None:
        self.value: T | None = None
        """The result. After the wait, None means a timeout or an abort (leadership lost, member stopping)."""
        self.is_resolved = False
        """After a wait, this tells an abort from a timeout."""
        self._lock = timers.Lock()
        self._lock.acquire()
        self._then: Callable[[], None] | None = None

    def resolve(self, value: T | None) -> None:
        """Call at most once. Callers ensure that by first removing the waiter from its table."""
        self.value, self.is_resolved = value, True
        self._lock.release()
        then = self._then
        if then is not None:
            then()

    def then(self, call: Callable[[], None]) -> None:
        """Register a callback instead of blocking in `wait`.

        It runs on the resolving thread, which may hold the driver's mutex, or at once if the waiter is
        already resolved. It may run twice if this call races with `resolve`.
        """
        self._then = call
        if not self._lock.locked():
            call()

    def wait(self, timeout_seconds: float) -> T | None:
        """The value, or None after the time-out."""
        self._lock.acquire(timeout=timeout_seconds)
        return self.value


class Wait(NamedTuple):
    """A waiter and its timeout."""

    waiter: Waiter[Any]
    seconds: float
    is_brief_then: bool = False
    """The next step is short and takes no long-held lock, so any thread may run it."""


Steps = Generator[Wait, None, T]
"""A call that waits. It is safe to abandon midway: the component with which it registered a waiter resolves
or aborts that waiter."""


def run(steps: Steps[T]) -> T:
    """Make the call on this thread, blocking where it waits."""
    try:
        while True:
            wait = next(steps)
            try:
                wait.waiter.wait(wait.seconds)
            except BaseException:
                steps.close()  # or the garbage collector would run its clean-up later, on any thread
                raise
    except StopIteration as end:
        result: T = end.value
        return result


class ReadWaiter(Waiter[bool]):
    """A read that waits for ReadIndex, then for the index to be applied."""

    def __init__(self) -> None:
        super().__init__()
        self.index = 0
        """The read index, once the leader has confirmed it."""


def other_thread() -> Wait:
    """Yielding this continues a call on a thread that holds no lock, and may block."""
    waiter = ReadWaiter()
    waiter.resolve(True)
    return Wait(waiter, _HANDOVER_SECONDS)
