# etcray: pure
"""A condition is one thing that is wrong with a cluster, or cannot be checked. `etcray.health` finds them."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

import msgspec


class Severity(StrEnum):
    """The most severe comes first."""

    CRITICAL = "critical"
    """The cluster is not ready: some requests fail."""
    WARNING = "warning"
    """The condition needs an operator's attention."""
    INFO = "info"
    """Nothing needs to be done yet."""


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """The name and the subject identify it. A healthy state has no condition."""

    name: str
    """One of the names in `health.kinds`, or one that a later release has added."""
    severity: Severity
    subject: str = ""
    """The actor or other thing that the condition is about; empty for the whole cluster."""
    host: str = ""
    """The machine on which to look; empty if there is no single one, or it is unknown."""
    since_ms: int = 0
    """When it was first seen, in Unix time. A restart of the supervisor resets it. 0 if it is unknown."""
    message: str
    advice: str = ""
    """What an operator should do."""
    degrades: tuple[str, ...] = ()
    """Which of `etcray status --require healing` and `--require backups` it fails."""
    is_pending: bool = False
    """Whether something works is not known yet. That is no alarm, but it is not healthy either."""
    peers: tuple[str, ...] = ()
    """For a broken link, the members that are not reached; empty if that is unknown."""
    cause: str = ""
    """The name of another condition in the same list that explains this one; empty if none does."""

    @property
    def needs_person(self) -> bool:
        return self.severity is not Severity.INFO

    @property
    def is_unhealthy(self) -> bool:
        return self.needs_person or self.is_pending

    @property
    def text(self) -> str:
        return f"{self.message}. {self.advice}" if self.advice else self.message


def is_healthy(conditions: Iterable[Condition]) -> bool:
    return not any(one.is_unhealthy for one in conditions)
