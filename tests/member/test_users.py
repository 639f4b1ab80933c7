"""A member among users: what it decides before it asks the state machine, it decides for whoever asks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray.protocol.member import Outcome, ReadReply, ReadRequest, encode
from etcray_storage.errors import LEARNER_NOT_READY, PERMISSION_DENIED, USER_EMPTY
from etcray_storage.proto.rpc_pb2 import (
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    LeaseGrantRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    RangeRequest,
    RangeResponse,
)
from etcray_storage.protocol.commands import (
    AuthEnable,
    Batch,
    CommandKind,
    MemberAdd,
    MemberPromote,
    ReadKind,
    command_by,
    encode_auth,
    encode_member_command,
    read_by,
)
from etcray_storage.protocol.types import MemberId
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

SESSION = 11


class Users:
    """Everything is sent by somebody."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._sequence = 0
        cluster.open_session(SESSION)

    def command(self, user: str, kind: CommandKind, request: bytes) -> int:
        self._sequence += 1
        kind, request = command_by((user, 0, 0, 0), kind, request)
        batch = Batch(SESSION, self._sequence, 0, bytes([kind]), [request])
        answer = self.cluster.propose(batch).answer
        assert answer is not None
        return answer.errors[0]

    def read(self, user: str, kind: ReadKind, request: bytes) -> tuple[int, bytes]:
        kind, request = read_by((user, 0, 0, 0), kind, request)
        encoded = encode(ReadRequest(True, bytes([kind]), [request]))

        def attempt() -> ReadReply | None:
            reply = self.cluster.leader().read(encoded)
            return reply if reply.outcome is Outcome.ANSWERED else None

        reply = wait_for(attempt, "an answer")
        return reply.errors[0], reply.bodies[0]


@pytest.fixture
def users(tmp_path: Path) -> Iterator[Users]:
    """With root, and ann without any role."""
    with LocalCluster(tmp_path, nodes=1) as cluster:
        users = Users(cluster)
        for name in ("root", "ann"):
            request = AuthUserAddRequest(name=name).SerializeToString()
            assert users.command("", CommandKind.USER_ADD, request) == 0
        grant = AuthUserGrantRoleRequest(user="root", role="root").SerializeToString()
        assert users.command("", CommandKind.USER_GRANT_ROLE, grant) == 0
        assert users.command("", CommandKind.AUTH_ENABLE, encode_auth(AuthEnable(b"secret"))) == 0
        yield users


def test_reads_of_a_user_are_answered_as_those_of_nobody_were(users: Users) -> None:
    grant = LeaseGrantRequest(ID=5, TTL=60).SerializeToString()
    assert users.command("root", CommandKind.LEASE_GRANT, grant) == 0
    assert users.command("root", CommandKind.PUT, PutRequest(key=b"a", lease=5).SerializeToString()) == 0
    key = RangeRequest(key=b"a").SerializeToString()
    error, body = users.read("root", ReadKind.KEY, key)
    assert (error, RangeResponse.FromString(body).count) == (0, 1)
    assert users.read("ann", ReadKind.KEY, key)[0] == PERMISSION_DENIED.number
    question = LeaseTimeToLiveRequest(ID=5).SerializeToString()
    error, body = users.read("ann", ReadKind.LEASE_TIME_TO_LIVE, question)
    assert error == 0
    assert 0 < LeaseTimeToLiveResponse.FromString(body).TTL < 60  # only the leader knows what is left


def test_only_root_learns_that_a_learner_is_not_ready(users: Users) -> None:
    learner = encode_member_command(MemberAdd(MemberId(99), "", ("http://new",), True))
    promotion = encode_member_command(MemberPromote(MemberId(99)))
    assert users.command("root", CommandKind.MEMBER_ADD, learner) == 0
    assert users.command("root", CommandKind.MEMBER_PROMOTE, promotion) == LEARNER_NOT_READY.number
    assert users.command("ann", CommandKind.MEMBER_PROMOTE, promotion) == PERMISSION_DENIED.number
    assert users.command("", CommandKind.MEMBER_PROMOTE, promotion) == USER_EMPTY.number
