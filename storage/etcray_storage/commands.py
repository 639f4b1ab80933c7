"""What travels from a gateway into the log, and the answer that comes back.

A gateway gathers client requests into a `Batch`; the leader puts the batches that arrived since its
last proposal into one log entry's `Payload`, without decoding them. So the costs of consensus are
paid once for many requests, and a request is decoded once by each member, when it is applied.

Exactly once: a batch is named by (session, sequence). The state machine remembers the answers of a
session's batches until the gateway says, in `Batch.acknowledged`, that it has received them. A batch
that arrives again gets the remembered answer and changes nothing. A session must be opened (sequence
0, no commands) before it is used; a batch of an unknown session is refused as a whole, because nobody
can tell any more whether it was applied before.

Everything here is decoded from bytes that came over the network: a malformed one raises
`msgspec.DecodeError`, which a gateway or a leader answers as an error *before* it enters the log.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

import msgspec

from etcray_storage.types import MemberId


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
    """A `MemberPromote`."""
    MEMBER_REMOVE = 12
    """A `MemberRemove`."""
    MEMBER_UPDATE = 13
    """A `MemberUpdate`."""
    MEMBER_PUBLISH = 14
    """A `MemberPublish`: a member has started. An ordinary command."""
    SPACE = 15
    """A `SpaceReport`: decided by the leader, never sent by a client."""
    AS_USER = 16
    """A `ByUser` around any command but a change of members."""
    AUTH_ENABLE = 17
    """An `AuthEnable`."""
    AUTH_DISABLE = 18
    USER_ADD = 19
    """etcd's AuthUserAddRequest, in which the gateway has put bcrypt's text into `hashedPassword`, as base64
    like etcd, and nothing into `password`."""
    USER_DELETE = 20
    USER_CHANGE_PASSWORD = 21
    """As with USER_ADD."""
    USER_GRANT_ROLE = 22
    USER_REVOKE_ROLE = 23
    ROLE_ADD = 24
    ROLE_DELETE = 25
    ROLE_GRANT_PERMISSION = 26
    ROLE_REVOKE_PERMISSION = 27
    RECONFIGURE_AS_USER = 28
    """A `ByUser` around a change of members: consensus has to know these without a look inside."""
    PREFIX_QUOTAS = 29
    """A `PrefixQuotas`, from the leader itself."""
    CLUSTER_VERSION = 30
    """A number, from the leader itself: see `versions`, where every later command needs a row."""


RECONFIGURATIONS: Final = frozenset(
    (
        CommandKind.MEMBER_ADD,
        CommandKind.MEMBER_PROMOTE,
        CommandKind.MEMBER_REMOVE,
        CommandKind.MEMBER_UPDATE,
        CommandKind.RECONFIGURE_AS_USER,
    )
)
"""Each is alone in its batch, and the batch in an entry of kind `EntryKind.MEMBERSHIP`: so consensus
knows which entries to wait for before the next one. Anywhere else it is refused as malformed."""


class Batch(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Commands of one gateway, applied one after the other in this order, each atomic on its own."""

    session: int
    """Chosen at random by the gateway when it starts; 64 bits."""
    sequence: int
    """0 opens the session; then 1, 2, 3 ... in the order in which the gateway made the batches.
    They may arrive, and be applied, in another order."""
    acknowledged: int
    """Every batch up to this sequence is answered: its answer may be forgotten."""
    kinds: bytes
    """One `CommandKind` a command."""
    requests: list[bytes]
    """etcd's own request messages, one a command, validated by the gateway."""
    takes_pieces: bool = False
    """The gateway can fetch large answers in pieces. The state machine ignores it."""


