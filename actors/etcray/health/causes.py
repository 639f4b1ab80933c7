# etcray: pure
"""Which kind of condition explains which. A rule only sees its own symptom, so this table joins them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from etcray.health import kinds
from etcray.health.kinds import Kind
from etcray.protocol.conditions import Condition

Relation = Callable[[Condition, list[Condition]], list[Condition]]
"""Picks those of the candidates that explain a condition."""


def _anywhere(_one: Condition, candidates: list[Condition]) -> list[Condition]:
    return candidates


def _on_its_host(one: Condition, candidates: list[Condition]) -> list[Condition]:
    return [other for other in candidates if one.host and other.host == one.host]


def _of_its_subject(one: Condition, candidates: list[Condition]) -> list[Condition]:
    return [other for other in candidates if other.subject == one.subject]


def _of_its_peers(one: Condition, candidates: list[Condition]) -> list[Condition]:
    """A single peer that runs leaves the condition unexplained. If no peers are named, any may be meant."""
    found = [other for other in candidates if not one.peers or other.subject in one.peers]
    return found if {other.subject for other in found}.issuperset(one.peers) else []


def _if_only_it_knows(one: Condition, candidates: list[Condition]) -> list[Condition]:
    return candidates if one.subject == kinds.SUPERVISOR else []


_HOST: Final = (kinds.HOST_DOWN, _on_its_host)
_MEMBERS: Final = (kinds.MEMBER_DOWN, _anywhere)
_PEERS: Final = (kinds.MEMBER_DOWN, _of_its_peers)
_CRASHES: Final = (kinds.CRASH_LOOP, _of_its_subject)
_NO_CONSENSUS: Final = ((kinds.NO_QUORUM, _anywhere), (kinds.NO_LEADER, _anywhere))

EXPLAINED_BY: Final[dict[Kind, tuple[tuple[Kind, Relation], ...]]] = {
    kinds.MEMBER_DOWN: (_HOST, _CRASHES),
    kinds.GATEWAY_DOWN: (_HOST, _CRASHES),
    kinds.MEMBER_STALLED: (_HOST,),
    kinds.MEMBER_SLOW: (_HOST,),
    kinds.MEMBER_BEHIND: (_HOST,),
    kinds.NODE_NOT_SCANNED: (_HOST,),
    kinds.SETTINGS_NOT_APPLIED: (_HOST, (kinds.MEMBER_DOWN, _of_its_subject)),
    kinds.LINK_BROKEN: (_HOST, _PEERS),
    kinds.NO_QUORUM: (_MEMBERS,),
    kinds.NO_LEADER: (_MEMBERS, (kinds.MEMBER_STALLED, _anywhere), (kinds.LINK_BROKEN, _anywhere)),
    kinds.QUORUM_AT_RISK: (_MEMBERS,),
    kinds.MEMBER_NOT_REPLACED: ((kinds.MEMBER_DOWN, _of_its_subject),),
    kinds.MEMBERSHIP_CHANGING: (*_NO_CONSENSUS, _MEMBERS),
    kinds.VOTERS_MISSING: (*_NO_CONSENSUS, _MEMBERS),
    kinds.REPLICAS_MISSING: (*_NO_CONSENSUS, _MEMBERS),
    kinds.GATEWAY_CUT_OFF: (*_NO_CONSENSUS, _HOST),
    kinds.NO_GATEWAY: (*_NO_CONSENSUS, (kinds.GATEWAY_DOWN, _anywhere), (kinds.GATEWAY_CUT_OFF, _anywhere)),
    kinds.HISTORY_DOWN: (*_NO_CONSENSUS, _HOST),
    kinds.HISTORY_COPIES_MISSING: (_HOST, *_NO_CONSENSUS),
    kinds.HISTORY_NOT_RECORDING: (_HOST, *_NO_CONSENSUS),
    kinds.AUDIT_LOG_FAILING: (_HOST, (kinds.HISTORY_DOWN, _anywhere)),
    kinds.BACKUP_FAILING: ((kinds.SUPERSEDED, _anywhere), *_NO_CONSENSUS),
    kinds.BACKUP_OVERDUE: (_HOST, *_NO_CONSENSUS, (kinds.BACKUP_FAILING, _anywhere)),
    kinds.NO_BACKUP_YET: (_HOST, *_NO_CONSENSUS),
    kinds.FOLLOW_BEHIND: (_HOST, *_NO_CONSENSUS),
    kinds.COMPACTION_OVERDUE: _NO_CONSENSUS,
    kinds.CLUSTER_VERSION_PENDING: _NO_CONSENSUS,
    kinds.RAY_HEAD_DOWN: (_HOST,),
    kinds.SUPERVISOR_DOWN: (_HOST, (kinds.RAY_HEAD_DOWN, _anywhere)),
    kinds.UNKNOWN: ((kinds.SUPERVISOR_DOWN, _if_only_it_knows),),
    kinds.SUPERVISOR_STALLED: ((kinds.RAY_HEAD_DOWN, _anywhere),),
}
"""For each kind, its possible causes. The first that holds counts. No kind may lead back to itself."""


def causes_of(one: Condition, conditions: Sequence[Condition]) -> list[Condition]:
    """The direct causes, which are all of one kind. A condition that needs no person explains nothing, so
    that it hides no warning."""
    kind = kinds.KINDS.get(one.name)
    for cause, relation in () if kind is None else EXPLAINED_BY.get(kind, ()):
        if found := relation(one, [other for other in cause.among(conditions) if other.needs_person]):
            return found
    return []


def roots_of(one: Condition, conditions: Sequence[Condition]) -> tuple[Condition, ...]:
    """The conditions without a cause that lead to this one, the worst first. A root is its own."""
    causes = causes_of(one, conditions)
    return kinds.worst_first(root for cause in causes for root in roots_of(cause, conditions)) or (one,)
