"""Signal handling for commands. One that is cut short never exits with 0, unless its job is to run until it
is stopped."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

import typer

END_SECONDS: Final = 8.0
"""The time limit for cleanup after an interrupt."""
WAKE_SECONDS: Final = 0.1


@contextmanager
def _waking_main_thread() -> Iterator[None]:
    """A signal that arrives just before the main thread blocks, or at another thread, does not wake it, so
    its handler would never run. This sends the main thread a harmless signal a moment after each."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    is_over, main = threading.Event(), threading.get_ident()

    def wake() -> None:
        with open(reading, "rb", buffering=0) as arrived:
            while number := arrived.read(1):
                if number[0] != signal.SIGURG and not is_over.wait(WAKE_SECONDS):
                    signal.pthread_kill(main, signal.SIGURG)

    threading.Thread(target=wake, name="interrupts", daemon=True).start()
    handler = signal.signal(signal.SIGURG, lambda number, frame: None)
    before = signal.set_wakeup_fd(writing)
    try:
        yield
    finally:
        is_over.set()
        signal.set_wakeup_fd(before)
        signal.signal(signal.SIGURG, handler)
        os.close(writing)


class CutShort(typer.Exit):
    """Ends a command with the code that a shell gives to one that this signal has killed."""

    def __init__(self, number: int) -> None:
        super().__init__(128 + number)


def discard_output() -> None:
    """Call it when the reader has closed standard output, which Python flushes again at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


@contextmanager
def interruptible(*, is_endless: bool = False, on_hangup: bool = False) -> Iterator[None]:
    """Ctrl-C and SIGTERM unwind the block, so the command releases its locks and leases, and raise CutShort.

    `is_endless` says that the block runs until it is stopped. A signal, or a reader that closes standard
    output, then ends it without an error. With `on_hangup`, SIGHUP acts like SIGTERM, except under nohup."""
    came = 0

    def interrupt(number: int, frame: FrameType | None) -> None:
        # The interrupt may hit inside a `Condition`, and leave its lock held or release it too early.
        # The first case would hang, hence the timer. The second raises RuntimeError, which is caught below.
        nonlocal came
        came = number
        code = 0 if is_endless else CutShort(number).exit_code
        signal.signal(signal.SIGALRM, lambda number, frame: os._exit(code))
        signal.setitimer(signal.ITIMER_REAL, END_SECONDS)
        raise KeyboardInterrupt

    # A shell without a terminal starts background commands with SIGINT ignored.
    numbers = [signal.SIGINT, signal.SIGTERM]
    if on_hangup and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        numbers.append(signal.SIGHUP)
    before = [signal.signal(number, interrupt) for number in numbers]
    try:
        with _waking_main_thread():
            yield
    except KeyboardInterrupt:
        came = came or signal.SIGINT
    except RuntimeError:
        if not came:
            raise
    except BrokenPipeError:
        if not is_endless:
            raise
        discard_output()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0.0)
        for number, handler in zip(numbers, before, strict=True):
            signal.signal(number, handler)
    if came and not is_endless:
        raise CutShort(came)
