# etcray: pure
"""Remembers since when each condition holds."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from msgspec.structs import replace

from etcray.health.diagnosis import explain
from etcray.health.kinds import INFO, KINDS
from etcray.protocol.conditions import Condition


class Timeline:
    """A condition that is missing from one list begins anew with the next."""

    def __init__(self, gap_seconds_max: float = inf) -> None:
        """After a pause of more than `gap_seconds_max` between two lists, all conditions begin anew."""
        self._gap_seconds_max = gap_seconds_max
        self._updated_at = 0.0
        self._first_seen: dict[tuple[str, str], tuple[float, int]] = {}

    def update(self, found: Iterable[Condition], now: float, now_ms: int) -> tuple[Condition, ...]:
        """The conditions with their times, and with `info` as the severity within their grace time. `now` is
        monotonic, so that a jump of the wall clock `now_ms` changes no severity."""
        before = self._first_seen if now - self._updated_at <= self._gap_seconds_max else {}
        self._first_seen, self._updated_at = {}, now
        dated = []
        for one in found:
            key = one.name, one.subject
            since, since_ms = self._first_seen[key] = before.get(key, (now, now_ms))
            is_early = now - since < KINDS[one.name].grace_seconds
            dated.append(replace(one, since_ms=since_ms, severity=INFO if is_early else one.severity))
        return explain(dated)
