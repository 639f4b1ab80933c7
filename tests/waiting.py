"""Polling for a condition, for all tests."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

T = TypeVar("T")
Description = str | Callable[[], str]

WAIT_SECONDS = 60.0


def wait_for(
    attempt: Callable[[], T | None], what: Description = "a condition", seconds: float = WAIT_SECONDS
) -> T:
    """Call `attempt` until its result is true, and return that result.

    After `seconds` the test fails with `what`. That may be a function, to describe the state at that time."""
    pauses = _pauses(what, seconds)
    while not (result := attempt()):
        time.sleep(next(pauses))
    return result


async def wait_for_async(attempt: Callable[[], object], what: Description) -> None:
    """`wait_for` without blocking the event loop."""
    pauses = _pauses(what, WAIT_SECONDS)
    while not attempt():
        await asyncio.sleep(next(pauses))


def _pauses(what: Description, seconds: float) -> Iterator[float]:
    """Short pauses at first, and longer ones later, so that a long wait costs little CPU."""
    began = time.monotonic()
    while (waited := time.monotonic() - began) < seconds:
        yield min(0.1, max(0.005, waited / 20))
    raise AssertionError(f"waited {seconds} s: {what() if callable(what) else what}")


def until_next_tick(period: float = 0.1) -> float:
    """The pause of a writer that runs in the background of a long test.

    A log entry takes about 10 ms of CPU, however many writes it has. Writers that pause until the same tick
    share their entries, and leave the CPU to the starts and restarts for which the test waits."""
    return period - time.monotonic() % period
