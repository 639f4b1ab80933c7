# etcray: pure
"""Decides which machines are idle, and so go without a gateway.

Ray counts a node as busy while any actor runs there, so a gateway would keep the autoscaler from ever
removing it. A machine's gateway is stopped after a timeout without clients and without other work. From then
on Ray's own idle time applies: when Ray finds the machine busy again, the gateway returns.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

SETTLE_SECONDS: Final = 5.0
"""After a gateway is stopped, Ray may still report its node as busy for this long."""
BACKOFF_MAX: Final = 16
"""Tasks that take no resources show only once the gateway is gone. Each time the machine stays busy without
its gateway, its timeout doubles, up to this factor."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """What was observed of one machine."""

    is_in_use: bool = False
    """Whether the machine is the head, or has clients, a member, the history, or the user's work."""
    is_serving: bool = False
    """Whether the machine's gateway serves."""
    awaits_poll: bool = False
    """Whether the gateway is polled rarely, and may have got a client since. It is not stopped before its
    next poll."""
    idle_seconds: float = 0.0
    """The idle time that Ray reports."""
    is_shared: bool = False
    """A gateway of another cluster runs there. Ray counts that as busy, but it is not work."""


@dataclass(slots=True)
class _State:
    since: float
    """When the machine was last in use, or, if it has no gateway, when Ray should begin to report it idle."""
    is_idle: bool = False
    backoff: int = 1


class IdleMachines:
    """Tracks which machines are idle. Not thread-safe. Times are seconds of any monotonic clock."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._states: dict[str, _State] = {}

    def update(self, machines: Mapping[str, Machine], now: float) -> frozenset[str]:
        """Return the idle machines. One serving gateway always remains: if all machines are unused, the first
        machine keeps its gateway."""
        states = self._states = {name: self._states.get(name) or _State(now) for name in machines}
        for name, machine in machines.items():
            self._observe(states[name], machine, now)
        if states and all(state.is_idle for state in states.values()):
            states[next(iter(states))] = _State(now)
        serving = {name for name, machine in machines.items() if machine.is_serving}
        serving -= {name for name, state in states.items() if state.is_idle}
        for name, state in reversed(states.items()):
            is_due = now - state.since >= self._timeout * state.backoff and not machines[name].awaits_poll
            if is_due and not state.is_idle and any(other != name for other in serving):
                state.is_idle, state.since = True, now
                serving.discard(name)
        return frozenset(name for name, state in states.items() if state.is_idle)

    @staticmethod
    def _observe(state: _State, machine: Machine, now: float) -> None:
        if machine.is_in_use:
            state.is_idle, state.since, state.backoff = False, now, 1
        elif not state.is_idle:
            return
        elif machine.is_shared:
            state.since = now
        elif now - machine.idle_seconds > state.since + SETTLE_SECONDS:
            was_never_idle = now < state.since + 2 * SETTLE_SECONDS
            state.backoff = min(2 * state.backoff, BACKOFF_MAX) if was_never_idle else 1
            state.is_idle, state.since = False, now
