# etcray: pure
"""Which advice fits which state. A kind's own advice assumes that nothing else is wrong."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from etcray.health import kinds
from etcray.health.kinds import Kind
from etcray.protocol.conditions import Condition
from etcray.support.shell import shell_word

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
    kinds.ERASURE_PENDING: _NO_CONSENSUS,
    kinds.QUOTA_NEARLY_FULL: _NO_CONSENSUS,
    kinds.PREFIX_NEARLY_FULL: _NO_CONSENSUS,
    kinds.QUEUE_FULL: _NO_CONSENSUS,
    kinds.HISTORY_FILLS_DISK: _NO_CONSENSUS,
    kinds.OTHER_ALARM: _NO_CONSENSUS,
    kinds.MEMBER_SLOW: _NO_CONSENSUS,
}
"""The kinds whose advice would do harm, or fail, while a condition of one of the other kinds holds."""

_IF_CUT_OFF: Final = "If this machine is cut off, the others may still serve: run `etcray status` there"
_IF_DISKS_ARE_LOST: Final = (
    'Only if the disks are lost for good, see "Loss of quorum" in failures.md, which uses `etcray recover`'
)
_WITHOUT_HEAD: Final = (
    "Bring back {hosts}, and Ray's head if that is another machine. Until then nothing is restarted or "
    "replaced. Leave the other machines running"
)
_AND_HEAD: Final = f"and Ray's head, without which no member starts. {_IF_CUT_OFF}. {_IF_DISKS_ARE_LOST}"
_HOSTS_AND_HEAD: Final = f"Bring back {{hosts}}, {_AND_HEAD}"
_MEMBERS_AND_HEAD: Final = f"Bring back {{subjects}} with the same disks, {_AND_HEAD}"
_IF_IT_LASTS: Final = "If this lasts, check the machine of {subjects}, and read `etcray logs {first}`"

CHECK_SUPERVISOR: Final = "If this lasts, check the supervisor's machine, and see `etcray logs supervisor`"
"""The advice of SupervisorDown while Ray's head answers. No row of `STEPS` then asks for the head."""

STEPS: Final[dict[tuple[Kind, ...], str]] = {
    (kinds.HOST_DOWN, kinds.NO_QUORUM, kinds.SUPERVISOR_DOWN): _HOSTS_AND_HEAD,
    (kinds.HOST_DOWN, kinds.NO_QUORUM, kinds.RAY_HEAD_DOWN): _HOSTS_AND_HEAD,
    (kinds.MEMBER_DOWN, kinds.NO_QUORUM, kinds.SUPERVISOR_DOWN): _MEMBERS_AND_HEAD,
    (kinds.MEMBER_DOWN, kinds.NO_QUORUM, kinds.RAY_HEAD_DOWN): _MEMBERS_AND_HEAD,
    (kinds.HOST_DOWN, kinds.NO_QUORUM): (
        f"Bring back {{hosts}}, and start Ray there unless it runs. {_IF_CUT_OFF}. {_IF_DISKS_ARE_LOST}"
    ),
    (kinds.MEMBER_DOWN, kinds.NO_QUORUM): (
        "Bring back {subjects} with the same disks: check their processes, and read `etcray logs {first}`. "
        f"{_IF_CUT_OFF}. {_IF_DISKS_ARE_LOST}"
    ),
    (kinds.HOST_DOWN, kinds.SUPERVISOR_DOWN): _WITHOUT_HEAD,
    (kinds.HOST_DOWN, kinds.RAY_HEAD_DOWN): _WITHOUT_HEAD,
    (kinds.HOST_DOWN,): (
        "Bring back {hosts}, and start Ray there unless it runs. If a machine is gone for good, add another "
        "to Ray, which then takes its place"
    ),
    (kinds.MEMBER_DOWN, kinds.MEMBER_NOT_REPLACED): (
        "Bring back {subjects} with the same data, or add a machine to Ray for a new member"
    ),
    (kinds.MEMBER_DOWN, kinds.SUPERVISOR_DOWN): (
        "Bring back Ray's head, and check the machine of {subjects}. Leave the other machines running"
    ),
    (kinds.MEMBER_DOWN,): _IF_IT_LASTS,
    (kinds.GATEWAY_DOWN,): _IF_IT_LASTS,
    (kinds.CRASH_LOOP,): "Read `etcray logs {first}`",
}
"""The next step for a root cause, the first kind, while conditions of the other kinds hold. It takes the
place of the cause's own advice. The first row that fits counts."""


def awaited_by(one: Condition, conditions: Sequence[Condition]) -> list[Condition]:
    """The conditions that must be resolved before this one's advice is followed."""
    kind = kinds.KINDS.get(one.name)
    awaited = () if kind is None else WAITS_FOR.get(kind, ())
    found = [other for each in awaited for other in each.among(conditions) if other.needs_person]
    if kind is kinds.CORRUPT:  # removing a member that is down costs the quorum nothing
        return [other for other in found if not other.subject or other.subject not in (one.subject, one.host)]
    return found


def while_head_answers(conditions: Sequence[Condition]) -> list[Condition]:
    """A gateway cannot tell why the supervisor is silent, and suspects Ray's head."""
    name = kinds.SUPERVISOR_DOWN.name
    message = "the supervisor does not answer although Ray's head does, so nothing is restarted or replaced"
    return [
        replace(one, message=message, advice=CHECK_SUPERVISOR) if one.name == name else one
        for one in conditions
    ]


def safe_advice(one: Condition, conditions: Sequence[Condition]) -> str:
    awaited = awaited_by(one, conditions)
    return f"Leave this until {awaited[0].name} is resolved" if awaited else one.advice


def next_step(roots: Sequence[Condition], conditions: Sequence[Condition]) -> str:
    """What to do about the worst of the root causes, and about the others of its kind."""
    holding = [one for one in conditions if one.advice != CHECK_SUPERVISOR]
    for (cause, *states), step in STEPS.items():
        if roots[0].name == cause.name and roots[0].subject and all(one.among(holding) for one in states):
            alike = cause.among(roots)
            return step.format(
                hosts=", ".join(one.host for one in alike),
                subjects=", ".join(one.subject for one in alike),
                first=shell_word(alike[0].subject),
            )
    return safe_advice(roots[0], conditions)
