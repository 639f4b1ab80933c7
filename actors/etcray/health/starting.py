# etcray: pure
"""Tells what is not known yet from what has failed.

A supervisor that has just started has no answers, so the rules find no leader, and every actor down. Those
conditions are replaced by ones that raise no alarm, and still keep the cluster from counting as healthy. The
alarm comes as soon as there is evidence of a failure, and otherwise after `START_SECONDS` without progress.

A hand-over of the leadership, or of the active role of the history, leaves a short gap of the same kind.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

from etcray.health import kinds
from etcray.protocol.conditions import Condition
from etcray.protocol.status import ClusterStatus, HistoryReport, MemberReport

START_SECONDS: Final = 60.0
HAND_OVER_SECONDS: Final = 3.0


class Start:
    """The start of one supervisor, and of each actor that it learns of later."""

    def __init__(self, now: float) -> None:
        self._serves_by = now + START_SECONDS
        self._opens_by: dict[str, float] = {}
        self._progress: Mapping[str, object] = {}
        self._has_served = False

    def _note_progress(self, status: ClusterStatus, now: float) -> None:
        progress = {
            actor.name: (actor.process_id, actor.opening if isinstance(actor, MemberReport) else None)
            for actor in (*status.members, *status.gateways)
            if actor.phase in ("waiting", "opening") and not actor.problem and not actor.restarts
        }
        if progress != self._progress and not self._has_served:
            self._serves_by = now + START_SECONDS
        # Gateways open only once the members have a quorum.
        waiting = () if self._has_served else [gateway.name for gateway in status.gateways]
        self._opens_by = {
            name: self._opens_by[name] if self._progress.get(name) == step else now + START_SECONDS
            for name, step in progress.items()
        }
        self._opens_by.update({name: self._serves_by for name in waiting if name in progress})
        self._progress = progress

    def without_false_alarms(
        self, found: Sequence[Condition], status: ClusterStatus, now: float
    ) -> list[Condition]:
        self._note_progress(status, now)
        if kinds.serves(found):
            self._serves_by, self._has_served = now, True
        awaited = {name for name, deadline in self._opens_by.items() if now < deadline}
        down = [*kinds.MEMBER_DOWN.among(found), *kinds.GATEWAY_DOWN.among(found)]
        failed = {condition.subject for condition in down} - awaited
        voters = {member.name for member in status.members if not member.learner}
        may_have_quorum = len(voters - failed) * 2 > len(voters)
        may_still_pass = {
            kinds.NO_QUORUM.name: may_have_quorum,
            kinds.NO_LEADER.name: may_have_quorum,
            kinds.NO_GATEWAY.name: not any(one.name in failed or one.is_cut_off for one in status.gateways),
        }
        is_risk_unknown = bool(voters & awaited) and not voters & failed
        kept = []
        for condition in found:
            if condition.subject in awaited and condition in down:
                kept.append(kinds.ACTOR_STARTING.found(condition.message, condition.subject, condition.host))
            elif may_still_pass.get(condition.name) and now < self._serves_by:
                kept.append(kinds.STARTING.found())
            elif condition.name != kinds.QUORUM_AT_RISK.name or not is_risk_unknown:
                kept.append(condition)
        return kept


class HandOvers:
    def __init__(self) -> None:
        self._led_at = self._backup_seen_at = -inf
        self._backup_seen_by: HistoryReport | None = None

    def without_false_alarms(
        self, found: Sequence[Condition], status: ClusterStatus, now: float
    ) -> list[Condition]:
        active = status.history
        if status.leader:
            self._led_at = now
        if active is not None and active.backup is not None and active.backup.time_ms:
            self._backup_seen_by, self._backup_seen_at = active, now
        has_failure = any(kind.among(found) for kind in (kinds.MEMBER_DOWN, kinds.LINK_BROKEN))
        is_leader_changing = not has_failure and now < self._led_at + HAND_OVER_SECONDS
        kept = []
        for condition in found:
            if condition.name == kinds.NO_LEADER.name and is_leader_changing:
                kept.append(kinds.LEADER_CHANGING.found())
            elif condition.name != kinds.NO_BACKUP_YET.name or not self._is_backup_known(active, now):
                kept.append(condition)
        return kept

    def _is_backup_known(self, active: HistoryReport | None, now: float) -> bool:
        """Whether the previous active copy has just seen a backup, where this one has yet to look."""
        before = self._backup_seen_by
        if active is None or before is None or now >= self._backup_seen_at + START_SECONDS:
            return False
        is_successor = (active.name, active.process_id) != (before.name, before.process_id)
        return is_successor and active.backup_directory == before.backup_directory
