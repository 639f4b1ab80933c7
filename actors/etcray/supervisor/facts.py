# etcray: pure
"""The observed state from which the reconciler decides."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, replace
from typing import Final

from etcray.protocol.goals import Goal
from etcray.protocol.spec import Intent
from etcray_storage.protocol.types import NOBODY, MemberId

CAUGHT_UP_ENTRIES: Final = 1_000
"""A learner that lags by at most this many entries has caught up. The leader checks again at promotion."""


@dataclass(frozen=True, slots=True)
class Node:
    """A Ray node that may take a new member: it matches `--members-on`, and is neither drained nor sick."""

    id: str
    zone: str = ""
    is_fit: bool = True
    """This is False for a while after a new member failed to start on the node."""
    machine: Hashable = None
    """This is equal for nodes on one machine. None if the node is a machine of its own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedMember:
    """One member of the replicated list, with what is known of its actor."""

    id: MemberId
    name: str
    """The replicated name. A member that was added by URL has none until it is published."""
    is_learner: bool
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_replica: bool = False
    """A learner for reads, which never votes."""
    actor: str = ""
    """The name of the member's actor; empty if it has none yet."""
    serves: bool = False
    """The member is open, and has answered recently."""
    applied: int = 0
    place: str = ""
    """The Ray node where the member runs, or last ran. Empty if it has none yet."""
    place_name: str = ""
    """The name or address of the member's node."""
    machine: Hashable = None
    zone: str = ""
    is_quarantined: bool = False
    """The member's disk is damaged or lost, so it will not open again."""
    gone_since: float | None = None
    """Since when no live Ray node has the member's directory, or the member has stayed sick."""
    is_leaving: bool = False
    """Whether the member's Ray node is being drained, or ended after a drain and has not returned."""
    may_lead: bool = True
    """Whether the member's node matches `--leader-on`, or that option is not set."""
    intent: Intent | None = None
    """The intent is None for a permanent learner, and for most voters."""

    @property
    def is_coming(self) -> bool:
        """Whether this is a learner that is to be promoted."""
        return self.is_learner and self.intent is not None

    @property
    def is_asked(self) -> bool:
        return self.intent is not None and self.intent.is_asked

    @property
    def replaces(self) -> MemberId:
        return self.intent.replaces if self.intent else NOBODY

    @property
    def moves(self) -> MemberId:
        return self.intent.moves if self.intent else NOBODY

    @property
    def predecessor(self) -> MemberId:
        return self.replaces or self.moves


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """Everything that a decision depends on."""

    cluster: str
    token: str
    members: tuple[ObservedMember, ...]
    """The replicated list, from the member with the highest applied index."""
    removed: frozenset[MemberId]
    """IDs of removed members, which can never be used again."""
    actors: tuple[tuple[str, MemberId], ...]
    """The name and ID of every supervised member actor."""
    leader: MemberId
    commit: int
    client_urls: tuple[str, ...]
    """The gateways' URLs, which every member publishes."""
    now: float
    replace_after: float
    """The seconds after which a lost member is replaced; 0 disables replacement."""
    replicas_wanted: int = 0
    nodes: tuple[Node, ...] | None = None
    """Where a new member may go. None: all members run on the supervisor's node."""
    node_count: int = 1
    """The number of live Ray nodes."""
    intents: tuple[Intent, ...] = ()
    """All intents. Each is also in its `ObservedMember`, once the member is in the list."""
    goal: Goal | None = None
    """What an operator is waiting for."""
    reserved: frozenset[str] = frozenset()
    """The names that waiting goals have chosen for their new members."""

    @property
    def outgoing(self) -> MemberId:
        """The voter whose place is recorded as one to fill, or NOBODY."""
        return next((one.replaces for one in self.intents if one.member == NOBODY), NOBODY)

    @property
    def vacancy(self) -> MemberId:
        """A removed voter whose successor does not vote yet, or NOBODY."""
        is_filled = any(voter.predecessor == self.outgoing for voter in self.voters)
        return NOBODY if is_filled or self.member(self.outgoing) else self.outgoing

    def with_intents(self, intents: tuple[Intent, ...]) -> Facts:
        of = {one.member: one for one in intents}
        members = tuple(replace(one, intent=of.get(one.id)) for one in self.members)
        return replace(self, members=members, intents=intents)

    @property
    def voters(self) -> list[ObservedMember]:
        return [member for member in self.members if not member.is_learner]

    @property
    def learners(self) -> list[ObservedMember]:
        """Learners other than read replicas."""
        return [member for member in self.members if member.is_learner and not member.is_replica]

    @property
    def replicas(self) -> list[ObservedMember]:
        return [member for member in self.members if member.is_replica]

    def member(self, member_id: MemberId) -> ObservedMember | None:
        return next((member for member in self.members if member.id == member_id), None)

    def is_lost(self, member: ObservedMember) -> bool:
        """Whether the member is quarantined, or has been missing for `replace_after`."""
        if self.replace_after <= 0:
            return False
        if member.is_quarantined:
            return True
        return member.gone_since is not None and self.now - member.gone_since >= self.replace_after

    def has_to_go(self, member: ObservedMember) -> bool:
        """Whether the member is lost, or its node is being drained."""
        return self.is_lost(member) or (member.is_leaving and self.replace_after > 0)

    def is_caught_up(self, member: ObservedMember) -> bool:
        return member.serves and member.applied + CAUGHT_UP_ENTRIES >= self.commit

    def leaves_majority(self, without: ObservedMember) -> bool:
        """Whether a majority of the remaining voters serves."""
        rest = [voter for voter in self.voters if voter.id != without.id]
        return len([voter for voter in rest if voter.serves]) * 2 > len(rest)
