"""A lock, a condition, an event and a queue whose timeouts do not follow the wall clock.

Use these wherever an election, a lease or the detection of a failure depends on a timeout. A Python that was
built without `sem_clockwait`, as conda's is, turns each timeout of `threading` and `queue` into a time of the
wall clock. If NTP then sets the clock back by a minute, the wait lasts a minute longer.

On such a Python, these classes wait on a futex, whose timeout is relative. On any other they are the
standard library's. `time.sleep`, `select` and asyncio are not affected.
"""

from __future__ import annotations

import ctypes
import os
import queue
import sys
import sysconfig
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Generic, Protocol, TypeVar

T = TypeVar("T")

_FUTEX_CALLS: Final = {"x86_64": 202, "aarch64": 98}
"""The system call's number on the processors that Ray supports."""
_FUTEX: Final = _FUTEX_CALLS.get(os.uname().machine, 0) if sys.platform == "linux" else 0
_WAIT_PRIVATE: Final = 128
_WAKE_PRIVATE: Final = 129
_Timespec: Final = ctypes.c_long * 2


class TimedLock(Protocol):
    def acquire(self, blocking: bool = ..., timeout: float = ...) -> bool: ...
    def release(self) -> None: ...
    def locked(self) -> bool: ...


class TimedCondition(Protocol):
    def __enter__(self) -> object: ...
    def __exit__(self, kind: Any, error: Any, traceback: Any, /) -> None: ...
    def wait(self, timeout: float | None = ...) -> bool: ...
    def notify(self) -> None: ...
    def notify_all(self) -> None: ...


class TimedEvent(Protocol):
    def is_set(self) -> bool: ...
    def set(self) -> None: ...
    def clear(self) -> None: ...
    def wait(self, timeout: float | None = ...) -> bool: ...


class TimedQueue(Protocol[T]):
    def put(self, item: T, /) -> None: ...
    def get(self, *, timeout: float) -> T: ...


class FutexLock:
    """A timed waiter sleeps on a word of its own, which `release` sets."""

    __slots__ = ("_lock", "_words")

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._words: list[ctypes.c_int] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if timeout <= 0:
            return self._lock.acquire(blocking, timeout)
        deadline, word = time.monotonic() + timeout, ctypes.c_int()
        self._words.append(word)
        try:
            while not self._lock.acquire(False):
                if (left := deadline - time.monotonic()) <= 0:
                    return False
                # This returns at once if the word is set, and early after a signal.
                _blocking_call(
                    _FUTEX, ctypes.byref(word), _WAIT_PRIVATE, 0, _Timespec(int(left), int(left % 1 * 1e9))
                )
                word.value = 0
            return True
        finally:
            self._words.remove(word)

    def release(self) -> None:
        self._lock.release()
        if self._words:
            for word in self._words.copy():
                word.value = 1
                _quick_call(_FUTEX, ctypes.byref(word), _WAKE_PRIVATE, 1)

    def locked(self) -> bool:
        return self._lock.locked()


class FutexCondition:
    """A thread that waits must hold the lock exactly once."""

    def __init__(self, lock: threading.Lock | None = None) -> None:
        self._lock = lock or threading.RLock()
        self._waiters: deque[FutexLock] = deque()

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait(self, timeout: float | None = None) -> bool:
        waiter = FutexLock()
        waiter.acquire()
        self._waiters.append(waiter)
        self._lock.release()
        try:
            return waiter.acquire(timeout=-1 if timeout is None else max(timeout, 0))
        finally:
            self._lock.acquire()
            if waiter in self._waiters:
                self._waiters.remove(waiter)

    def notify(self) -> None:
        if self._waiters:
            self._waiters.popleft().release()

    def notify_all(self) -> None:
        while self._waiters:
            self.notify()


class FutexEvent:
    def __init__(self) -> None:
        self._changed = FutexCondition(threading.Lock())
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        with self._changed:
            self._is_set = True
            self._changed.notify_all()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        with self._changed:
            return self._is_set or self._changed.wait(timeout)


class FutexQueue(Generic[T]):
    """A queue for one consumer."""

    def __init__(self) -> None:
        self._changed = FutexCondition(threading.Lock())
        self._items: deque[T] = deque()

    def put(self, item: T) -> None:
        with self._changed:
            self._items.append(item)
            self._changed.notify()

    def get(self, *, timeout: float) -> T:
        with self._changed:
            if not self._items and not self._changed.wait(timeout):
                raise queue.Empty
            return self._items.popleft()


Lock: Callable[[], TimedLock] = threading.Lock
Condition: Callable[..., TimedCondition] = threading.Condition
Event: Callable[[], TimedEvent] = threading.Event
SimpleQueue: Callable[[], TimedQueue[Any]] = queue.SimpleQueue

if _FUTEX:
    _blocking_call: Final = ctypes.CDLL(None).syscall
    _quick_call: Final = ctypes.PyDLL(None).syscall
    """This one keeps the GIL."""
    if not sysconfig.get_config_var("HAVE_SEM_CLOCKWAIT"):
        Lock, Condition, Event, SimpleQueue = FutexLock, FutexCondition, FutexEvent, FutexQueue


def since_boot() -> float:
    """Seconds that include the times when the machine was suspended, unlike `time.monotonic`."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
