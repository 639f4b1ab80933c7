# etcray: compiled
"""Shared timers for the deadlines of calls.

Most clients set a deadline on every call, and nearly every call ends before it. A timer for each would cost
more than the rest of the call, so calls with nearly the same deadline share one.
"""

from __future__ import annotations

import asyncio
from typing import Final, final

from mypy_extensions import i64, mypyc_attr, trait

STEPS_PER_SECOND: Final = 100
"""A deadline is rounded up to the next step. Clients enforce their exact deadline themselves."""


@trait
@mypyc_attr(allow_interpreted_subclasses=True)
class Limited:
    """A call that may have a deadline."""

    __slots__ = ()

    def deadline_passed(self) -> None:
        raise NotImplementedError


@final
class Deadline:
    """The timer of one step, and its calls. It is cancelled when the last call leaves."""

    __slots__ = ("_all", "_limited", "_step", "_timer")

    def __init__(self, all_steps: dict[int, Deadline], step: i64, loop: asyncio.AbstractEventLoop) -> None:
        self._all = all_steps
        self._step = step
        self._limited: dict[Limited, None] = {}
        self._timer = loop.call_at(step / STEPS_PER_SECOND, self._passed)

    def enter(self, limited: Limited) -> None:
        self._limited[limited] = None

    def leave(self, limited: Limited) -> None:
        """Remove a call that has ended. Idempotent."""
        if limited in self._limited:
            del self._limited[limited]
            if not self._limited:
                self._timer.cancel()
                del self._all[self._step]

    def _passed(self) -> None:
        passed, self._limited = self._limited, {}
        del self._all[self._step]
        for limited in passed:
            limited.deadline_passed()


@final
class Deadlines:
    """The timers of one event loop. There are never more of them than calls."""

    __slots__ = ("steps",)

    def __init__(self) -> None:
        self.steps: dict[int, Deadline] = {}

    def after(self, seconds: float, limited: Limited) -> Deadline:
        """Call `limited.deadline_passed` after this time, unless it leaves the returned deadline first."""
        loop = asyncio.get_running_loop()
        step: i64 = int((loop.time() + seconds) * STEPS_PER_SECOND) + 1
        deadline = self.steps.get(step)
        if deadline is None:
            deadline = self.steps[step] = Deadline(self.steps, step, loop)
        deadline.enter(limited)
        return deadline
