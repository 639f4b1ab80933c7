"""One call of the user's function, within its time limit: a plain one in the calling thread, an async one on
the worker's event loop."""

from __future__ import annotations

import asyncio
import faulthandler
import inspect
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import contextmanager, nullcontext, suppress
from typing import Any, Final, NamedTuple, NoReturn, TypeVar

from etcray.maps.errors import MapError

T = TypeVar("T")

TIMEOUT_GRACE_SECONDS: Final = 5.0
"""A call that does not react to its timeout for so long ends its worker."""


class Called(NamedTuple):
    value: Any = None
    error: Exception | None = None
    seconds: float = 0.0


def plain(function: Any, argument: Any, timeout: float | None, latest: float) -> Called | None:
    """Returns None, without a call, if the time is after `latest`. Raises MapError."""
    started = time.monotonic()
    if started > latest:
        return None
    try:
        with nullcontext() if timeout is None else _time_limit(timeout):
            value = function(argument)
    except Exception as error:
        return Called(error=error)
    if inspect.iscoroutine(value):
        value.close()
        raise MapError(
            "the function returned a coroutine, but is not async itself, as with a lambda or a decorator's "
            "wrapper: pass an `async def` that awaits the call"
        )
    return Called(value, None, time.monotonic() - started)


def on_loop(
    loop: asyncio.AbstractEventLoop, function: Any, argument: Any, timeout: float | None, latest: float
) -> Called | None:
    """Like `plain`, for an async function. The calling thread waits, and is the call's watchdog."""
    call = asyncio.run_coroutine_threadsafe(_awaited(function, argument, timeout, latest), loop)
    if timeout is not None and not futures.wait([call], timeout + TIMEOUT_GRACE_SECONDS).done:
        faulthandler.dump_traceback(sys.__stderr__ or 2)
        os._exit(1)
    return call.result()


async def _awaited(function: Any, argument: Any, timeout: float | None, latest: float) -> Called | None:
    started = time.monotonic()
    if started > latest:
        return None
    value, error = None, None
    try:
        async with (limit := asyncio.timeout(timeout)):
            value = await function(argument)
    except Exception as raised:
        error = raised
    except BaseException as raised:  # such as the CancelledError of a task that the function has awaited
        error = RuntimeError(f"the call ended with {raised!r}")
        error.__cause__ = raised
    seconds = time.monotonic() - started
    if timeout is not None and (limit.expired() or seconds >= timeout):
        late = _timed_out(timeout, error and (error.__cause__ or error))
        late.__context__, late.__suppress_context__ = error, True  # so that its frames are freed too
        return Called(error=late)
    return Called(value, error, seconds)


def _timed_out(seconds: float, interruption: BaseException | None) -> TimeoutError:
    error = TimeoutError(f"the call took longer than {seconds:g} s")
    return error.with_traceback(interruption.__traceback__ if interruption else None)


class _Expired(BaseException):
    """Signals a timeout. It is not an Exception, so that the function's own handlers do not catch it."""


def _expire(*_: object) -> NoReturn:
    raise _Expired


@contextmanager
def _time_limit(seconds: float) -> Iterator[None]:
    """Raise TimeoutError in the block after `seconds`. SIGALRM interrupts Python code and system calls; for
    any other code, faulthandler's watchdog ends the process after a grace period. The clock decides, so a
    block that catches the interruption times out too, whatever it then returns or raises."""
    before = signal.signal(signal.SIGALRM, _expire)
    faulthandler.dump_traceback_later(seconds + TIMEOUT_GRACE_SECONDS, exit=True, file=sys.__stderr__ or 2)
    deadline = time.monotonic() + seconds
    try:
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
        if time.monotonic() >= deadline:
            raise _Expired
    except (_Expired, Exception, BaseExceptionGroup) as error:
        if not isinstance(error, _Expired) and time.monotonic() < deadline:
            raise
        raise _timed_out(seconds, error) from None
    finally:
        faulthandler.cancel_dump_traceback_later()
        signal.signal(signal.SIGALRM, before)


class EventLoop:
    """Runs in a thread of its own, for the life of the worker."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._serve, name="etcray-map-loop", daemon=True).start()

    def _serve(self) -> None:
        asyncio.set_event_loop(self._loop)
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # of a task, whose awaiter gets it too
                self._loop.run_forever()

    def run(self, function: Callable[[], T]) -> T:
        """Call a plain function, for which this is the running loop."""

        async def call() -> T:
            return function()

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result()
