"""The commands and reads that gateways send to the state machine, and its answers.

A gateway gathers client requests into a `Batch`, which the leader puts into a log entry's `Payload` without
decoding the requests. So consensus is paid once for many requests, and each member decodes a request once,
when it applies it.

Exactly once: a batch is identified by (session, sequence). The state machine remembers a session's answers
until the gateway confirms them in `Batch.acknowledged`. A repeated batch gets the remembered answer and
changes nothing. A session must be opened (sequence 0, no commands) before it is used; a batch of an unknown
session is refused as a whole, because it may have been applied before.

These messages come from the network. A malformed one raises `msgspec.DecodeError`, and is rejected *before*
it enters the log.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, Final

import msgspec

from etcray_storage.protocol.types import MemberId


class CommandKind(IntEnum):
    """Which request message a command's bytes hold."""

    PUT = 1
    DELETE_RANGE = 2
    TXN = 3
    COMPACT = 4
    ALARM = 5
    LEASE_GRANT = 6
    LEASE_REVOKE = 7
    LEASE_EXPIRE = 8
    """A `LeaseExpiry`: decided by the leader, never sent by a client."""
    LEASE_CHECKPOINT = 9
    """A `LeaseCheckpoint`: decided by the leader, never sent by a client."""
    MEMBER_ADD = 10
    """A `MemberAdd`. This and the next three change the membership, see `RECONFIGURATIONS`."""
    MEMBER_PROMOTE = 11
    """The request is a `MemberPromote`."""
    MEMBER_REMOVE = 12
    """The request is a `MemberRemove`."""
    MEMBER_UPDATE = 13
    """The request is a `MemberUpdate`."""
    MEMBER_PUBLISH = 14
    """A `MemberPublish`: a member has started. An ordinary command."""
    SPACE = 15
    """A `SpaceReport`: decided by the leader, never sent by a client."""
    AS_USER = 16
    """The request is a `ByUser`, which wraps another command with its sender. A membership change uses
    RECONFIGURE_AS_USER instead."""
    AUTH_ENABLE = 17
    """The request is an `AuthEnable`."""
    AUTH_DISABLE = 18
    USER_ADD = 19
    """etcd's AuthUserAddRequest with an empty `password`, and the bcrypt hash in `hashedPassword`, in base64
    as in etcd."""
    USER_DELETE = 20
    USER_CHANGE_PASSWORD = 21
    """The password in the request has the same form as in USER_ADD."""
    USER_GRANT_ROLE = 22
    USER_REVOKE_ROLE = 23
    ROLE_ADD = 24
    ROLE_DELETE = 25
    ROLE_GRANT_PERMISSION = 26
    ROLE_REVOKE_PERMISSION = 27
    RECONFIGURE_AS_USER = 28
    """A `ByUser` around a membership change, which the leader must recognize without decoding it."""
    PREFIX_QUOTAS = 29
    """A `PrefixQuotas`, from the leader itself."""
    CLUSTER_VERSION = 30
    """A version number, proposed by the leader. Every command added after this one needs a row in
    `versions.COMMANDS_SINCE`."""
    SOURCE_CHANGES = 31
    """A `SourceChanges`, from the follower of a source. Answered with a `SourceState`."""
    CONTROL = 32
    """A `control.SetSettings` or `control.AddRemovals`, from the supervisor or the history."""
    ADD = 33
    """An AddRequest of `proto/counter.proto`."""
    EXPIRE_KEYS = 34
    """Deletes some of the keys whose deadlines have passed. The request is empty, and from the leader."""
    ADD_WITH_TTL = 35
    """An AddRequest with `ttl_ms`, which a member that knows only ADD would ignore."""
    ADMIT = 36
    """An AdmitRequest of `proto/limiter.proto`."""
    CLOCK_LEAD = 37
    """From the leader, first in an entry: by how many milliseconds the wall clocks are ahead of its time."""


RECONFIGURATIONS: Final = frozenset(
    (
        CommandKind.MEMBER_ADD,
        CommandKind.MEMBER_PROMOTE,
        CommandKind.MEMBER_REMOVE,
        CommandKind.MEMBER_UPDATE,
        CommandKind.RECONFIGURE_AS_USER,
    )
)
"""The membership changes. Each must be alone in its batch, in an `EntryKind.MEMBERSHIP` entry, so that Raft
can allow one at a time. Anywhere else it is refused as malformed."""


