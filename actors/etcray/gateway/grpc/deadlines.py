# etcray: compiled
"""When calls have had their time.

Most programs give every call a deadline, and nearly every call is answered before it. A timer of the loop for
each would cost more than the rest of the call: so those that end at about the same time share one.
"""

from __future__ import annotations

import asyncio
from typing import Final, final

from mypy_extensions import i64, mypyc_attr, trait

STEPS_PER_SECOND: Final = 100
"""A deadline is put off to the next of these steps. Clients keep their own time."""


@trait
@mypyc_attr(allow_interpreted_subclasses=True)
class Limited:
    """What may have a deadline."""

    __slots__ = ()

    def deadline_passed(self) -> None:
        raise NotImplementedError


@final
class Deadline:
    """One step, and all that end there. It lasts as long as there is one."""

    __slots__ = ("_all", "_limited", "_step", "_timer")

    def __init__(self, all_steps: dict[int, Deadline], step: i64, loop: asyncio.AbstractEventLoop) -> None:
        self._all = all_steps
        self._step = step
        self._limited: dict[Limited, None] = {}
        self._timer = loop.call_at(step / STEPS_PER_SECOND, self._passed)

    def enter(self, limited: Limited) -> None:
        self._limited[limited] = None

    def leave(self, limited: Limited) -> None:
        """It is over. Idempotent."""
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
    """Those of one event loop. There are no more of them than calls."""

    __slots__ = ("steps",)

    def __init__(self) -> None:
        self.steps: dict[int, Deadline] = {}

    def after(self, seconds: float, limited: Limited) -> Deadline:
        """Have it told after so long, unless it leaves what is returned."""
        loop = asyncio.get_running_loop()
        step: i64 = int((loop.time() + seconds) * STEPS_PER_SECOND) + 1
        deadline = self.steps.get(step)
        if deadline is None:
            deadline = self.steps[step] = Deadline(self.steps, step, loop)
        deadline.enter(limited)
        return deadline
