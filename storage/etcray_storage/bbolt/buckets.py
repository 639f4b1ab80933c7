# etcray: pure
"""The buckets of etcd's database, and their encodings.

key            every revision of every key, by main and sub revision; a tombstone's key is a byte longer
meta           the applied index, the compact revisions, the voters
lease, alarm   leases by ID, with their TTLs; an alarm is encoded in its key
members        JSON, by ID; `members_removed` has the removed IDs
auth           whether authentication is enabled, and its revision; `authUsers` and `authRoles`, by name
cluster        the cluster version. etcd requires this bucket, but not its content
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from struct import Struct
from typing import Final, NamedTuple, TypeVar

from google.protobuf.message import DecodeError

from etcray_storage.errors import ForeignFileError
from etcray_storage.machine.leases import Lease
from etcray_storage.machine.members import ListedMember
from etcray_storage.proto.auth_pb2 import Role, User
from etcray_storage.proto.kv_pb2 import KeyValue
from etcray_storage.proto.lease_pb2 import Lease as StoredLease
from etcray_storage.proto.rpc_pb2 import AlarmMember
from etcray_storage.protocol import deadlines, wire
from etcray_storage.protocol.commands import OWN
from etcray_storage.protocol.limits import LEASE_TTL_SECONDS_MAX
from etcray_storage.protocol.types import MemberId, Membership

KEY: Final = b"key"
META: Final = b"meta"
LEASE: Final = b"lease"
ALARM: Final = b"alarm"
MEMBERS: Final = b"members"
MEMBERS_REMOVED: Final = b"members_removed"
AUTH: Final = b"auth"
AUTH_USERS: Final = b"authUsers"
AUTH_ROLES: Final = b"authRoles"
CLUSTER: Final = b"cluster"
ETCRAY: Final = b"etcray"
"""Only in the snapshot of an etcray cluster that has redactions or erasures. etcd ignores this bucket."""
REMOVALS: Final = b"removals-1"
"""The key in `ETCRAY` of an encoded `Control` that has only its erasures. The number is the format."""

STORAGE_VERSION: Final = "3.6.0"
"""The storage version, which etcd 3.7 did not change. With this value 3.6 accepts the file too, and older
releases ignore it."""

_CONSISTENT_INDEX: Final = b"consistent_index"
_TERM: Final = b"term"
_CONF_STATE: Final = b"confState"
_FINISHED_COMPACTION: Final = b"finishedCompactRev"
_SCHEDULED_COMPACTION: Final = b"scheduledCompactRev"
_STORAGE_VERSION: Final = b"storageVersion"
_AUTH_ENABLED: Final = b"authEnabled"
_AUTH_REVISION: Final = b"authRevision"

_REVISION: Final = Struct(">QcQ")
_SEPARATOR: Final = b"_"
_TOMBSTONE: Final = b"t"
_NUMBER: Final = Struct(">Q")
_LEASE_ID: Final = Struct(">q")
_INT64_MAX: Final = (1 << 63) - 1


NamedT = TypeVar("NamedT", User, Role)


class Change(NamedTuple):
    """One revision of one key."""

    main: int
    sub: int
    pair: KeyValue
    """For a tombstone, only the key is set."""
    tombstone: bool


# --- to etcd ----------------------------------------------------------------------------------


def revision_key(main: int, sub: int, tombstone: bool = False) -> bytes:
    """The key of a revision in the bucket `key`; keys sort like revisions."""
    key = _REVISION.pack(main, _SEPARATOR, sub)
    return key + _TOMBSTONE if tombstone else key


def tombstone_value(key: bytes) -> bytes:
    """The pair of a deletion."""
    return wire.bytes_field(1, key)


def meta_pairs(
    index: int, term: int, compact_revision: int, membership: Membership
) -> list[tuple[bytes, bytes]]:
    """`compact_revision` is -1 for a store that never was compacted."""
    voters = {"voters": membership.voters, "learners": membership.learners, "auto_leave": False}
    pairs = {
        _CONSISTENT_INDEX: _NUMBER.pack(index),
        _TERM: _NUMBER.pack(term),
        _CONF_STATE: _json(voters),
        _STORAGE_VERSION: STORAGE_VERSION.encode(),
    }
    if compact_revision >= 0:
        compacted = revision_key(compact_revision, 0)
        pairs |= {_SCHEDULED_COMPACTION: compacted, _FINISHED_COMPACTION: compacted}
    return sorted(pairs.items())


def lease_pairs(
    leases: Iterable[tuple[int, Lease]], key_deadlines: Iterable[int] = (), time_ms: int = 0
) -> list[tuple[bytes, bytes]]:
    """A checkpointed remaining time is rounded up, because 0 would mean the whole TTL.

    etcd has no deadlines, so each of `key_deadlines` becomes a lease with that ID, for the time that is left
    at `time_ms`. So does a deadline that a read-only copy holds as an endless lease."""
    pairs = []
    stand_ins = set(key_deadlines)
    for number, lease in leases:
        if number in stand_ins and lease.ttl_seconds == LEASE_TTL_SECONDS_MAX:
            continue
        stand_ins.discard(number)
        remaining = max(1, -(-lease.remaining_ms // 1000))
        left = remaining if remaining < lease.ttl_seconds else 0
        stored = StoredLease(ID=number, TTL=lease.ttl_seconds, RemainingTTL=left)
        pairs.append((_LEASE_ID.pack(number), stored.SerializeToString()))
    for number in stand_ins:
        left = min(max(1, -((time_ms - deadlines.time_ms_of(number)) // 1000)), LEASE_TTL_SECONDS_MAX)
        stored = StoredLease(ID=number, TTL=left, RemainingTTL=left)
        pairs.append((_LEASE_ID.pack(number), stored.SerializeToString()))
    return sorted(pairs)


def stands_for_deadline(lease: StoredLease) -> bool:
    """Whether `lease_pairs` made this lease for a deadline. It gives no other its whole TTL as remaining."""
    return deadlines.is_deadline(lease.ID) and lease.RemainingTTL == lease.TTL


def alarm_pairs(alarms: Iterable[tuple[MemberId, int]]) -> list[tuple[bytes, bytes]]:
    """`alarms` are (member, kind) pairs."""
    return sorted((wire.varint_field(1, member) + wire.varint_field(2, kind), b"") for member, kind in alarms)


def member_pairs(members: Iterable[ListedMember]) -> list[tuple[bytes, bytes]]:
    """Empty fields are omitted, as Go's encoder does."""
    pairs = []
    for member in members:
        content: dict[str, object] = {"id": member.id, "peerURLs": member.peer_urls}
        content |= {"isLearner": True} if member.is_learner else {}
        content |= {"name": member.name} if member.name else {}
        content |= {"clientURLs": member.client_urls} if member.client_urls else {}
        pairs.append((b"%x" % member.id, _json(content)))
    return sorted(pairs)


