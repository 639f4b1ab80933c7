# etcray: pure
"""The life-cycle state machine of a supervised actor.

    waiting --created--> opening --opened--> serving --died--> waiting
                            |                                     ^
                            +--died--------------------------------+
                            +--refused--> refused --(much later)--+

An actor is restarted at once after its first death, and with exponential backoff after further ones, unless
`stranding` has given it up and it can move to another node. A refusal (a damaged directory, a full disk) is
reported and retried rarely, in case it was repaired.

An ended process, or Ray's report that the actor is dead, counts as a death. For an unresponsive actor, see
`sickness` (members) and `hanging` (the others).
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from math import inf
from typing import Final

PAUSE_FIRST_SECONDS: Final = 0.1
PAUSE_MAX_SECONDS: Final = 10.0
"""The longest backoff before an actor that keeps dying is created again."""

REFUSED_PAUSE_SECONDS: Final = 30.0
"""The pause before an actor that could not open is tried again."""

STEADY_SECONDS: Final = 10.0
"""An actor that has served this long counts as healthy, and its backoff is reset."""

PLANNED_SECONDS: Final = 60.0
SETTLING_SECONDS: Final = 10.0
"""A planned restart raises no alarm for `PLANNED_SECONDS`, and for at most `SETTLING_SECONDS` after the new
process has opened, in which it rejoins the others."""


class Phase(StrEnum):
    WAITING = "waiting"
    """The actor does not exist, and is created when it is due."""
    OPENING = "opening"
    """The actor exists, and `open` was called."""
    SERVING = "serving"
    REFUSED = "refused"
    """The actor could not open for a reason that needs an operator, and was killed."""


@dataclass(slots=True)
class ActorState:
    """The life-cycle state of one actor. Times are seconds on the supervisor's clock."""

    phase: Phase = Phase.WAITING
    since: float = 0.0
    """When this phase began."""
    due: float = 0.0
    """When to create the actor, while it does not exist."""
    problem: str = ""
    failed_call: str = ""
    """The method whose failure `problem` describes; empty if it describes a death or a refusal."""
    deaths_in_a_row: int = 0
    """Deaths since the actor last served for `STEADY_SECONDS`."""
    restarts: int = 0
    generation: int = 0
    """The number of times the actor was created. Results from an earlier generation are dropped."""
    last_answer: float = 0.0
    planned_generation: int = 0
    """The generation that a rolling restart ends."""
    planned_until: float = -inf

    @property
    def is_alive(self) -> bool:
        """Whether the actor exists, as far as the supervisor knows."""
        return self.phase in (Phase.OPENING, Phase.SERVING)

    def silent_seconds(self, now: float) -> float:
        """The time since the actor last answered."""
        return max(0.0, now - max(self.last_answer, self.since))

    def is_current(self, generation: int) -> bool:
        """Whether this generation of the actor is still alive."""
        return self.generation == generation and self.is_alive

    def plan_restart(self, now: float) -> None:
        """Record that a rolling restart is about to end the actor's process."""
        self.planned_generation, self.planned_until = self.generation, now + PLANNED_SECONDS

    def is_restarting(self, now: float) -> bool:
        """Whether a planned restart is under way, and has met no failure."""
        return now < self.planned_until

    def is_end_planned(self, now: float) -> bool:
        return self.is_restarting(now) and self.generation == self.planned_generation

    def created(self, now: float) -> None:
        assert not self.is_alive, f"created while {self.phase}"
        if self.generation > 0:
            self.restarts += 1
        self.generation += 1
        self.phase, self.since = Phase.OPENING, now

    def postponed(self, problem: str, due: float) -> None:
        """Record why the actor could not be created, and when to try again."""
        assert not self.is_alive, f"postponed while {self.phase}"
        self.problem, self.failed_call, self.due = problem, "", due

    def opened(self, now: float) -> None:
        assert self.phase is Phase.OPENING, f"opened while {self.phase}"
        self.phase, self.since, self.last_answer = Phase.SERVING, now, now
        self.planned_until = min(self.planned_until, now + SETTLING_SECONDS)

    def failed(self, call: str, problem: str) -> None:
        """Record that a call failed and will be retried."""
        self.problem, self.failed_call = problem, call

    def answered(self, call: str, now: float) -> None:
        """Record a successful call, which clears a problem that an earlier call of this method caused."""
        if self.failed_call == call:
            self.problem = self.failed_call = ""
        self.last_answer = now
        self._reset_backoff_if_steady(now)

    def died(self, problem: str, now: float) -> None:
        """Record that the actor's process ended or will never start. Idempotent."""
        if not self.is_alive:
            return
        if not self.is_end_planned(now):
            self.planned_until = -inf
        self._reset_backoff_if_steady(now)
        self.deaths_in_a_row += 1
        self.phase, self.since = Phase.WAITING, now
        self.postponed(problem, now + pause_after(self.deaths_in_a_row))

    def refused(self, problem: str, now: float) -> None:
        """Record that the actor cannot be created or opened. The caller kills it."""
        assert self.phase is not Phase.SERVING, f"refused while {self.phase}"
        self.phase, self.since, self.planned_until = Phase.REFUSED, now, -inf
        self.postponed(problem, now + REFUSED_PAUSE_SECONDS)

    def _reset_backoff_if_steady(self, now: float) -> None:
        if self.phase is Phase.SERVING and now - self.since >= STEADY_SECONDS:
            self.deaths_in_a_row = 0


def pause_after(deaths_in_a_row: int) -> float:
    """Seconds until the next attempt: none after the first death, then doubling up to a bound."""
    assert deaths_in_a_row >= 1, f"{deaths_in_a_row} deaths need no pause"
    if deaths_in_a_row == 1:
        return 0.0
    return min(PAUSE_MAX_SECONDS, PAUSE_FIRST_SECONDS * 2.0 ** min(deaths_in_a_row - 2, 32))
