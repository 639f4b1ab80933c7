"""Users and roles as a real etcd has them: the same calls by the same people, and every answer compared.

What etcd 3.7.4 answered is in `auth_answers.json`. With ETCRAY_ORACLE=/path/to/etcd that etcd is asked again,
and the file is written anew.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import grpc
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from etcray.protocol.spec import ClientAuth
from etcray_bench.etcd import EtcdCluster
from etcray_storage.proto import auth_pb2
from etcray_storage.proto import rpc_pb2 as rpc
from tests.gateway.serving import ServingGateway

ANSWERS: Final = Path(__file__).parent / "auth_answers.json"
READ, WRITE, BOTH = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


class Side:
    """One of the two, and the tokens that it gave."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel
        self.tokens = {"liar": "nonsense.1"}

    def ask(self, step: Step) -> Any:
        """The answer, without what differs by nature."""
        who, method, request = step
        response = response_of(method)
        metadata = [("token", self.tokens.get(who, "none"))] if who else []
        call = self._channel.unary_unary if method not in _STREAMS else self._channel.stream_stream
        invoke = call(f"/etcdserverpb.{method}", None, None)
        data = request.SerializeToString()
        try:
            if method in _STREAMS:
                answers = invoke(iter([data]), metadata=metadata, timeout=10)
                answer: Any = response.FromString(next(answers))
                answers.cancel()
            else:
                answer = response.FromString(invoke(data, metadata=metadata, timeout=10))
        except grpc.RpcError as error:
            return [error.code().name, error.details()]
        if method == "Auth/Authenticate":
            self.tokens[request.name] = answer.token  # type: ignore[attr-defined]
            answer.token = ""
        for name in ("cluster_id", "member_id", "raft_term"):
            answer.header.ClearField(name)
        return MessageToDict(answer, preserving_proto_field_name=True)


_STREAMS: Final = ("Watch/Watch", "Lease/LeaseKeepAlive")


class Step(NamedTuple):
    who: str
    method: str
    request: Message


def response_of(method: str) -> type[Message]:
    name = method.partition("/")[2]
    stem = {"Auth/Authenticate": "Authenticate", "KV/Compact": "Compaction"}.get(method, name)
    found: type[Message] = getattr(
        rpc, f"{'Auth' if hasattr(rpc, f'Auth{stem}Response') else ''}{stem}Response"
    )
    return found


def login(name: str, password: str) -> Step:
    return Step("", "Auth/Authenticate", rpc.AuthenticateRequest(name=name, password=password))


def grant(role: str, kind: auth_pb2.Permission.Type.ValueType, key: bytes, range_end: bytes = b"") -> Step:
    permission = auth_pb2.Permission(permType=kind, key=key, range_end=range_end)
    return Step(
        "root", "Auth/RoleGrantPermission", rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission)
    )


def put(who: str, key: bytes, **fields: Any) -> Step:
    return Step(who, "KV/Put", rpc.PutRequest(key=key, value=b"v", **fields))


def read(who: str, key: bytes, range_end: bytes = b"", **fields: Any) -> Step:
    return Step(who, "KV/Range", rpc.RangeRequest(key=key, range_end=range_end, **fields))


def watch(who: str, key: bytes, range_end: bytes = b"") -> Step:
    create = rpc.WatchCreateRequest(key=key, range_end=range_end)
    return Step(who, "Watch/Watch", rpc.WatchRequest(create_request=create))


def user_add(who: str, name: str, password: str, **options: bool) -> Step:
    request = rpc.AuthUserAddRequest(name=name, password=password, options=auth_pb2.UserAddOptions(**options))
    return Step(who, "Auth/UserAdd", request)


