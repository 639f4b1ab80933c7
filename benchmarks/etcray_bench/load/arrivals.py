"""The schedule of an open loop, and a precise timer for it.

The schedule does not depend on the store. An operation's latency is measured from its scheduled start, even
if a slow store or a busy client delayed it. This corrects for coordinated omission.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import random
import struct
from collections.abc import Callable
from typing import Final

from etcray_bench.load.options import Arrivals

_CLOCK_MONOTONIC: Final = 1
_ABSOLUTE: Final = 1


class Schedule:
    """The start times of operations: evenly spaced, or a Poisson process as from independent clients."""

    def __init__(self, rate: float, arrivals: Arrivals, start: float, generator: random.Random) -> None:
        self._rate = rate
        self._start = start
        self._is_fixed = arrivals == "fixed"
        self._draw = generator.expovariate
        self._number = 0
        self.next = start if self._is_fixed else start + self._draw(rate)
        """The scheduled start of the next operation."""

    def step(self) -> None:
        if self._is_fixed:
            # Computed from the start, so that rounding errors do not accumulate.
            self._number += 1
            self.next = self._start + self._number / self._rate
        else:
            self.next += self._draw(self._rate)


class Alarm:
    """Calls a function on the event loop at a `perf_counter` time, within tens of microseconds.

    The loop's own timers fire up to a millisecond late, which is longer than some stores take to respond.
    This uses Linux's timerfd through ctypes, since Python has it only from 3.13 on.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, call: Callable[[], None]) -> None:
        self._loop = loop
        self._call = call
        self._library = ctypes.CDLL(None, use_errno=True)
        self._descriptor: int = self._library.timerfd_create(_CLOCK_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), "no timer for an open loop")
        loop.add_reader(self._descriptor, self._ring)

    def set(self, moment: float) -> None:
        """Arm the timer once, replacing any earlier time. A time in the past fires at once."""
        seconds = int(moment)
        nanoseconds = max(1, int((moment - seconds) * 1e9))
        self._library.timerfd_settime(
            self._descriptor, _ABSOLUTE, struct.pack("qqqq", 0, 0, seconds, nanoseconds), None
        )

    def _ring(self) -> None:
        try:
            os.read(self._descriptor, 8)
        except BlockingIOError:
            return  # It was set anew meanwhile.
        self._call()

    def close(self) -> None:
        self._loop.remove_reader(self._descriptor)
        os.close(self._descriptor)
