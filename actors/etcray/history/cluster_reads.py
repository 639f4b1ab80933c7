"""The history's calls to the leader: for the current revision, the state that has no revisions, and commands.

Leases and members are not rows of the store. They are fetched when a query begins, and only if it names their
tables.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import pyarrow as pa

from etcray.history.links import MemberLinks, NoAnswerError
from etcray.protocol.member import (
    ReadReply,
    ReadRequest,
    decode_propose_reply,
    decode_read_reply,
    encode,
)
from etcray.protocol.methods import Kind
from etcray_storage.backup.manifests import Users
from etcray_storage.errors import error_by_number
from etcray_storage.history.rows import LEASES_SCHEMA, MEMBERS_SCHEMA, SideTables, empty_sides
from etcray_storage.machine.auth import ROOT
from etcray_storage.proto.auth_pb2 import Role, User
from etcray_storage.proto.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    AuthRoleGetRequest,
    AuthRoleGetResponse,
    AuthRoleListResponse,
    AuthStatusResponse,
    AuthUserGetRequest,
    AuthUserGetResponse,
    AuthUserListResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    MemberListRequest,
    MemberListResponse,
    RangeRequest,
    RangeResponse,
)
from etcray_storage.protocol.commands import (
    INTERNAL_SESSION,
    OWN,
    Batch,
    CommandKind,
    ReadKind,
    decode_credentials,
    encode_batch,
    read_by,
)
from etcray_storage.protocol.types import MemberId

HISTORY_LEASES_PER_READ: Final = 1_000
"""Leases that are looked up in one call."""

STALE_TIMEOUT_SECONDS: Final = 0.5
"""A stale query asks each member once, with this timeout."""

READ_TIMEOUT_SECONDS: Final = 2.0
PROPOSE_SECONDS: Final = 10.0

_REVISION: Final = (ReadKind.RANGE, RangeRequest(key=b"\0", count_only=True).SerializeToString())
"""The cheapest read; only its revision is used."""
_LEASES: Final = (ReadKind.LEASE_LEASES, LeaseLeasesRequest().SerializeToString())
_MEMBERS: Final = (ReadKind.MEMBER_LIST, MemberListRequest().SerializeToString())

_OWN: Final = (OWN, 0, 0, 0)
"""The history reads with full permissions. Users' permissions are enforced when a query runs."""

Question = tuple[ReadKind, bytes]


class Present(NamedTuple):
    """The cluster's state when a query began."""

    revision: int
    sides: SideTables


