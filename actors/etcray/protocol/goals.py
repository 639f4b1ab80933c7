# etcray: pure
"""Membership goals that an operator can set, and the actions with which the supervisor reaches them."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from etcray.errors import MembershipError, OptionsError
from etcray.protocol.history_copies import copy_number
from etcray.protocol.spec import HISTORY_NAME, NAME, VOTERS, Intent
from etcray.protocol.status import ClusterStatus, MemberReport
from etcray_storage.protocol.commands import CommandKind
from etcray_storage.protocol.types import MemberId


class Resize(msgspec.Struct, frozen=True, tag=True):
    """Have this many voters."""

    voters: int


class Add(msgspec.Struct, frozen=True, tag=True):
    """Add a member. The caller chooses the name, which makes the goal idempotent."""

    name: str
    is_learner: bool = False
    """Keep the member a learner, instead of promoting it once it has caught up."""


class Remove(msgspec.Struct, frozen=True, tag=True):
    """Remove a member. A leader transfers its leadership first."""

    member: MemberId


class Replace(msgspec.Struct, frozen=True, tag=True):
    """Add a voter called `name`, and then remove `member`."""

    member: MemberId
    name: str


class Promote(msgspec.Struct, frozen=True, tag=True):
    member: MemberId


class Update(msgspec.Struct, frozen=True, tag=True):
    member: MemberId
    peer_urls: tuple[str, ...]


class Lead(msgspec.Struct, frozen=True, tag=True):
    """Transfer leadership to a member."""

    member: MemberId


Goal = Resize | Add | Remove | Replace | Promote | Update | Lead


class Forecast(msgspec.Struct, frozen=True):
    """The result of a dry run."""

    steps: tuple[str, ...] = ()
    refusal: str = ""
    """Why the goal would be refused after these steps."""


def find_member(status: ClusterStatus, which: str | int) -> MemberReport:
    """Find a member by name or ID. An ID is a number, or hexadecimal as etcd's tools print it. Raises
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
    """Create the actor of a member that is in the replicated list."""

    member: MemberId
    name: str
    is_replica: bool = False


@dataclass(frozen=True, slots=True)
class StopActor:
    """Stop the actor of a removed member, and set its directory aside."""

    name: str


@dataclass(frozen=True, slots=True)
class Propose:
    """Propose one member command through the log. The replicated list shows whether it took effect, so
    proposing it twice is harmless: a second addition has the same id and is refused."""

    kind: CommandKind
    content: msgspec.Struct
    reason: str


@dataclass(frozen=True, slots=True)
class HandOver:
    """The leader gives its leadership to another voter."""

    to: MemberId
    reason: str


@dataclass(frozen=True, slots=True)
class RecordIntents:
    """Replace the intents in the cluster's settings."""

    intents: tuple[Intent, ...]
    reason: str


Change = Propose | HandOver | RecordIntents
