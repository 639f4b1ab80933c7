# etcray: pure
"""What a person may want of the membership, and what the supervisor can do about it, as plain data."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from etcray.errors import MembershipError, OptionsError
from etcray.protocol.history_copies import copy_number
from etcray.protocol.spec import HISTORY_NAME, NAME, VOTERS
from etcray.protocol.status import ClusterStatus, MemberReport
from etcray_storage.commands import CommandKind
from etcray_storage.types import MemberId


class Resize(msgspec.Struct, frozen=True, tag=True):
    """So many voters."""

    voters: int


class Add(msgspec.Struct, frozen=True, tag=True):
    """A member of this name, which the caller chose: so asking twice adds once."""

    name: str
    is_learner: bool = False
    """It stays a learner. Otherwise it is promoted as soon as it has caught up."""


class Remove(msgspec.Struct, frozen=True, tag=True):
    """That member gone. If it leads, it hands its leadership over first."""

    member: MemberId


class Replace(msgspec.Struct, frozen=True, tag=True):
    """A new member of this name, which the caller chose, in place of that one, which goes once the new one
    votes."""

    member: MemberId
    name: str


class Promote(msgspec.Struct, frozen=True, tag=True):
    """That learner a voter."""

    member: MemberId


class Update(msgspec.Struct, frozen=True, tag=True):
    """Other peer URLs for that member."""

    member: MemberId
    peer_urls: tuple[str, ...]


class Lead(msgspec.Struct, frozen=True, tag=True):
    """That member the leader."""

    member: MemberId


Goal = Resize | Add | Remove | Replace | Promote | Update | Lead


class Forecast(msgspec.Struct, frozen=True):
    """What a goal would lead to, for people."""

    steps: tuple[str, ...] = ()
    """One sentence each, or two."""
    refusal: str = ""
    """Why it would end there, without the goal."""


def find_member(status: ClusterStatus, which: str | int) -> MemberReport:
    """By name, or by id: a number, or its hexadecimal text as etcd's tools print it. Raises
    MembershipError."""
    for found in status.members:
        if which in (found.name, found.id, f"{found.id:x}", f"0x{found.id:x}"):
            return found
    shown = f"{which:x}" if isinstance(which, int) else repr(which)
    known = ", ".join(f"{found.name} ({found.id:x})" for found in status.members)
    raise MembershipError(f"there is no member {shown}. The members are {known}")


def check_new_name(status: ClusterStatus, name: str) -> None:
    """Raises OptionsError if no member can have that name, MembershipError if one has it."""
    if not NAME.fullmatch(name) or copy_number(name) is not None:
        raise OptionsError(
            f"{name!r} is not a valid member name: use letters, digits, '.', '_' and '-', and not "
            f"{HISTORY_NAME!r} or '{HISTORY_NAME}-NUMBER'"
        )
    if any(member.name == name for member in status.members):
        raise MembershipError(f"a member {name} already exists")


def check_voters(count: int) -> None:
    """Raises OptionsError."""
    if count not in VOTERS:
        raise OptionsError(f"a cluster has 1, 3, 5 or 7 members, not {count}")


encode_goal = msgspec.msgpack.Encoder().encode
decode_goal = msgspec.msgpack.Decoder(Goal).decode
encode_forecast = msgspec.msgpack.Encoder().encode
decode_forecast = msgspec.msgpack.Decoder(Forecast).decode


@dataclass(frozen=True, slots=True)
class StartActor:
    """The member is in the replicated list, and nobody has made an actor for it yet."""

    member: MemberId
    name: str
    is_replica: bool = False


@dataclass(frozen=True, slots=True)
class StopActor:
    """The member was removed: its actor ends, its directory is set aside."""

    name: str


@dataclass(frozen=True, slots=True)
class Propose:
    """One member command through the log. Whether it took effect is seen in the replicated list, so
    proposing it twice is harmless: a second addition has the same id and is refused."""

    kind: CommandKind
    content: msgspec.Struct
    reason: str


@dataclass(frozen=True, slots=True)
class HandOver:
    """The leader gives its leadership to another voter."""

    to: MemberId
    reason: str


Change = Propose | HandOver
