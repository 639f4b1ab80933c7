# etcray: pure
"""The leader's checks of a membership change before it is proposed: etcd's strict-reconfig-check.

The state machine checks what follows from the replicated state (an unknown member, a URL in use, too many
learners) when it applies the entry. The rules here protect the quorum, and need the leader's view of liveness
and replication progress:

- A voter may be added, or a learner promoted, if the started members are still a quorum afterwards. As an
  exception, a second member may be added to a single one, or no cluster could grow.
- A voter may be added only if all voters are connected: a larger quorum would make an outage worse.
- A voter may be removed if the remaining started members are a quorum. So must the remaining connected ones
  be, unless the removed voter is itself disconnected.
- A learner may be promoted if it has nearly all of the leader's log: a voter that lags far behind would stall
  the cluster as soon as it is needed for a quorum.

Learners may be added and removed freely. Unlike in etcd, the checks cannot be turned off. Where etcd requires
five seconds of connection, a member here must have responded within two election timeouts, which is what
decides whether the leader keeps its quorum.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from etcray_storage import errors
from etcray_storage.errors import EtcdError
from etcray_storage.machine.members import ListedMember
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    OWN,
    Batch,
    ByUser,
    CommandKind,
    PermissionCheck,
    ReadKind,
    Right,
    decode_by_user,
    decode_member_add,
    decode_member_promote,
    decode_member_remove,
    encode_auth,
)
from etcray_storage.protocol.types import Index, MemberId

PROMOTE_MATCH_PERCENT: Final = 90
"""How much of the leader's log a learner must hold before it may be made a voter."""


class LeaderView(NamedTuple):
    """The leader's view of the cluster when a membership change is requested."""

    leader: MemberId
    members: Sequence[ListedMember]
    last_index: Index
    match_index: Mapping[MemberId, Index]
    """How much of the leader's log each other member is known to hold."""
    connected: frozenset[MemberId]
    """The members that responded recently, and the leader itself."""

    def voters(self) -> list[ListedMember]:
        return [member for member in self.members if not member.is_learner]


class MembershipChange(NamedTuple):
    """A requested membership change."""

    kind: int
    request: bytes
    may: bytes
    """An AS_USER read that checks the sender's permission first, since a refusal reveals the
    leader's view."""


def unwrap(batch: Batch) -> MembershipChange | None:
    """None for a malformed request, which the state machine rejects."""
    by = ByUser(OWN if batch.session == INTERNAL_SESSION else "", 0, 0, 0, batch.kinds[0], batch.requests[0])
    if by.kind == CommandKind.RECONFIGURE_AS_USER:
        try:
            by = decode_by_user(by.request)
        except msgspec.DecodeError:
            return None
    check = encode_auth(PermissionCheck(Right.ADMIN))
    asked = msgspec.structs.replace(by, kind=int(ReadKind.MAY), request=check)
    return MembershipChange(by.kind, by.request, encode_auth(asked))


def check_change(kind: int, request: bytes, view: LeaderView) -> EtcdError | None:
    """The error that refuses the change, or None. A malformed request passes; the state machine
    rejects it."""
    check = _CHECKS.get(kind)
    if check is None:
        return None
    try:
        return check(request, view)
    except msgspec.DecodeError:
        return None


def _to_add(request: bytes, view: LeaderView) -> EtcdError | None:
    if decode_member_add(request).is_learner:
        return None
    voters = view.voters()
    started = sum(voter.is_started for voter in voters)
    grown = len(voters) + 1
    if started < _quorum(grown) and not (started == 1 and grown == 2):
        return errors.MEMBER_NOT_ENOUGH_STARTED
    if not all(voter.id in view.connected for voter in voters):
        return errors.UNHEALTHY
    return None


def _to_promote(request: bytes, view: LeaderView) -> EtcdError | None:
    member = decode_member_promote(request).id
    if not any(learner.id == member and learner.is_learner for learner in view.members):
        return None
    if view.match_index.get(member, 0) * 100 < view.last_index * PROMOTE_MATCH_PERCENT:
        return errors.LEARNER_NOT_READY
    voters = view.voters()
    started = 1 + sum(voter.is_started for voter in voters)
    if started < _quorum(len(voters) + 1):
        return errors.MEMBER_NOT_ENOUGH_STARTED
    return None


def _to_remove(request: bytes, view: LeaderView) -> EtcdError | None:
    member = decode_member_remove(request).id
    voters = view.voters()
    rest = [voter for voter in voters if voter.id != member]
    if len(rest) == len(voters):
        return None
    if not rest or sum(voter.is_started for voter in rest) < _quorum(len(rest)):
        return errors.MEMBER_NOT_ENOUGH_STARTED
    if member not in view.connected:
        return None
    if sum(voter.id in view.connected for voter in rest) < _quorum(len(rest)):
        return errors.UNHEALTHY
    return None


def _quorum(voters: int) -> int:
    return voters // 2 + 1


_CHECKS: Mapping[int, Callable[[bytes, LeaderView], EtcdError | None]] = {
    CommandKind.MEMBER_ADD: _to_add,
    CommandKind.MEMBER_PROMOTE: _to_promote,
    CommandKind.MEMBER_REMOVE: _to_remove,
}