class ClusterReads:
    """The history's reads from the members. Thread-safe."""

    def __init__(self, links: MemberLinks, *, has_source: bool = False) -> None:
        """With a source, the TTLs of the leases are unknown."""
        self._has_source = has_source
        self._links = links

    def present(self, sql: str, *, stale: bool, deadline: float, is_cancelled: Callable[[], bool]) -> Present:
        """Return the revision that the query must see (0 if it may be stale), and the side tables that it
        names. Raises NoAnswerError, except for a stale query, which then gets no side tables.
        """
        text = sql.lower()
        wants_leases, wants_members = "leases" in text, "members" in text
        if stale and not wants_leases and not wants_members:
            return Present(0, empty_sides())

        def ask(questions: Sequence[Question]) -> ReadReply:
            return self.read(questions, not stale, deadline, is_cancelled)

        questions = [_REVISION, *([_LEASES] if wants_leases else ()), *([_MEMBERS] if wants_members else ())]
        sides = empty_sides()
        try:
            reply = ask(questions)
            if wants_leases:
                ids = [lease.ID for lease in LeaseLeasesResponse.FromString(reply.bodies[1]).leases]
                sides = sides._replace(leases=_lease_ids(ids) if self._has_source else _lease_table(ids, ask))
        except NoAnswerError:
            if stale and not is_cancelled():
                return Present(0, sides._replace(are_known=False))
            raise
        if wants_members:
            members = MemberListResponse.FromString(reply.bodies[-1])
            sides = sides._replace(members=_member_table(members, reply.leader))
        return Present(0 if stale else reply.revisions[0], sides)

    def range(
        self, request: RangeRequest, deadline: float, is_cancelled: Callable[[], bool]
    ) -> RangeResponse:
        """Raises NoAnswerError or EtcdError."""
        reply = self.read([(ReadKind.RANGE, request.SerializeToString())], True, deadline, is_cancelled)
        if reply.errors[0]:
            raise error_by_number(reply.errors[0])
        return RangeResponse.FromString(reply.bodies[0])

    def set_alarm(
        self, kind: int, is_raised: bool, deadline: float, is_cancelled: Callable[[], bool]
    ) -> None:
        """Raise or clear an alarm of the whole cluster, unless it is so already. Raises NoAnswerError."""
        request = AlarmRequest(action=AlarmRequest.GET)
        request.alarm = kind  # type: ignore[assignment]
        reply = self.read([(ReadKind.ALARMS, request.SerializeToString())], True, deadline, is_cancelled)
        if any(not one.memberID for one in AlarmResponse.FromString(reply.bodies[0]).alarms) != is_raised:
            request.action = AlarmRequest.ACTIVATE if is_raised else AlarmRequest.DEACTIVATE
            self.propose(CommandKind.ALARM, request.SerializeToString(), is_cancelled)

    def propose(self, kind: CommandKind, request: bytes, is_cancelled: Callable[[], bool]) -> bytes:
        """Apply a command of the cluster's own, and return the body of its answer. Each member is tried once,
        so applying it twice must change nothing. Raises NoAnswerError or EtcdError."""
        batch = encode_batch(Batch(INTERNAL_SESSION, secrets.randbits(62), 0, bytes([kind]), [request]))
        reply = self._links.ask_leader(
            Kind.PROPOSE, batch, decode_propose_reply, PROPOSE_SECONDS, is_cancelled
        )
        assert reply.answer is not None, "a batch was answered without an answer"
        if number := reply.answer.errors[0]:
            raise error_by_number(number)
        return reply.answer.bodies[0]

    def users(self, deadline: float, is_cancelled: Callable[[], bool]) -> Users:
        """Return all users and roles, with password hashes. Raises NoAnswerError."""

        def ask(questions: Sequence[Question]) -> list[bytes]:
            return self.read(questions, True, deadline, is_cancelled).bodies

        while True:
            answers = ask([(ReadKind.AUTH_STATUS, b""), (ReadKind.USER_LIST, b""), (ReadKind.ROLE_LIST, b"")])
            status = AuthStatusResponse.FromString(answers[0])
            names = AuthUserListResponse.FromString(answers[1]).users
            roles = AuthRoleListResponse.FromString(answers[2]).roles
            of_users = [AuthUserGetRequest(name=name).SerializeToString() for name in names]
            of_roles = [AuthRoleGetRequest(role=role).SerializeToString() for role in roles]
            found = ask(
                [
                    *((ReadKind.USER_GET, request) for request in of_users),
                    *((ReadKind.CREDENTIALS, name.encode()) for name in names),
                    *((ReadKind.ROLE_GET, request) for request in of_roles),
                    (ReadKind.AUTH_STATUS, b""),
                ]
            )
            if found.pop() == answers[0]:  # the auth revision did not change meanwhile
                count = len(names)
                return Users(
                    status.enabled,
                    status.authRevision,
                    tuple(map(_user, names, found, found[count:])),
                    tuple(map(_role, roles, found[2 * count :])),
                )

    def read(
        self,
        questions: Sequence[Question],
        linearizable: bool,
        deadline: float,
        is_cancelled: Callable[[], bool],
    ) -> ReadReply:
        """Read with full permissions, all from one state. Raises NoAnswerError."""
        asked = [read_by(_OWN, kind, body) for kind, body in questions]
        encoded = encode(
            ReadRequest(linearizable, bytes(kind for kind, _ in asked), [body for _, body in asked])
        )
        seconds = READ_TIMEOUT_SECONDS if linearizable else STALE_TIMEOUT_SECONDS
        return self._links.ask_leader(
            Kind.READ,
            encoded,
            decode_read_reply,
            seconds,
            is_cancelled,
            deadline=deadline,
            repeats=linearizable,
        )


def _user(name: str, roles: bytes, credentials: bytes) -> bytes:
    """Encode a user as etcd stores it."""
    known = decode_credentials(credentials)
    user = User(name=name.encode(), roles=AuthUserGetResponse.FromString(roles).roles)
    user.password = known.password_hash
    user.options.no_password = not known.has_password
    return user.SerializeToString()


def _role(name: str, permissions: bytes) -> bytes:
    """Encode a role as etcd stores it. The root role has no explicit permissions."""
    found = [] if name == ROOT else AuthRoleGetResponse.FromString(permissions).perm
    return Role(name=name.encode(), keyPermission=found).SerializeToString()


def _lease_ids(ids: list[int]) -> pa.Table:
    return pa.Table.from_pylist([{"id": lease} for lease in ids], schema=LEASES_SCHEMA)


def _lease_table(ids: list[int], ask: Callable[[Sequence[Question]], ReadReply]) -> pa.Table:
    """Look up the leases, skipping those that expire meanwhile."""
    found: list[tuple[int, int, int]] = []
    for start in range(0, len(ids), HISTORY_LEASES_PER_READ):
        piece = ids[start : start + HISTORY_LEASES_PER_READ]
        requests = [LeaseTimeToLiveRequest(ID=lease).SerializeToString() for lease in piece]
        reply = ask([(ReadKind.LEASE_TIME_TO_LIVE, request) for request in requests])
        for body in reply.bodies:
            lease = LeaseTimeToLiveResponse.FromString(body)
            if lease.TTL >= 0 and lease.ID:
                found.append((lease.ID, lease.grantedTTL, lease.TTL * 1000))
    columns = zip(*found, strict=True) if found else [()] * len(LEASES_SCHEMA)
    return pa.Table.from_arrays(
        [pa.array(values, field.type) for values, field in zip(columns, LEASES_SCHEMA, strict=True)],
        schema=LEASES_SCHEMA,
    )


def _member_table(response: MemberListResponse, leader: MemberId) -> pa.Table:
    rows = [
        {
            "id": f"{member.ID:x}",
            "name": member.name,
            "is_learner": member.isLearner,
            "is_leader": leader == member.ID,
            "peer_urls": list(member.peerURLs),
            "client_urls": list(member.clientURLs),
        }
        for member in response.members
    ]
    return pa.Table.from_pylist(rows, schema=MEMBERS_SCHEMA)
