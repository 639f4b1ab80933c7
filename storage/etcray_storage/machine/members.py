# etcray: pure
"""The replicated list of members.

It begins with the founders, which every member knows from the cluster's spec, and is changed by one command
per log entry. A change takes effect when it is applied; the Raft core then reads `membership`.

Checks that need only the list are made here, at apply, with etcd's errors. Checks that need the leader's view
(is the learner ready, are enough members up) are made before proposing; repeating them here would not be
deterministic.

A removed ID is never reused. Otherwise: 1. Member 5 votes in term 8, and is removed while it is down. 2. A
new, empty member 5 is added. 3. It votes in term 8 again. So removed IDs are kept for ever, at a few bytes
each.

Until the first change nothing is stored, and the founders are the members, so creating a cluster writes
nothing. The first change writes the whole list.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol import commands, wire
from etcray_storage.protocol.types import NOBODY, MemberId, Membership

PART = "member"

LEARNERS_MAX: Final = 1
"""etcd's default; read replicas do not count. This limit and the next are checked at apply, so they must be
equal on all members."""
REPLICAS_MAX: Final = 32

_ID_MAX: Final = (1 << 64) - 1
_REMOVED: Final = b""


class ListedMember(msgspec.Struct, frozen=True, array_like=True):
    """One member: etcd's `Member` message."""

    id: MemberId
    name: str
    """The name is empty if the member was added and has not started yet."""
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False
    is_replica: bool = False
    """A read replica, which stays a learner."""

    @property
    def is_started(self) -> bool:
        return bool(self.name)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ListedMember).decode


