# etcray: pure
"""Decides when a gateway or a history actor that does not answer is restarted. For members, see `sickness`.

Silence proves nothing: the actor may be busy, its machine overloaded, or the network to it cut. So the
supervisor has a task *look* at the actor on its own machine (`runtime.activity_probe`). The actor hangs if
two looks in a row find that it neither answers there nor works. A look that fails or is late is no evidence,
and a machine that cannot run a task in time could not start a new actor either.

Each restart doubles the waits before the next, so a fault that restarts do not cure causes few of them.
"""

from __future__ import annotations

from math import inf
from typing import Final

PAUSE_SECONDS: Final = 5.0
"""The silence before the first look, and the pause before the second. A gateway must be back within the 30 s
for which the client's queues and counters retry."""
OPENING_SECONDS: Final = 60.0
"""The further silence before the first look at an actor that has not opened."""
WORKING_PAUSE_SECONDS: Final = 30.0
"""The pause after a look that found no hang. Each look starts a process on a machine that may be busy."""
LATE_SECONDS: Final = 20.0
LOOKS: Final = 2
DOUBLINGS_MAX: Final = 5
CURED_SECONDS: Final = 1800.0
"""The waits are short again this long after the last restart."""
KILL_SECONDS: Final = 6.0
"""Ray gives a process five seconds to exit before it kills it. Until then, its port or directory is taken."""


class Hanging:
    """The evidence against one actor, across its processes."""

    def __init__(self) -> None:
        self._idle_looks = 0
        self._look_at = -inf
        self._looking_since: float | None = None
        self._doublings = 0
        self._restarted_at = -inf

    def is_looking(self, now: float) -> bool:
        """Whether a look is under way that can still count."""
        return self._looking_since is not None and now - self._looking_since <= LATE_SECONDS

    def is_due(self, now: float, silent_seconds: float, *, has_opened: bool) -> bool:
        """Whether to look at the actor now. At most one look is under way in one silence."""
        if silent_seconds < self._pause(now) + (0.0 if has_opened else OPENING_SECONDS):
            self.forget()
            return False
        return self._looking_since is None and now >= self._look_at

    def forget(self) -> None:
        """Drop the evidence, and the look that is under way."""
        self._idle_looks, self._look_at, self._looking_since = 0, -inf, None

    def looks(self, now: float) -> None:
        self._looking_since = now

    def looked(self, began_at: float, now: float, *, is_idle: bool) -> None:
        if began_at != self._looking_since:
            return
        self._idle_looks = self._idle_looks + 1 if is_idle and self.is_looking(now) else 0
        self._look_at = now + (self._pause(now) if self._idle_looks else WORKING_PAUSE_SECONDS)
        self._looking_since = None

    @property
    def hangs(self) -> bool:
        return self._idle_looks >= LOOKS

    def restarted(self, now: float) -> None:
        self._doublings = min(self._doublings_at(now) + 1, DOUBLINGS_MAX)
        self._restarted_at = now
        self.forget()

    def _doublings_at(self, now: float) -> int:
        return self._doublings if now < self._restarted_at + CURED_SECONDS else 0

    def _pause(self, now: float) -> float:
        return PAUSE_SECONDS * 2.0 ** self._doublings_at(now)