class Payload(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The data of one log entry."""

    time_ms: int
    """The leader's wall clock in milliseconds since 1970, made monotonic at append."""
    batches: list[bytes]
    """Encoded `Batch`es."""


class BatchAnswer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The answers to one batch: three lists of the same length as its commands."""

    session: int
    sequence: int
    revisions: list[int]
    """The store's revision after each command: what the response header says."""
    errors: list[int]
    """0, or the number of an `errors.EtcdError`."""
    bodies: list[bytes]
    """The response message without its header; empty where there is an error. A header is put
    in front by whoever answers the client, because it names the member and the term."""


class ReadKind(IntEnum):
    """Which request message a read's bytes hold."""

    RANGE = 1
    TXN = 2
    """A transaction with nothing but ranges in it."""
    MEMBER_LIST = 3
    ALARMS = 4
    LEASE_TIME_TO_LIVE = 5
    """The answer's TTL is what the state machine knows (granted or checkpointed); the leader puts its
    own clock's remaining seconds in its place."""
    LEASE_LEASES = 6
    KEY = 7
    """A range of one key, without options: see `machine.plain`. Answered in moments."""
    AS_USER = 8
    """A `ByUser` around any read but a KEY."""
    AUTH_STATUS = 9
    """Answered to everybody."""
    USER_GET = 10
    USER_LIST = 11
    ROLE_GET = 12
    ROLE_LIST = 13
    CREDENTIALS = 14
    """A user's name as UTF-8; answered with `Credentials`, and to `OWN` alone while users and roles count."""
    MAY = 15
    """A `PermissionCheck`, inside AS_USER; answered with an empty body, or the error that says no. For what
    is neither a command nor a read itself: watches, snapshots, the state of a member."""
    READABLE = 16
    """No bytes, inside AS_USER; answered with `Readable`."""
    KEY_AS_USER = 17
    """A `ByUser` around a KEY, as quickly answered."""
    CHILDREN = 18
    """A `Level`; answered with `Children`."""


class Answer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The answer to one command or one read, before it is put into a column."""

    revision: int
    error: int
    body: bytes


class LeaseExpiry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Leases that ended, by the leader's clock. Each is revoked as if by LeaseRevoke, in this order;
    one that is gone already is passed over, and so is one that was granted after `seen_index`."""

    leases: list[int]
    seen_index: int
    """The leader's view of the leases reaches up to this entry of the log."""


class LeaseCheckpoint(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What leases have left, so that the next leader neither cuts them short nor starts over."""

    leases: list[int]
    remaining_ms: list[int]
    seen_index: int
    """As in a LeaseExpiry."""


class MemberAdd(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A new member. It has no name until it has started and published itself."""

    id: MemberId
    """Chosen by whoever proposes it, who must never choose the same twice: a removed id stays refused."""
    name: str
    """Usually empty; whoever starts the member at once may give it here."""
    peer_urls: tuple[str, ...]
    is_learner: bool
    is_replica: bool = False
    """A learner that never votes, and answers reads where it is."""


class MemberPromote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A learner becomes a voter. That it has caught up is for the leader to know, before it proposes this."""

    id: MemberId


class MemberRemove(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member leaves, for ever."""

    id: MemberId


class MemberUpdate(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member is reached at other peer URLs."""

    id: MemberId
    peer_urls: tuple[str, ...]


class MemberPublish(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member has started under this name; its clients are to use these URLs."""

    id: MemberId
    name: str
    client_urls: tuple[str, ...]


class SpaceReport(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member's disk has little room (raise NOSPACE for it), or enough again (take that back)."""

    member: MemberId
    low: bool


class ByUser(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Who sends a command or a read. The state machine decides whether he may, in the order of the log, so
    that a change of rights counts for everybody from one moment on. Without authentication it changes
    nothing, except that the rows of a command name their author."""

    user: str
    """Empty: nobody said who."""
    credentials: int
    """`Credentials.credentials` of when his token was made: one from before a new password is refused. 0: no
    such token; he showed a certificate, or a JWT."""
    auth_revision: int
    """What a JWT claims: refused if users and roles have changed since. 0: no JWT."""
    refusal: int
    """0, or the number of the error that is the answer while authentication is on: his token is no good."""
    kind: int
    """The `CommandKind` or `ReadKind` of `request`."""
    request: bytes


OWN: Final = "\0etcray"
"""The cluster's own parts, as a user who may everything. Gateways refuse this name from anybody outside."""


By = tuple[str, int, int, int]
"""Somebody: the first four fields of a `ByUser`."""


def command_by(by: By, kind: int, request: bytes) -> tuple[CommandKind, bytes]:
    """The command as sent by somebody."""
    wrapper = CommandKind.RECONFIGURE_AS_USER if kind in RECONFIGURATIONS else CommandKind.AS_USER
    return wrapper, encode_auth(ByUser(*by, kind, request))


def read_by(by: By, kind: int, request: bytes) -> tuple[ReadKind, bytes]:
    """The read as sent by somebody, like `command_by`."""
    wrapper = ReadKind.KEY_AS_USER if kind == ReadKind.KEY else ReadKind.AS_USER
    return wrapper, encode_auth(ByUser(*by, kind, request))


def inner_kinds(kinds: bytes, requests: Sequence[bytes]) -> bytes:
    """Of each read its `ReadKind`, or the one inside its AS_USER; 0 for bytes that are no `ByUser`."""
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
    """From now on users, roles and permissions count."""

    secret: bytes
    """SECRET_BYTES random ones, for `Credentials.secret`. Not taken if authentication is on already."""


class Credentials(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a gateway needs to check a password and to make and check tokens."""

    is_enabled: bool
    exists: bool
    has_password: bool
    """False for users that come by certificate only, and for unknown ones."""
    password_hash: bytes
    """bcrypt's text."""
    credentials: int
    """Above 0, and larger after each change of the password, also for a user who is made anew."""
    auth_revision: int
    secret: bytes
    """Signs simple tokens at all gateways. Another one each time that authentication is enabled."""


class PrefixQuotas(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """All quotas of prefixes that hold from now on."""

    quotas: tuple[tuple[bytes, int], ...]
    """Prefixes, and the bytes that their keys and values may take."""


class Right(IntEnum):
    """What a `PermissionCheck` asks for."""

    RANGE = 1
    """To read a key or a range, or to watch it."""
    WRITE = 2
    """To put or delete a key or a range."""
    ADMIN = 3
    """To do what only users with the role root may."""
    SIGNED_IN = 4
    """To be somebody at all: enough for the state of a member, its alarms, and a lease."""
    RENEW = 5
    """To renew a lease: to write all keys that it has."""


class PermissionCheck(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """May he?"""

    right: int
    """A `Right`."""
    key: bytes = b""
    range_end: bytes = b""
    """As the client sent it, for RANGE and WRITE; other rights have no range."""
    lease: int = 0
    """For RENEW."""


class Readable(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a user may read."""

    is_all: bool
    intervals: tuple[tuple[bytes, bytes], ...]
    """[start, end) each, apart from each other and in order; an empty end is open. Empty if `is_all`."""
    auth_revision: int


class Level(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Asks for a piece of the tree that keys make where a delimiter divides them."""

    prefix: bytes
    delimiter: bytes
    """Not empty."""
    start: bytes
    """The first key of interest."""
    limit: int
    intervals: tuple[tuple[bytes, bytes], ...] = ((b"", b""),)
    """[start, end) of the keys that count, apart from each other and in order; an empty end is open."""


class Child(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key, or all keys that have the same beginning up to a delimiter."""

    name: bytes
    """The key or that beginning, whole."""
    is_prefix: bool
    keys: int
    size: int
    """Of keys and values, in bytes."""
    is_exact: bool
    """Otherwise `size` is estimated from a part of the keys."""
    mod_revision: int
    """Of a key; 0 for a prefix."""


class Children(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One level, or as much of it as was asked for."""

    keys: int
    """With the prefix of the level, however many were asked for."""
    children: list[Child]
    next: bytes
    """What to start with for more; empty: that was all."""
    intervals: tuple[tuple[bytes, bytes], ...] = ()
    """Where these keys are, and others would be that may be read: as in `Level`, but with the prefix."""


INTERNAL_SESSION = 0
"""The session of batches that the leader proposes itself. They are not remembered: what they do is
harmless if it is done twice."""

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
encode_prefix_quotas = msgspec.msgpack.Encoder().encode
encode_cluster_version = msgspec.msgpack.Encoder().encode
decode_cluster_version = msgspec.msgpack.Decoder(int).decode
decode_prefix_quotas = msgspec.msgpack.Decoder(PrefixQuotas).decode
decode_credentials = msgspec.msgpack.Decoder(Credentials).decode
decode_permission_check = msgspec.msgpack.Decoder(PermissionCheck).decode
decode_readable = msgspec.msgpack.Decoder(Readable).decode


def is_reconfiguration(batch: Batch) -> bool:
    """Whether any command of this batch changes the membership; then it has to be the only one."""
    return not RECONFIGURATIONS.isdisjoint(batch.kinds)