class Members:
    """The replicated list. Its public fields are replaced as a whole, never changed, so that other
    threads may read them without a lock."""

    def __init__(self, founders: Sequence[ListedMember]) -> None:
        self._members: dict[MemberId, ListedMember] = {}
        self._is_stored = False
        """Whether the tables hold the list, or will after the next flush. Until then the founders are the
        members."""
        self._dirty: set[MemberId] = set()
        self.effects: list[bytes] = []
        """The current entry's changes, for the state hash. `StateMachine` empties it before each entry."""
        self.removed: frozenset[MemberId] = frozenset()
        """Ids that may never be used again."""
        self.all: tuple[ListedMember, ...] = ()
        """The members are ordered by id, as etcd lists them."""
        self.membership = Membership()
        self.list_body = b""
        """The body of a MemberListResponse."""
        self._set(founders)

    # --- commands -----------------------------------------------------------------------------
    def add(self, command: commands.MemberAdd) -> bytes:
        """The body of the MemberAddResponse. Raises MEMBER_NOT_FOUND for a removed id, MEMBER_EXIST,
        PEER_URL_EXIST, TOO_MANY_LEARNERS: in etcd's order."""
        if not NOBODY < command.id <= _ID_MAX:
            raise error_by_number(errors.MALFORMED_REQUEST.number)
        if command.id in self.removed:
            raise error_by_number(errors.MEMBER_NOT_FOUND.number)
        if command.id in self._members:
            raise error_by_number(errors.MEMBER_EXIST.number)
        self._refuse_known_urls(command.peer_urls, NOBODY)
        if command.is_learner:
            alike = [one for one in self.all if one.is_learner and one.is_replica == command.is_replica]
            if len(alike) >= (REPLICAS_MAX if command.is_replica else LEARNERS_MAX):
                raise error_by_number(errors.TOO_MANY_LEARNERS.number)
        elif command.is_replica:
            raise error_by_number(errors.MALFORMED_REQUEST.number)
        member = ListedMember(
            command.id, command.name, command.peer_urls, (), command.is_learner, command.is_replica
        )
        self._change(member)
        return wire.bytes_field(2, _message(member)) + self._repeated(3)

    def promote(self, command: commands.MemberPromote) -> bytes:
        """The body of the MemberPromoteResponse. Raises MEMBER_NOT_FOUND, MEMBER_NOT_LEARNER, also
        for a replica."""
        member = self._known(command.id)
        if not member.is_learner or member.is_replica:
            raise error_by_number(errors.MEMBER_NOT_LEARNER.number)
        self._change(msgspec.structs.replace(member, is_learner=False))
        return self.list_body

    def remove(self, command: commands.MemberRemove) -> bytes:
        """The body of the MemberRemoveResponse. Raises MEMBER_NOT_FOUND, and MEMBER_NOT_ENOUGH_STARTED
        for the last voter, without whom nothing could ever be committed again."""
        member = self._known(command.id)
        if self.membership.voters == (member.id,):
            raise error_by_number(errors.MEMBER_NOT_ENOUGH_STARTED.number)
        self.removed |= {member.id}
        self._changed(member.id, [other for other in self.all if other is not member])
        return self.list_body

    def update(self, command: commands.MemberUpdate) -> bytes:
        """The body of the MemberUpdateResponse. Raises MEMBER_NOT_FOUND, PEER_URL_EXIST."""
        member = self._known(command.id)
        self._refuse_known_urls(command.peer_urls, member.id)
        self._change(msgspec.structs.replace(member, peer_urls=command.peer_urls))
        return self.list_body

    def publish(self, command: commands.MemberPublish) -> bytes:
        """Set a member's name and client URLs; an empty name keeps the old one. Raises MEMBER_NOT_FOUND."""
        member = self._known(command.id)
        name = command.name or member.name
        self._change(msgspec.structs.replace(member, name=name, client_urls=command.client_urls))
        return b""

    def _known(self, member: MemberId) -> ListedMember:
        known = self._members.get(member)
        if known is None:
            raise error_by_number(errors.MEMBER_NOT_FOUND.number)
        return known

    def _refuse_known_urls(self, peer_urls: Sequence[str], owner: MemberId) -> None:
        for member in self.all:
            if member.id != owner and not set(peer_urls).isdisjoint(member.peer_urls):
                raise error_by_number(errors.PEER_URL_EXIST.number)

    def _change(self, member: ListedMember) -> None:
        self._changed(member.id, [*(other for other in self.all if other.id != member.id), member])

    def _changed(self, member: MemberId, members: Sequence[ListedMember]) -> None:
        if not self._is_stored:
            self._is_stored = True
            self._dirty.update(self._members)
        self._dirty.add(member)
        self._set(members)
        self.effects.append(self.list_body)

    def _set(self, members: Iterable[ListedMember]) -> None:
        ordered = sorted(members, key=lambda member: member.id)
        self._members = {member.id: member for member in ordered}
        assert len(self._members) == len(ordered), f"{len(ordered)} members have {len(self._members)} ids"
        self.all = tuple(ordered)
        self.membership = Membership(
            voters=tuple(member.id for member in ordered if not member.is_learner),
            learners=tuple(member.id for member in ordered if member.is_learner),
        )
        self.list_body = self._repeated(2)

    def _repeated(self, field: int) -> bytes:
        return wire.repeated_bytes_field(field, [_message(member) for member in self.all])

    # --- the tables ---------------------------------------------------------------------------
    def take_items(self) -> list[StateItem]:
        """What changed since the last call, sorted for determinism."""
        items = []
        for member in sorted(self._dirty):
            known = self._members.get(member)
            value = _REMOVED if known is None else _encode(known)
            items.append(StateItem(PART, member.to_bytes(8, "big"), value))
        self._dirty.clear()
        return items

    def restore(self, items: Sequence[StateItem]) -> None:
        """Load the list from the tables; without any item the founders stay."""
        if not items:
            return
        self._is_stored = True
        values = {MemberId(int.from_bytes(item.key, "big")): item.value for item in items}
        self.removed = frozenset(member for member, value in values.items() if value == _REMOVED)
        self._set(_decode(value) for value in values.values() if value)


def _message(member: ListedMember) -> bytes:
    return (
        wire.varint_field(1, member.id)
        + (wire.bytes_field(2, member.name.encode()) if member.name else b"")
        + wire.repeated_bytes_field(3, [url.encode() for url in member.peer_urls])
        + wire.repeated_bytes_field(4, [url.encode() for url in member.client_urls])
        + wire.varint_field(5, member.is_learner)
    )
