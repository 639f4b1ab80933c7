# etcray: pure
"""Which advice fits which state. A kind's own advice assumes that nothing else is wrong."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray.health import kinds
from etcray.health.kinds import Kind
from etcray.protocol.conditions import Condition

_NO_CONSENSUS: Final = (kinds.NO_QUORUM, kinds.NO_LEADER)
_NO_SPARE_VOTER: Final = (*_NO_CONSENSUS, kinds.HOST_DOWN, kinds.MEMBER_DOWN, kinds.MEMBER_STALLED)
_NO_OVERVIEW: Final = (kinds.SUPERVISOR_DOWN, kinds.RAY_HEAD_DOWN, kinds.SUPERVISOR_STALLED)

WAITS_FOR: Final[dict[Kind, tuple[Kind, ...]]] = {
    # These restart or remove a member, which may be one that the quorum needs.
    kinds.CORRUPT: _NO_SPARE_VOTER,
    kinds.SETTINGS_NOT_APPLIED: (*_NO_SPARE_VOTER, *_NO_OVERVIEW),
    kinds.CLUSTER_VERSION_PENDING: (*_NO_SPARE_VOTER, *_NO_OVERVIEW),
    kinds.VERSIONS_DIFFER: (*_NO_SPARE_VOTER, *_NO_OVERVIEW),
    kinds.LAUNCHER_OUTDATED: (*_NO_SPARE_VOTER, *_NO_OVERVIEW),
    # A recovery may need the data that this deletes.
    kinds.UNUSED_DATA: _NO_CONSENSUS,
    # These need a write, or a leader.
    kinds.QUOTA_NEARLY_FULL: _NO_CONSENSUS,
    kinds.PREFIX_NEARLY_FULL: _NO_CONSENSUS,
    kinds.QUEUE_FULL: _NO_CONSENSUS,
    kinds.HISTORY_FILLS_DISK: _NO_CONSENSUS,
    kinds.OTHER_ALARM: _NO_CONSENSUS,
    kinds.MEMBER_SLOW: _NO_CONSENSUS,
}
"""The kinds whose advice would do harm, or fail, while a condition of one of the other kinds holds."""

_IF_CUT_OFF: Final = "If this machine is the one that is cut off, the others may still serve"
_IF_DISKS_ARE_LOST: Final = (
    'Whether the missing members\' disks are intact is unknown. Only if they are lost, see "Loss of quorum" '
    "in failures.md"
)
_WITHOUT_HEAD: Final = (
    "Bring back {hosts}, and Ray's head if that is another machine. Leave the other machines running"
)

STEPS: Final[dict[tuple[Kind, Kind], str]] = {
    (kinds.HOST_DOWN, kinds.NO_QUORUM): (
        f"Bring back {{hosts}}, and start Ray there unless it runs. {_IF_CUT_OFF}. {_IF_DISKS_ARE_LOST}"
    ),
    (kinds.MEMBER_DOWN, kinds.NO_QUORUM): (
        "Bring back {subjects}: check their machines, and start Ray there unless it runs. "
        f"{_IF_CUT_OFF}. {_IF_DISKS_ARE_LOST}"
    ),
    (kinds.HOST_DOWN, kinds.SUPERVISOR_DOWN): _WITHOUT_HEAD,
    (kinds.HOST_DOWN, kinds.RAY_HEAD_DOWN): _WITHOUT_HEAD,
    (kinds.MEMBER_DOWN, kinds.MEMBER_NOT_REPLACED): (
        "Bring back the machine of {subjects} with its disk, or add a machine to Ray for a new member"
    ),
}
"""The next step for a root cause while another condition holds, in place of the cause's own advice. The first
row that fits counts."""


def awaited_by(one: Condition, conditions: Sequence[Condition]) -> list[Condition]:
    """The conditions that must be resolved before this one's advice is followed."""
    kind = kinds.KINDS.get(one.name)
    awaited = () if kind is None else WAITS_FOR.get(kind, ())
    return [other for each in awaited for other in each.among(conditions) if other.needs_person]


def safe_advice(one: Condition, conditions: Sequence[Condition]) -> str:
    awaited = awaited_by(one, conditions)
    return f"Leave this until {awaited[0].name} is resolved" if awaited else one.advice


def next_step(roots: Sequence[Condition], conditions: Sequence[Condition]) -> str:
    """What to do about the worst of the root causes, and about the others of its kind."""
    for (cause, state), step in STEPS.items():
        if roots[0].name == cause.name and state.among(conditions):
            alike = cause.among(roots)
            return step.format(
                hosts=", ".join(one.host for one in alike), subjects=", ".join(one.subject for one in alike)
            )
    return safe_advice(roots[0], conditions)
