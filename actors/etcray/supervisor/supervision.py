# etcray: pure
"""The life-cycle state machine of a supervised actor.

    waiting --created--> opening --opened--> serving --died--> waiting
                            |                                     ^
                            +--died--------------------------------+
                            +--refused--> refused --(much later)--+

An actor is restarted at once after its first death, and with exponential backoff after further ones. A
refusal (a damaged directory, a full disk) is reported and retried rarely, in case it was repaired.

An unresponsive actor is reported but not restarted: a paused process still locks its directory, so a second
one could not open it. Only an ended process, or Ray's report that the actor is dead, counts as a death.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

PAUSE_FIRST_SECONDS: Final = 0.1
PAUSE_MAX_SECONDS: Final = 10.0
"""The longest backoff before an actor that keeps dying is created again."""

REFUSED_PAUSE_SECONDS: Final = 30.0
"""The pause before an actor that could not open is tried again."""

STEADY_SECONDS: Final = 10.0
"""An actor that has served this long counts as healthy, and its backoff is reset."""


class Phase(StrEnum):
    """The states of an actor's life cycle."""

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

    name: str
    phase: Phase
    since: float
    """When this phase began."""
    due: float
    """When to create it, in the phases waiting and refused."""
    problem: str = ""
    failed_call: str = ""
    """The method whose failure `problem` describes; empty if it describes a death or a refusal."""
    deaths_in_a_row: int = 0
    """Deaths since the actor last served for `STEADY_SECONDS`."""
    restarts: int = 0
    generation: int = 0
    """The number of times the actor was created. Results from an earlier generation are dropped."""
    last_answer: float = 0.0


class Supervision:
    """Applies the transitions to the states of a changing set of actors. Not thread-safe."""

    def __init__(self, names: Iterable[str], now: float) -> None:
        self.states = {name: ActorState(name=name, phase=Phase.WAITING, since=now, due=now) for name in names}

    def adopt(self, name: str, now: float) -> None:
        """Add an actor, which is due at once."""
        assert name not in self.states, f"{name} is kept alive already"
        self.states[name] = ActorState(name=name, phase=Phase.WAITING, since=now, due=now)

    def dismiss(self, name: str) -> None:
        """Forget an actor. Its outstanding results are dropped."""
        del self.states[name]

    def due(self, now: float) -> list[ActorState]:
        """The actors to create now."""
        absent = (Phase.WAITING, Phase.REFUSED)
        return [c for c in self.states.values() if c.phase in absent and c.due <= now]

    def next_due(self) -> float | None:
        """When the next actor is due."""
        absent = (Phase.WAITING, Phase.REFUSED)
        return min((c.due for c in self.states.values() if c.phase in absent), default=None)

    def created(self, name: str, now: float) -> int:
        """Record that the actor exists and is opening. Returns its new generation."""
        state = self.states[name]
        assert state.phase in (Phase.WAITING, Phase.REFUSED), f"{name} created while {state.phase}"
        if state.generation > 0:
            state.restarts += 1
        state.generation += 1
        self._enter(state, Phase.OPENING, now)
        return state.generation

    def postponed(self, name: str, problem: str, due: float) -> None:
        """Record why the actor could not be created, and when to try again."""
        state = self.states[name]
        assert state.phase in (Phase.WAITING, Phase.REFUSED), f"{name} postponed while {state.phase}"
        state.problem, state.failed_call = problem, ""
        state.due = due

    def opened(self, name: str, now: float) -> None:
        state = self.states[name]
        assert state.phase is Phase.OPENING, f"{name} opened while {state.phase}"
        state.last_answer = now
        self._enter(state, Phase.SERVING, now)

    def failed(self, name: str, call: str, problem: str) -> None:
        """Record that a call failed and will be retried."""
        state = self.states[name]
        state.problem, state.failed_call = problem, call

    def succeeded(self, name: str, call: str) -> None:
        """Clear the problem if an earlier call of this method caused it."""
        state = self.states[name]
        if state.failed_call == call:
            state.problem = state.failed_call = ""

    def answered(self, name: str, now: float) -> None:
        state = self.states[name]
        state.last_answer = now
        if state.phase is Phase.SERVING and now - state.since >= STEADY_SECONDS:
            state.deaths_in_a_row = 0

    def died(self, name: str, problem: str, now: float) -> None:
        """Record that the actor's process ended or will never start. Idempotent."""
        state = self.states[name]
        if state.phase not in (Phase.OPENING, Phase.SERVING):
            return
        if state.phase is Phase.SERVING and now - state.since >= STEADY_SECONDS:
            state.deaths_in_a_row = 0
        state.deaths_in_a_row += 1
        state.problem, state.failed_call = problem, ""
        state.due = now + pause_after(state.deaths_in_a_row)
        self._enter(state, Phase.WAITING, now)

    def refused(self, name: str, problem: str, now: float) -> None:
        """Record that the actor cannot be created or opened. The caller kills it."""
        state = self.states[name]
        assert state.phase is not Phase.SERVING, f"{name} refused while {state.phase}"
        state.problem, state.failed_call = problem, ""
        state.due = now + REFUSED_PAUSE_SECONDS
        self._enter(state, Phase.REFUSED, now)

    def silent_seconds(self, name: str, now: float) -> float:
        """The time since the actor last answered."""
        state = self.states[name]
        return max(0.0, now - max(state.last_answer, state.since))

    def is_current(self, name: str, generation: int) -> bool:
        """Whether this generation of the actor is still alive."""
        state = self.states.get(name)
        if state is None:
            return False
        return state.generation == generation and state.phase in (Phase.OPENING, Phase.SERVING)

    def _enter(self, state: ActorState, phase: Phase, now: float) -> None:
        state.phase = phase
        state.since = now


def pause_after(deaths_in_a_row: int) -> float:
    """Seconds until the next attempt: none after the first death, then doubling up to a bound."""
    assert deaths_in_a_row >= 1, f"{deaths_in_a_row} deaths need no pause"
    if deaths_in_a_row == 1:
        return 0.0
    return min(PAUSE_MAX_SECONDS, PAUSE_FIRST_SECONDS * 2.0 ** min(deaths_in_a_row - 2, 32))
