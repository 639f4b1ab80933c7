"""Signal handling for commands that run until they are interrupted."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

END_SECONDS: Final = 8.0
"""The time limit for cleanup after an interrupt."""


@contextmanager
def until_interrupted() -> Iterator[None]:
    """Ctrl-C and SIGTERM end the block without an error, so the command releases its locks and leases and
    exits normally."""
    was_interrupted = False

    def interrupt(number: int, frame: FrameType | None) -> None:
        # The interrupt may hit inside a `Condition`, and leave its lock held or release it too early.
        # The first case would hang, hence the timer. The second raises RuntimeError, which is caught below.
        nonlocal was_interrupted
        was_interrupted = True
        signal.signal(signal.SIGALRM, lambda number, frame: os._exit(0))
        signal.setitimer(signal.ITIMER_REAL, END_SECONDS)
        raise KeyboardInterrupt

    # A shell without a terminal starts background commands with SIGINT ignored.
    numbers = (signal.SIGINT, signal.SIGTERM)
    before = [signal.signal(number, interrupt) for number in numbers]
    try:
        yield
    except KeyboardInterrupt:
        return
    except RuntimeError:
        if not was_interrupted:
            raise
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0.0)
        for number, handler in zip(numbers, before, strict=True):
            signal.signal(number, handler)