class Batch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Commands of one gateway, applied one after the other in this order, each atomic on its own."""

    session: int
    """The gateway chooses these 64 bits at random when it starts."""
    sequence: int
    """0 opens the session; then 1, 2, 3 ... in the order in which the gateway made the batches.
    They may arrive, and be applied, in another order."""
    acknowledged: int
    """Every batch up to this sequence is answered: its answer may be forgotten."""
    kinds: bytes
    """One `CommandKind` for each command."""
    requests: list[bytes]
    """etcd's request message for each command, validated by the gateway."""
    takes_pieces: bool = False
    """The gateway can fetch large answers in pieces. The state machine ignores it."""


class Payload(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The data of one log entry."""

    time_ms: int
    """The cluster's time at the leader, in milliseconds since 1970."""
    batches: list[bytes]
    """Each item is an encoded `Batch`."""


class BatchAnswer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The answers to one batch: three lists of the same length as its commands."""

    session: int
    sequence: int
    revisions: list[int]
    """The store's revision after each command, for the response header."""
    errors: list[int]
    """0, or the number of an `errors.EtcdError`."""
    bodies: list[bytes]
    """Each response message without its header. The gateway prepends the header, which names the member and
    the term. For an error it is empty, or as `errors.error_of_answer` reads it."""


class ReadKind(IntEnum):
    """Which request message a read's bytes hold."""

    RANGE = 1
    TXN = 2
    """A transaction with nothing but ranges in it."""
    MEMBER_LIST = 3
    ALARMS = 4
    LEASE_TIME_TO_LIVE = 5
    """The state machine answers with the granted or checkpointed TTL; the leader replaces it by the remaining
    time."""
    LEASE_LEASES = 6
    KEY = 7
    """A range of one key, without options, which takes the fast path: see `machine.plain`."""
    AS_USER = 8
    """The request is a `ByUser`, which wraps another read with its sender. A KEY read uses KEY_AS_USER
    instead."""
    AUTH_STATUS = 9
    """This read needs no permission."""
    USER_GET = 10
    USER_LIST = 11
    ROLE_GET = 12
    ROLE_LIST = 13
    CREDENTIALS = 14
    """A user's name as UTF-8, answered with `Credentials`. With authentication enabled, only `OWN`
    may ask."""
    MAY = 15
    """A `PermissionCheck` inside AS_USER, answered with an empty body or the denial. Authorizes calls that
    are neither commands nor reads: watches, snapshots, a member's status."""
    READABLE = 16
    """The request is empty and wrapped in AS_USER. The response is a `Readable`."""
    KEY_AS_USER = 17
    """The request is a `ByUser` that wraps a KEY read. It takes the fast path too."""
    CHILDREN = 18
    """A `Level`; answered with `Children`."""
    CONTROL = 19
    """The request is the version of the control records that the caller has. The response is a
    `control.Control`, or empty if that version is current."""


class Answer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The answer to one command or one read, before it is put into a column."""

    revision: int
    error: int
    body: bytes


class LeaseExpiry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Leases that expired by the leader's clock. Each is revoked as by LeaseRevoke, in this order. A lease
    that no longer exists, or was granted after `seen_index`, is skipped."""

    leases: list[int]
    seen_index: int
    """The leader's view of the leases reaches up to this entry of the log."""


class LeaseCheckpoint(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The remaining times of leases, so that the next leader neither shortens nor restarts them."""

    leases: list[int]
    remaining_ms: list[int]
    seen_index: int
    """This means the same as in a `LeaseExpiry`."""


class MemberAdd(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A new member. It has no name until it has started and published itself."""

    id: MemberId
    """The proposer chooses the ID. It must be new: a removed ID is refused for ever."""
    name: str
    """The name is usually empty. A caller that starts the member itself may set it."""
    peer_urls: tuple[str, ...]
    is_learner: bool
    is_replica: bool = False
    """A read replica: a permanent learner that serves local reads."""


class MemberPromote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Promotes a learner to voter. The leader checks that it has caught up before proposing this."""

    id: MemberId


class MemberRemove(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Removes a member permanently."""

    id: MemberId


class MemberUpdate(msgspec.Struct, frozen=True, array_like=True, gc=False):
    id: MemberId
    peer_urls: tuple[str, ...]


class MemberPublish(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member has started under this name; its clients are to use these URLs."""

    id: MemberId
    name: str
    client_urls: tuple[str, ...]


class SpaceReport(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Raises NOSPACE for a member whose disk is low on space, or clears it."""

    member: MemberId
    low: bool
    is_quota: bool = False
    """Only the quota is exceeded, and the disk has space. Since cluster version QUEUE_SPACE."""


class ByUser(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A command or read with its sender. The state machine checks permissions in log order, so a permission
    change takes effect for all clients at one index. With authentication disabled, it only records the author
    in the command's rows."""

    user: str
    """The name is empty for an anonymous client."""
    credentials: int
    """The user's `Credentials.credentials` when the simple token was issued; a token from before a password
    change is refused. 0 for a certificate or a JWT."""
    auth_revision: int
    """The auth revision in a JWT, which is refused if users or roles have changed since. 0 without a JWT."""
    refusal: int
    """0, or the error number for an invalid token, which is the answer while authentication is enabled."""
    kind: int
    """The `CommandKind` or `ReadKind` of `request`."""
    request: bytes


OWN: Final = "\0etcray"
"""The internal user of the cluster's own components, with all permissions. Gateways refuse it from
clients."""


By = tuple[str, int, int, int]
"""A sender's identity: the first four fields of a `ByUser`."""


def command_by(by: By, kind: int, request: bytes) -> tuple[CommandKind, bytes]:
    """Wrap a command with its sender."""
    wrapper = CommandKind.RECONFIGURE_AS_USER if kind in RECONFIGURATIONS else CommandKind.AS_USER
    return wrapper, encode_auth(ByUser(*by, kind, request))


def read_by(by: By, kind: int, request: bytes) -> tuple[ReadKind, bytes]:
    """Wrap a read with its sender."""
    wrapper = ReadKind.KEY_AS_USER if kind == ReadKind.KEY else ReadKind.AS_USER
    return wrapper, encode_auth(ByUser(*by, kind, request))


def inner_kinds(kinds: bytes, requests: Sequence[bytes]) -> bytes:
    """Each read's `ReadKind`, looking inside AS_USER; 0 for a malformed `ByUser`."""
    if ReadKind.AS_USER not in kinds:
        return kinds
    found = bytearray(kinds)
    for place, kind in enumerate(kinds):
        if kind == ReadKind.AS_USER:
            try:
                found[place] = decode_by_user(requests[place]).kind & 0xFF
            except msgspec.DecodeError:
                found[place] = 0
    return bytes(found)


SECRET_BYTES: Final = 32


class AuthEnable(msgspec.Struct, frozen=True, array_like=True, gc=False):
    secret: bytes
    """SECRET_BYTES random bytes, for `Credentials.secret`. Ignored if authentication is already enabled."""


class Credentials(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a gateway needs to check a password and to make and check tokens."""

    is_enabled: bool
    exists: bool
    has_password: bool
    """False for an unknown user, and for one that authenticates only by certificate."""
    password_hash: bytes
    """The bcrypt hash."""
    credentials: int
    """A positive number that grows with each password change, and when the user is recreated."""
    auth_revision: int
    secret: bytes
    """Signs simple tokens at all gateways. Replaced each time that authentication is enabled."""


class PrefixQuotas(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Replaces all prefix quotas."""

    quotas: tuple[tuple[bytes, int], ...]
    """Prefixes, and the bytes that their keys and values may take."""
    store_bytes: int = 0
    """The quota of the whole store, or 0. Since cluster version QUEUE_SPACE."""


_Number = Annotated[int, msgspec.Meta(ge=0, le=1 << 61)]
_Lease = Annotated[int, msgspec.Meta(ge=-(1 << 63), le=(1 << 63) - 1)]


class SourceChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One key as the source has it at a revision. A deletion has version 0."""

    revision: _Number
    key: bytes
    value: bytes
    create_revision: _Number
    version: _Number
    lease: _Lease


class SourceChanges(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whole revisions of the source, in order. Without arguments it only asks for the `SourceState`."""

    after: int = 0
    """Nothing is applied unless this is the store's revision."""
    cluster_id: int = 0
    """The source's cluster ID. Nothing is applied if an earlier command named a different one."""
    changes: list[SourceChange] = []
    is_late: bool = False
    """The changes may be much older than the entry's time."""
    compact_revision: _Number = 0
    divergence: str = ""
    """Why the source no longer continues this copy. No later command is applied."""


class SourceState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The copy after a `SourceChanges`."""

    is_applied: bool
    revision: int
    cluster_id: int
    divergence: str


class Right(IntEnum):
    """What a `PermissionCheck` asks for."""

    RANGE = 1
    """The right to read or watch a key or a range."""
    WRITE = 2
    """The right to put or delete a key or a range."""
    ADMIN = 3
    """The right to do what only users with the role root may do."""
    SIGNED_IN = 4
    """The client must only be authenticated. That suffices for a member's status, alarms and granting a
    lease."""
    RENEW = 5
    """The right to renew a lease, which requires the right to write all its keys."""


class PermissionCheck(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks whether the sender has a right."""

    right: int
    """The value of a `Right`."""
    key: bytes = b""
    range_end: bytes = b""
    """The range end as the client sent it. Only RANGE and WRITE have a range."""
    lease: int = 0
    """Only RENEW has a lease."""


class Readable(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The keys that a user may read."""

    is_all: bool
    intervals: tuple[tuple[bytes, bytes], ...]
    """Disjoint, sorted [start, end) intervals; an empty end is unbounded. Empty if `is_all`."""
    auth_revision: int


class Level(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks for one level of the tree that a delimiter makes of the keys."""

    prefix: bytes
    delimiter: bytes
    """The delimiter is never empty."""
    start: bytes
    """The first key of interest."""
    limit: int
    intervals: tuple[tuple[bytes, bytes], ...] = ((b"", b""),)
    """The keys to include, as disjoint, sorted [start, end) intervals; an empty end is unbounded."""


class Child(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key, or all keys that share a prefix up to a delimiter."""

    name: bytes
    """The full key or prefix."""
    is_prefix: bool
    keys: int
    size: int
    """Bytes of keys and values."""
    is_exact: bool
    """False if `size` is estimated from a sample of the keys."""
    mod_revision: int
    """The key's mod revision; 0 for a prefix."""


class Children(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The children at one level of the key hierarchy, up to the requested limit."""

    keys: int
    """The number of keys with the level's prefix, regardless of the limit."""
    children: list[Child]
    next: bytes
    """The `start` of the next page; empty on the last one."""
    intervals: tuple[tuple[bytes, bytes], ...] = ()
    """The readable intervals within the level's prefix, in the form of `Level.intervals`."""


INTERNAL_SESSION = 0
"""The session of the leader's own batches. They are idempotent, so their answers are not remembered."""

encode_batch = msgspec.msgpack.Encoder().encode
decode_batch = msgspec.msgpack.Decoder(Batch).decode
encode_payload = msgspec.msgpack.Encoder().encode
decode_payload = msgspec.msgpack.Decoder(Payload).decode
encode_lease_command = msgspec.msgpack.Encoder().encode
decode_lease_expiry = msgspec.msgpack.Decoder(LeaseExpiry).decode
decode_lease_checkpoint = msgspec.msgpack.Decoder(LeaseCheckpoint).decode
encode_level = msgspec.msgpack.Encoder().encode
decode_level = msgspec.msgpack.Decoder(Level).decode
decode_children = msgspec.msgpack.Decoder(Children).decode
encode_member_command = msgspec.msgpack.Encoder().encode
decode_member_add = msgspec.msgpack.Decoder(MemberAdd).decode
decode_member_promote = msgspec.msgpack.Decoder(MemberPromote).decode
decode_member_remove = msgspec.msgpack.Decoder(MemberRemove).decode
decode_member_update = msgspec.msgpack.Decoder(MemberUpdate).decode
decode_member_publish = msgspec.msgpack.Decoder(MemberPublish).decode
decode_space_report = msgspec.msgpack.Decoder(SpaceReport).decode
encode_auth = msgspec.msgpack.Encoder().encode
decode_by_user = msgspec.msgpack.Decoder(ByUser).decode
decode_auth_enable = msgspec.msgpack.Decoder(AuthEnable).decode
encode_cluster_version = msgspec.msgpack.Encoder().encode
decode_version = msgspec.msgpack.Decoder(int).decode
decode_lead = msgspec.msgpack.Decoder(int).decode
decode_source_changes = msgspec.msgpack.Decoder(SourceChanges).decode
decode_prefix_quotas = msgspec.msgpack.Decoder(PrefixQuotas).decode
decode_credentials = msgspec.msgpack.Decoder(Credentials).decode
decode_permission_check = msgspec.msgpack.Decoder(PermissionCheck).decode
decode_readable = msgspec.msgpack.Decoder(Readable).decode


def encode_prefix_quotas(command: PrefixQuotas) -> bytes:
    """A `store_bytes` of 0 is left out, because the state hash of earlier cluster versions covers this."""
    return msgspec.msgpack.encode(command if command.store_bytes else [command.quotas])


def is_reconfiguration(batch: Batch) -> bool:
    """Whether any command of this batch changes the membership. Such a command must be alone in its batch."""
    return not RECONFIGURATIONS.isdisjoint(batch.kinds)


def encode_lead_batch(lead_ms: int) -> bytes:
    """An encoded batch with one CLOCK_LEAD."""
    request = msgspec.msgpack.encode(lead_ms)
    return encode_batch(Batch(INTERNAL_SESSION, 0, 0, bytes([CommandKind.CLOCK_LEAD]), [request]))