def removed_pairs(removed: Iterable[MemberId]) -> list[tuple[bytes, bytes]]:
    """Encode the IDs of removed members, which may never be used again."""
    return sorted((b"%x" % member, b"removed") for member in removed)


def auth_pairs(is_enabled: bool, revision: int) -> list[tuple[bytes, bytes]]:
    """The pairs of the bucket `auth`. `revision` is the auth revision."""
    return [(_AUTH_ENABLED, bytes([is_enabled])), (_AUTH_REVISION, _NUMBER.pack(revision))]


def named_pairs(messages: Iterable[User] | Iterable[Role]) -> list[tuple[bytes, bytes]]:
    """The messages are users or roles."""
    return sorted((message.name, message.SerializeToString()) for message in messages)


def _json(content: object) -> bytes:
    return json.dumps(content, separators=(",", ":")).encode()


# --- from etcd --------------------------------------------------------------------------------


def read_change(key: bytes, value: bytes) -> Change:
    """Raises ForeignFileError."""
    tombstone = key[_REVISION.size :]
    if len(key) < _REVISION.size or tombstone not in (b"", _TOMBSTONE):
        raise ForeignFileError(f"it is damaged: {key[:20].hex()} is not a valid revision key")
    main, separator, sub = _REVISION.unpack_from(key)
    if separator != _SEPARATOR or main > _INT64_MAX or sub > _INT64_MAX:
        raise ForeignFileError(f"it is damaged: {key.hex()} is not a valid revision key")
    try:
        return Change(main, sub, KeyValue.FromString(value), bool(tombstone))
    except DecodeError as error:
        raise ForeignFileError(f"it is damaged: revision {main} cannot be read") from error


def compact_revision(meta: Mapping[bytes, bytes]) -> int:
    """The oldest readable revision; -1 if there was no compaction. An unfinished compaction counts, since
    etcd resumes it at start."""
    compactions = [meta[name] for name in (_FINISHED_COMPACTION, _SCHEDULED_COMPACTION) if name in meta]
    return max((read_change(key, b"").main for key in compactions), default=-1)


def read_lease(value: bytes) -> StoredLease:
    """Raises ForeignFileError."""
    try:
        return StoredLease.FromString(value)
    except DecodeError as error:
        raise ForeignFileError("it is damaged: a lease cannot be read") from error


def read_alarm(key: bytes) -> AlarmMember:
    """Raises ForeignFileError."""
    try:
        return AlarmMember.FromString(key)
    except DecodeError as error:
        raise ForeignFileError("it is damaged: an alarm cannot be read") from error


def is_from_etcray(members: Iterable[tuple[bytes, bytes]]) -> bool:
    """Whether these are etcray's members. etcd accepts no peer URL with their scheme."""
    return any(b'"ray://' in value for _, value in members)


def read_auth(auth: Mapping[bytes, bytes]) -> tuple[bool, int]:
    """Whether authentication is enabled, and the auth revision. Raises ForeignFileError."""
    revision = auth.get(_AUTH_REVISION, bytes(_NUMBER.size))
    if len(revision) != _NUMBER.size:
        raise ForeignFileError("it is damaged: its auth revision cannot be read")
    return auth.get(_AUTH_ENABLED) == b"\x01", _NUMBER.unpack(revision)[0]


def read_named(kind: type[NamedT], pairs: Iterable[tuple[bytes, bytes]]) -> list[NamedT]:
    """Decode users or roles. Raises ForeignFileError."""
    found = []
    for name, value in pairs:
        try:
            message = kind.FromString(value)
            text = name.decode()
        except (DecodeError, UnicodeDecodeError) as error:
            raise ForeignFileError("it is damaged: a user or a role cannot be read") from error
        if message.name != name or text in ("", OWN):
            raise ForeignFileError(f"it is damaged: {name!r} is not a valid user or role name")
        found.append(message)
    return found
