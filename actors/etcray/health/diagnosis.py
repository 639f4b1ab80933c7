# etcray: pure
"""Turns a list of conditions into what an operator reads: whether the store serves, why, and one next step.

The reader works out the causes itself, and does not rely on `Condition.cause`. So it may add conditions of
its own to a list, and the list may come from another release.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec.structs import replace

from etcray.health import advice, causes, kinds
from etcray.protocol.conditions import Condition
from etcray.support.quantities import show_time

CAUSES_SHOWN_MAX: Final = 5


class Service(StrEnum):
    """Whether the store serves."""

    YES = "yes"
    READS_ONLY = "reads only"
    NO = "no"
    UNKNOWN = "unknown"


_SERVICE_WITH: Final = {
    kinds.NO_QUORUM: Service.NO,
    kinds.NO_LEADER: Service.NO,
    kinds.NO_GATEWAY: Service.NO,
    kinds.SUPERSEDED: Service.READS_ONLY,
    kinds.CORRUPT: Service.READS_ONLY,
    kinds.NO_SPACE: Service.READS_ONLY,
    kinds.SUPERVISOR_STALLED: Service.UNKNOWN,
    kinds.STARTING: Service.UNKNOWN,
    kinds.LEADER_CHANGING: Service.UNKNOWN,
}
"""The first row that fits counts."""


class Diagnosis(NamedTuple):
    """Each condition is in exactly one of `causes`, `others` and `consequences`."""

    service: Service
    state: str
    """What follows the cluster's name in the first line, such as "is ready"."""
    causes: tuple[Condition, ...]
    """The root causes of the worst condition; empty if no condition needs a person."""
    step: str
    """What to do about `causes`."""
    others: tuple[Condition, ...]
    """The other conditions that nothing explains."""
    consequences: tuple[Condition, ...]

    @property
    def cause(self) -> str:
        """The root causes in one line; empty if there are none."""
        if not self.causes:
            return ""
        messages = [one.message for one in self.causes[:CAUSES_SHOWN_MAX]]
        if len(self.causes) > CAUSES_SHOWN_MAX:
            messages.append(f"{len(self.causes) - CAUSES_SHOWN_MAX} more")
        names = ", ".join(dict.fromkeys(one.name for one in self.causes))
        hosts = dict.fromkeys(one.host for one in self.causes[:CAUSES_SHOWN_MAX] if one.host != one.subject)
        where = ", ".join(filter(None, hosts))
        since_ms = min(one.since_ms for one in self.causes)
        return f"{'; '.join(messages)} ({names}{where and f' on {where}'}{_since(since_ms)})"

    @property
    def unexplained(self) -> list[Condition]:
        """`causes` and `others`. The first has the next step, which stands for all causes of its kind."""
        first = [replace(one, advice=self.step) for one in self.causes[:1]]
        rest = [replace(one, advice="") if one.name == first[0].name else one for one in self.causes[1:]]
        return [*first, *rest, *self.others]

    @property
    def hidden(self) -> str:
        """One line that names the consequences; empty if there are none."""
        words = {kinds.UNKNOWN.name: kinds.UNKNOWN.meaning}  # its name alone says nothing
        names = ", ".join(dict.fromkeys(words.get(one.name, one.name) for one in self.consequences))
        return names and f"consequences: {names} (details in `etcray status --json`)"

    @property
    def summary(self) -> list[str]:
        """The cause and the next step, as the second and third line of a status; or else no lines."""
        return [f"cause: {self.cause}", f"next: {self.step}"] if self.causes else []

    def lines(self) -> list[str]:
        """All that follows the first line of a status."""
        return [*self.summary, *map(condition_line, self.others), *filter(None, [self.hidden])]


def explain(found: Iterable[Condition]) -> tuple[Condition, ...]:
    """The conditions, the worst first, each with its cause, and with advice that is safe among the others."""
    conditions = kinds.worst_first(found)
    return tuple(
        replace(
            one,
            cause=next((cause.name for cause in causes.causes_of(one, conditions)), ""),
            advice=advice.safe_advice(one, conditions),
        )
        for one in conditions
    )


def diagnose(found: Iterable[Condition], *, is_observed: bool = True) -> Diagnosis:
    """`is_observed` is False if neither the supervisor nor a gateway has answered. The absence of a condition
    then says nothing."""
    conditions = explain(found)
    service = next((how for kind, how in _SERVICE_WITH.items() if kind.among(conditions)), Service.YES)
    state = kinds.state_of(conditions)
    if not is_observed:
        service, state = Service.UNKNOWN, kinds.UNKNOWN_STATE
    roots = _first_causes(conditions)
    return Diagnosis(
        service=service,
        state=state,
        causes=roots,
        step=advice.next_step(roots, conditions) if roots else "",
        others=tuple(one for one in conditions if not one.cause and one not in roots),
        consequences=tuple(one for one in conditions if one.cause),
    )


def _first_causes(conditions: tuple[Condition, ...]) -> tuple[Condition, ...]:
    """The root causes of the worst condition, or of the one that its advice waits for. Others of the
    same kind and with the same advice are named with them."""
    if not conditions or not conditions[0].needs_person:
        return ()
    roots = causes.roots_of(conditions[0], conditions)
    if awaited := advice.awaited_by(roots[0], conditions):
        roots = causes.roots_of(awaited[0], conditions)
    if roots != conditions[:1]:
        return roots
    alike = roots[0].name, roots[0].severity, roots[0].advice, ""
    return tuple(one for one in conditions if (one.name, one.severity, one.advice, one.cause) == alike)


def condition_line(condition: Condition) -> str:
    where = f" on {condition.host}" if condition.host else ""
    return f"{condition.severity}: {condition.name}{where}{_since(condition.since_ms)}: {condition.text}"


def _since(since_ms: int) -> str:
    return f" since {show_time(since_ms).partition('.')[0]}" if since_ms else ""
