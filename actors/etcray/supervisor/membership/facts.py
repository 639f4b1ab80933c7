# etcray: pure
"""The observed state from which the reconciler decides."""

from __future__ import annotations

from dataclasses import dataclass
from string import hexdigits
from typing import Final

from etcray_storage.types import NOBODY, MemberId

CAUGHT_UP_ENTRIES: Final = 1_000
"""A learner that has all but so many of the committed entries has caught up. The leader has the last
word when it is promoted."""


@dataclass(frozen=True, slots=True)
class Node:
    """A Ray node that may take a new member: it matches `--members-on`, and is not being drained."""

    id: str
    zone: str = ""
    is_fit: bool = True
    """False for a while after a new member failed to start there."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Seen:
    """One member of the replicated list, with what is known of its actor."""

    id: MemberId
    name: str
    """As replicated: empty until it was published, if it was added by its URL only."""
    is_learner: bool
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_replica: bool = False
    """A learner for reads, which never votes."""
    actor: str = ""
    """The name of its actor; empty: it has none yet."""
    serves: bool = False
    """It has opened, and answered a moment ago."""
    applied: int = 0
    place: str = ""
    """The Ray node where it runs, or last ran. Empty: it has none yet."""
    place_name: str = ""
    """That node's name or address."""
    zone: str = ""
    is_quarantined: bool = False
    """Its disk is damaged or was lost: it will not open again."""
    gone_since: float | None = None
    """No live Ray node has its directory."""
    is_leaving: bool = False
    """Its Ray node is being drained, or ended after a drain and has not returned."""
    may_lead: bool = True
    """Its node matches `--leader-on`, or that is not set."""

    @property
    def intent(self) -> str:
        """For what a learner was added: empty for one that stays a learner. Of a voter, see `vacancy`."""
        return self.peer_urls[0].partition("?")[1:][1] if self.peer_urls else ""

    @property
    def is_coming(self) -> bool:
        """It is a learner on its way to become a voter."""
        return self.is_learner and bool(self.intent)

    @property
    def replaces(self) -> MemberId:
        """The lost or drained voter for which it was added, or nobody."""
        return self._named("replaces")

    @property
    def moves(self) -> MemberId:
        """The healthy voter from which it takes over, or nobody."""
        return self._named("moves")

    @property
    def predecessor(self) -> MemberId:
        """Either of the two."""
        return self.replaces or self.moves

    @property
    def vacancy(self) -> MemberId:
        """A removed voter that has no successor at the moment, or nobody. Any voter may record one."""
        return self._named("vacancy")

    def _named(self, intent: str) -> MemberId:
        key, _, value = self.intent.partition("=")
        is_id = key == intent and value and all(digit in hexdigits for digit in value)
        return MemberId(int(value, 16)) if is_id else NOBODY


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """Everything that a decision depends on."""

    cluster: str
    token: str
    members: tuple[Seen, ...]
    """The replicated list, as the member knows it that has applied most."""
    removed: frozenset[MemberId]
    """Ids that will never be members again."""
    actors: tuple[tuple[str, MemberId], ...]
    """Name and id of every member actor that is kept alive."""
    leader: MemberId
    commit: int
    client_urls: tuple[str, ...]
    """Where clients reach the cluster: what every member publishes."""
    now: float
    replace_after: float
    """Seconds; 0: no member is ever replaced."""
    replicas_wanted: int = 0
    nodes: tuple[Node, ...] | None = None
    """Where a new member may go. None: all members run on the supervisor's node."""
    node_count: int = 1
    """All live Ray nodes."""

    @property
    def voters(self) -> list[Seen]:
        return [member for member in self.members if not member.is_learner]

    @property
    def learners(self) -> list[Seen]:
        """Those that may come to vote."""
        return [member for member in self.members if member.is_learner and not member.is_replica]

    @property
    def replicas(self) -> list[Seen]:
        return [member for member in self.members if member.is_replica]

    def member(self, member_id: MemberId) -> Seen | None:
        return next((member for member in self.members if member.id == member_id), None)

    def is_lost(self, member: Seen) -> bool:
        """It will not come back by itself, as far as anybody can tell."""
        if self.replace_after <= 0:
            return False
        if member.is_quarantined:
            return True
        return member.gone_since is not None and self.now - member.gone_since >= self.replace_after

    def has_to_go(self, member: Seen) -> bool:
        """It is lost, or will be."""
        return self.is_lost(member) or (member.is_leaving and self.replace_after > 0)

    def is_caught_up(self, member: Seen) -> bool:
        return member.serves and member.applied + CAUGHT_UP_ENTRIES >= self.commit

    def leaves_majority(self, without: Seen) -> bool:
        """Whether the voters that are left without that one would have a majority at work."""
        rest = [voter for voter in self.voters if voter.id != without.id]
        return len([voter for voter in rest if voter.serves]) * 2 > len(rest)