def before_it_is_enabled() -> Iterator[Step]:
    yield login("root", "secret")
    yield Step("", "Auth/AuthStatus", rpc.AuthStatusRequest())
    yield Step("", "Auth/AuthDisable", rpc.AuthDisableRequest())
    yield put("liar", b"k")
    yield Step("", "Auth/AuthEnable", rpc.AuthEnableRequest())
    yield user_add("", "", "secret")
    yield user_add("", "root", "x" * 73)
    yield user_add("", "root", "secret")
    yield user_add("", "root", "secret")
    yield Step("", "Auth/AuthEnable", rpc.AuthEnableRequest())
    yield Step("", "Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    yield Step("", "Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user="nobody", role="root"))
    yield user_add("", "ann", "hers")
    yield user_add("", "bob", "", no_password=True)
    yield Step("", "Auth/RoleAdd", rpc.AuthRoleAddRequest(name="writers"))
    yield Step("", "Auth/RoleAdd", rpc.AuthRoleAddRequest(name="writers"))
    yield Step("", "Auth/RoleAdd", rpc.AuthRoleAddRequest())
    yield Step("", "Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user="ann", role="readers"))
    yield Step("", "Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user="ann", role="writers"))
    yield Step("", "Auth/AuthEnable", rpc.AuthEnableRequest())
    yield Step("", "Auth/AuthEnable", rpc.AuthEnableRequest())


def logins() -> Iterator[Step]:
    yield login("root", "wrong")
    yield login("nobody", "secret")
    yield login("", "")
    yield login("bob", "")
    yield login("root", "secret")
    yield login("ann", "hers")


def requests_of(who: str) -> Iterator[Step]:
    yield put(who, b"a/1")
    yield put(who, b"a/1", prev_kv=True)
    yield put(who, b"b/1")
    yield read(who, b"a/1")
    yield read(who, b"a/", b"a0")
    yield read(who, b"a/", b"a0", serializable=True)
    yield read(who, b"a/", b"\0")
    yield read(who, b"\0", b"\0")
    yield read(who, b"b/1")
    yield Step(who, "KV/DeleteRange", rpc.DeleteRangeRequest(key=b"b/", range_end=b"b0"))
    inner = rpc.TxnRequest(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"b/2"))])
    yield Step(who, "KV/Txn", inner)
    nested = rpc.TxnRequest(failure=[rpc.RequestOp(request_txn=inner)])
    yield Step(who, "KV/Txn", nested)
    yield Step(who, "KV/Txn", rpc.TxnRequest(compare=[rpc.Compare(key=b"b/1")]))
    yield watch(who, b"a/1")
    yield watch(who, b"a/1", b"\0")
    yield watch(who, b"b/1")
    yield watch(who, b"")
    yield Step(who, "KV/Compact", rpc.CompactionRequest(revision=2))
    yield Step(who, "Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=7, TTL=10_000))
    yield Step(who, "Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=8, keys=True))
    yield Step(who, "Lease/LeaseLeases", rpc.LeaseLeasesRequest())
    yield Step(who, "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=9))
    yield Step(who, "Maintenance/Alarm", rpc.AlarmRequest())
    yield Step(who, "Maintenance/Alarm", rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, memberID=1))
    yield Step(who, "Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=1))
    yield Step(who, "Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=1))
    yield Step(who, "Cluster/MemberAdd", rpc.MemberAddRequest())
    yield Step(who, "Auth/AuthStatus", rpc.AuthStatusRequest())
    yield Step(who, "Auth/UserGet", rpc.AuthUserGetRequest(name="ann"))
    yield Step(who, "Auth/UserGet", rpc.AuthUserGetRequest(name="root"))
    yield Step(who, "Auth/UserList", rpc.AuthUserListRequest())
    yield Step(who, "Auth/RoleGet", rpc.AuthRoleGetRequest(role="writers"))
    yield Step(who, "Auth/RoleGet", rpc.AuthRoleGetRequest(role="readers"))
    yield Step(who, "Auth/RoleList", rpc.AuthRoleListRequest())
    yield user_add(who, "eve", "hers")
    yield Step(who, "Auth/UserDelete", rpc.AuthUserDeleteRequest(name="eve"))
    yield Step(who, "Auth/UserChangePassword", rpc.AuthUserChangePasswordRequest(name="eve", password="x"))
    yield Step(who, "Auth/UserRevokeRole", rpc.AuthUserRevokeRoleRequest(name="root", role="root"))


def changes() -> Iterator[Step]:
    yield grant("writers", BOTH, b"a/", b"a0")
    yield grant("writers", READ, b"")
    yield grant("writers", READ, b"b", b"a")
    yield grant("readers", READ, b"b")
    yield Step("root", "Auth/RoleGrantPermission", rpc.AuthRoleGrantPermissionRequest(name="writers"))
    yield from requests_of("ann")
    yield grant("writers", READ, b"a/", b"a0")
    yield put("ann", b"a/1")
    yield read("ann", b"a/1")
    yield grant("writers", WRITE, b"b/1")
    yield put("ann", b"b/1")
    yield put("ann", b"b/1", prev_kv=True)
    yield Step("root", "KV/Put", rpc.PutRequest(key=b"c", lease=7))
    yield Step("ann", "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=7))
    yield Step("ann", "Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=7))
    yield Step("ann", "Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=7, keys=True))
    revoke = rpc.AuthRoleRevokePermissionRequest(role="writers", key=b"a/")
    yield Step("root", "Auth/RoleRevokePermission", revoke)
    revoke.range_end = b"a0"
    yield Step("root", "Auth/RoleRevokePermission", revoke)
    yield read("ann", b"a/1")
    yield Step(
        "root", "Auth/UserChangePassword", rpc.AuthUserChangePasswordRequest(name="ann", password="new")
    )
    yield read("ann", b"a/1")
    yield login("ann", "hers")
    yield login("ann", "new")
    yield read("ann", b"a/1")
    yield Step("root", "Auth/RoleDelete", rpc.AuthRoleDeleteRequest(role="root"))
    yield Step("root", "Auth/UserDelete", rpc.AuthUserDeleteRequest(name="root"))
    yield Step("root", "Auth/UserDelete", rpc.AuthUserDeleteRequest(name="ann"))
    yield put("ann", b"a/1")
    yield Step("ann", "Auth/AuthDisable", rpc.AuthDisableRequest())
    yield Step("", "Auth/AuthDisable", rpc.AuthDisableRequest())
    yield Step("root", "Auth/AuthDisable", rpc.AuthDisableRequest())
    yield put("", b"free")
    yield login("root", "secret")
    yield Step("", "Auth/AuthEnable", rpc.AuthEnableRequest())
    yield put("root", b"late")


def steps() -> Iterator[Step]:
    yield from before_it_is_enabled()
    yield from logins()
    for who in ("", "liar", "root"):
        yield from requests_of(who)
    yield from changes()


def answers_at(address: str) -> list[list[Any]]:
    """What each step was, and its answer."""
    with grpc.insecure_channel(address) as channel:
        side = Side(channel)
        return [
            [f"{step.who or 'nobody'}: {step.method} {MessageToDict(step.request)}", side.ask(step)]
            for step in steps()
        ]


def test_every_step_is_answered_as_by_etcd(tmp_path: Path) -> None:
    if oracle := os.environ.get("ETCRAY_ORACLE"):
        with EtcdCluster(tmp_path, members=1, binary=Path(oracle)) as cluster:
            theirs = answers_at(cluster.endpoints[0])
        ANSWERS.write_text(json.dumps(theirs, indent=1) + "\n")
    expected = json.loads(ANSWERS.read_text())
    with ServingGateway(client_auth=ClientAuth(bcrypt_cost=4)) as gateway:
        answers = answers_at(gateway.address)
    assert len(answers) == len(expected) > 200
    different = [
        f"{what}\n  etcd   {theirs!r}\n  etcray {ours!r}"
        for (what, ours), (_, theirs) in zip(answers, expected, strict=True)
        if ours != theirs
    ]
    assert not different, "\n".join(different)
