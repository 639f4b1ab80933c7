# etcray: pure
"""Tells the normal steps of an operation from failures.

A rolling restart stops each actor in turn. A resize or a move passes through an even number of voters, and
may add a copy of the history. The rules find the same conditions there as after a failure. Those are replaced
by ones that raise no alarm, and still say that a part is not ready, or that the store does not serve. As soon
as anything else is down, every condition that it could explain is kept.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from math import inf
from typing import Final, NamedTuple

from etcray.health import kinds
from etcray.protocol.conditions import Condition
from etcray.protocol.status import ClusterStatus

ADDING_SECONDS: Final = 10.0
COPYING_SECONDS: Final = 600.0
"""How long it may take until an additional copy of the history exists, and until it is complete."""

_DOWN: Final = (kinds.MEMBER_DOWN.name, kinds.GATEWAY_DOWN.name, kinds.ACTOR_STARTING.name)
_MEMBER_FAILS: Final = (kinds.MEMBER_DOWN.name, kinds.MEMBER_STALLED.name, kinds.LINK_BROKEN.name)
_GATEWAY_FAILS: Final = (kinds.GATEWAY_DOWN.name, kinds.GATEWAY_CUT_OFF.name)
_LEADERLESS: Final = (kinds.NO_QUORUM.name, kinds.NO_LEADER.name)
_FEW_COPIES: Final = (kinds.HISTORY_DOWN.name, kinds.HISTORY_COPIES_MISSING.name)


class Steps(NamedTuple):
    """What is being done on purpose."""

    restarting: Collection[str] = ()
    """The actors that a rolling restart has stopped, and that have not failed since."""
    changes_voters: bool = False
    """A change of the voters is under way, and nothing blocks it."""


class PlannedSteps:
    def __init__(self) -> None:
        self._lasting_risk: list[Condition] = []
        """The risk to the quorum from before the operation. It is still reported during the operation."""
        self._enough_copies, self._enough_copies_at = 0, -inf
        """How many copies of the history were usable when none was missing, and when that last held."""

    def without_false_alarms(
        self, found: Sequence[Condition], status: ClusterStatus, steps: Steps, now: float
    ) -> list[Condition]:
        are_copies_coming = self._are_copies_coming(found, status, steps, now)
        others = [one for one in found if one.subject not in steps.restarting]
        do_members_work = not any(one.name in _MEMBER_FAILS for one in others)
        member = next((one.name for one in status.members if one.name in steps.restarting), "")
        gateway = next((one.name for one in status.gateways if one.name in steps.restarting), "")
        explains = dict.fromkeys(_LEADERLESS, member if do_members_work else "")
        if not any(one.name in _GATEWAY_FAILS for one in others):
            explains[kinds.NO_GATEWAY.name] = gateway
        is_risk_planned = do_members_work and (bool(member) or steps.changes_voters)
        if not is_risk_planned:
            self._lasting_risk = kinds.QUORUM_AT_RISK.among(found) if do_members_work else []
        kept = list(self._lasting_risk) if is_risk_planned else []
        for one in found:
            if one.name in _DOWN and one.subject in steps.restarting:
                kept.append(kinds.ACTOR_STARTING.found(f"{one.subject} is restarting", one.subject, one.host))
            elif actor := explains.get(one.name):
                kept.append(kinds.STARTING.found(f"{actor} is restarting"))
            elif one.name in _FEW_COPIES and are_copies_coming:
                kept.append(kinds.HISTORY_STARTING.found(host=one.host))
            elif one.name != kinds.QUORUM_AT_RISK.name or not is_risk_planned:
                kept.append(one)
        return kept

    def _are_copies_coming(
        self, found: Sequence[Condition], status: ClusterStatus, steps: Steps, now: float
    ) -> bool:
        """Whether each copy of the history that is not usable is restarting, or is an additional one."""
        unusable = [copy for copy in status.histories if not copy.is_usable]
        usable = len(status.histories) - len(unusable)
        if not any(one.name in (*_FEW_COPIES, kinds.HISTORY_STARTING.name) for one in found):
            self._enough_copies, self._enough_copies_at = usable, now
        if unusable and all(copy.name in steps.restarting for copy in unusable):
            return True
        is_in_time = now < self._enough_copies_at + (COPYING_SECONDS if unusable else ADDING_SECONDS)
        return 0 < self._enough_copies <= usable and is_in_time and not any(copy.problem for copy in unusable)
