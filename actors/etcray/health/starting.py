# etcray: pure
"""Tells what is not known yet from what has failed.

A supervisor that has just started has no answers, so the rules find no leader, and every actor down. Those
conditions are replaced by ones that raise no alarm, and still keep the cluster from counting as healthy. The
alarm comes as soon as there is evidence of a failure, and otherwise after `START_SECONDS`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray.health import kinds
from etcray.protocol.conditions import Condition
from etcray.protocol.status import ClusterStatus

START_SECONDS: Final = 60.0


class Start:
    """The start of one supervisor, and of each actor that it learns of later."""

    def __init__(self, now: float) -> None:
        self._serves_by = now + START_SECONDS
        self._opens_by: dict[str, float] = {}

    def without_false_alarms(
        self, found: Sequence[Condition], status: ClusterStatus, now: float
    ) -> list[Condition]:
        self._opens_by = {
            actor.name: self._opens_by.get(actor.name, now + START_SECONDS)
            for actor in (*status.members, *status.gateways)
            if actor.phase in ("waiting", "opening") and not actor.problem and not actor.restarts
        }
        if kinds.serves(found):
            self._serves_by = now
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
