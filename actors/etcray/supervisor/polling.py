"""Decides when each actor is asked for its status.

Every actor is polled twice a second, and gateways no faster than `pacing` allows. An idle cluster is polled
less often. Any write or election shows in the leader's status, and so ends the idle time within a second.
"""

from __future__ import annotations

from typing import Final

from etcray.supervisor.pacing import Pace
from etcray.supervisor.records import ActorRecord, GatewayRecord, HistoryRecord, MemberRecord, members_of

STATUS_INTERVAL_SECONDS: Final = 0.5

IDLE_AFTER_SECONDS: Final = 10.0
"""A cluster is idle once all members have answered, with the same term, leader and index, for this long."""
IDLE_INTERVAL_SECONDS: Final = 2.0
IDLE_SHORT_SECONDS: Final = 1.0
"""The intervals in an idle cluster. The short one is for the leader, and for the history, whose backups and
pruning need no write."""

STATUS_REPEAT_SECONDS: Final = 2.0
STATUS_CALLS_MAX: Final = 8
"""An unanswered status call is repeated at this interval, up to this many calls in flight. Only sending
reveals a connection that was dropped silently."""


class Polls:
    """Used only by `lifecycle`."""

    def __init__(self) -> None:
        self._pace = Pace()
        self._seen: object = None
        self._changed_at = 0.0
        self.is_idle = False

    def due(self, records: dict[str, ActorRecord], now: float) -> list[ActorRecord]:
        """The actors to poll now."""
        self.is_idle = is_idle = self._is_idle(members_of(records), now)
        due = [
            one
            for one in records.values()
            if now - one.asked_at >= _interval(one, is_idle=is_idle) and one.status_calls < STATUS_CALLS_MAX
            if one.is_serving or (one.state.is_alive and one.reports_progress)
        ]
        gateways = (one for one in due if isinstance(one, GatewayRecord))
        paced = self._pace.take(gateways, now, lambda one: one.asked_at)
        return [*(one for one in due if not isinstance(one, GatewayRecord)), *paced]

    def _is_idle(self, members: list[MemberRecord], now: float) -> bool:
        seen = [
            (one.status.term, one.status.leader, one.status.applied_index)
            for one in members
            if one.status is not None and one.status.leader
            if one.silent_seconds(now) <= 2 * STATUS_INTERVAL_SECONDS
        ]
        if seen != self._seen or len(seen) < len(members):
            self._seen, self._changed_at = seen, now
        return now - self._changed_at >= IDLE_AFTER_SECONDS


def _interval(record: ActorRecord, *, is_idle: bool) -> float:
    if record.status_calls:
        return STATUS_REPEAT_SECONDS
    leads = isinstance(record, MemberRecord) and record.status is not None and record.status.role == "leader"
    if not is_idle:
        return STATUS_INTERVAL_SECONDS
    return IDLE_SHORT_SECONDS if leads or isinstance(record, HistoryRecord) else IDLE_INTERVAL_SECONDS
