"""Users at the gateway: tokens, certificates, watches and renewals while permissions change."""

from __future__ import annotations

import asyncio
import re
import socket
from base64 import b64decode
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest

from etcray.gateway import unauthenticated_limits as limits
from etcray.protocol.spec import ClientAuth
from etcray_storage.proto import auth_pb2
from etcray_storage.proto import rpc_pb2 as rpc
from tests.gateway.grpc_calls import KV, call, refusal
from tests.gateway.json_calls import b64, post, request
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for

AUTH = "/etcdserverpb.Auth/"
CROWDED = "too many unauthenticated connections"
CHEAP = ClientAuth(bcrypt_cost=4)
INVALID_TOKEN = "etcdserver: invalid auth token"
OLD_REVISION = "etcdserver: revision of auth store is old"
GET_A = rpc.RangeRequest(key=b"a").SerializeToString()


def login(gateway: ServingGateway, name: str, password: str) -> str:
    request = rpc.AuthenticateRequest(name=name, password=password).SerializeToString()
    return rpc.AuthenticateResponse.FromString(call(gateway, AUTH + "Authenticate", request)).token


def as_user(token: str) -> dict[str, Any]:
    return {"metadata": [("token", token)]}


def change(gateway: ServingGateway, method: str, request: Any, token: str = "") -> None:
    call(gateway, AUTH + method, request.SerializeToString(), **(as_user(token) if token else {}))


def populate(gateway: ServingGateway) -> str:
    """root, and ann who may read and write `a`. Returns root's token."""
    for name in ("root", "ann"):
        change(gateway, "UserAdd", rpc.AuthUserAddRequest(name=name, password=f"{name}-canary"))
    change(gateway, "RoleAdd", rpc.AuthRoleAddRequest(name="own"))
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"a")
    change(gateway, "RoleGrantPermission", rpc.AuthRoleGrantPermissionRequest(name="own", perm=permission))
    change(gateway, "UserGrantRole", rpc.AuthUserGrantRoleRequest(user="ann", role="own"))
    change(gateway, "UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    change(gateway, "AuthEnable", rpc.AuthEnableRequest())
    return login(gateway, "root", "root-canary")


@pytest.fixture
def closed() -> Iterator[tuple[ServingGateway, str]]:
    """A gateway where users count, and root's token."""
    with ServingGateway(client_auth=CHEAP) as gateway:
        yield gateway, populate(gateway)


def test_passwords_reach_no_log(closed: tuple[ServingGateway, str]) -> None:
    gateway, root = closed
    new = rpc.AuthUserChangePasswordRequest(name="ann", password="new-canary")
    change(gateway, "UserChangePassword", new, root)
    login(gateway, "ann", "new-canary")
    assert len(gateway.member.proposals) > 8
    proposed = b"".join(gateway.member.proposals)
    hashes = [b64decode(text) for text in re.findall(rb"JDJhJDA0[A-Za-z0-9+/]{72}", proposed)]
    assert len(hashes) == 3, "the search finds what was proposed"
    assert b"canary" not in proposed + b"".join(hashes)


def test_a_client_with_an_old_password_locks_nobody_out(closed: tuple[ServingGateway, str]) -> None:
    gateway, root = closed
    noted: list[dict[str, Any]] = []
    gateway.server.log_to(lambda event, **fields: noted.append({"event": event, **fields}))
    change(gateway, "UserChangePassword", rpc.AuthUserChangePasswordRequest(name="ann", password="new"), root)
    for name in ("ann", "mistyped"):
        for _ in range(2 * limits.WRONG_PASSWORDS_MAX):
            answer = post(gateway.address, "auth/authenticate", {"name": name, "password": "ann-canary"})
            assert (
                answer.fields["message"] == "etcdserver: authentication failed, invalid user ID or password"
            )
    for name, password in (("ann", "new"), ("root", "root-canary")):
        call(gateway, KV + "Range", GET_A, **as_user(login(gateway, name, password)))
    failed = [(one["user"], one["peer"]) for one in noted if one["event"] == "login_failed"]
    assert failed == [("ann", "127.0.0.1"), ("(unknown)", "127.0.0.1")]


def test_json_requests_bring_their_token_as_etcds_clients_do(closed: tuple[ServingGateway, str]) -> None:
    gateway, _ = closed
    given = post(gateway.address, "auth/authenticate", {"name": "ann", "password": "ann-canary"}).fields
    body = {"key": b64(b"a")}
    for header in (given["token"], f"Bearer {given['token']}"):
        assert post(gateway.address, "kv/range", body, Authorization=header).status == 200
    refused = post(gateway.address, "kv/range", {"key": b64(b"b")}, Authorization=given["token"])
    assert (refused.status, refused.fields["message"]) == (403, "etcdserver: permission denied")
    assert post(gateway.address, "kv/range", body).fields["message"] == "etcdserver: user name is empty"
    wrong = post(gateway.address, "kv/range", body, Authorization="Bearer nonsense")
    assert (wrong.status, wrong.fields["message"]) == (401, "etcdserver: invalid auth token")


def test_a_watch_ends_when_its_permission_does(closed: tuple[ServingGateway, str]) -> None:
    gateway, root = closed
    ann = login(gateway, "ann", "ann-canary")
    create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a")).SerializeToString()
    with grpc.insecure_channel(gateway.address) as channel:
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch", None, None)
        streams = [watch(iter([create]), timeout=20, metadata=[("token", token)]) for token in (ann, root)]
        answers = [rpc.WatchResponse.FromString(next(stream)) for stream in streams]
        assert all(answer.created and not answer.canceled for answer in answers)
        revoke = rpc.AuthUserRevokeRoleRequest(name="ann", role="own")
        change(gateway, "UserRevokeRole", revoke, root)
        end = rpc.WatchResponse.FromString(next(streams[0]))
        assert end.canceled
        assert end.cancel_reason == "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        put = rpc.PutRequest(key=b"a", value=b"1").SerializeToString()
        call(gateway, KV + "Put", put, **as_user(root))
        (event,) = rpc.WatchResponse.FromString(next(streams[1])).events
        assert event.kv.value == b"1"
        for stream in streams:
            stream.cancel()


@pytest.mark.parametrize("kind", ["simple", "jwt"])
@pytest.mark.slow
def test_a_watch_outlives_its_token(kind: str, tmp_path: Path) -> None:
    """ann's is of no use after she has a new password; ben loses his role, so all watches are looked at."""
    key = tmp_path / "key"
    key.write_bytes(bytes(range(64)))
    token = "simple" if kind == "simple" else f"jwt,sign-method=HS256,priv-key={key}"
    create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a")).SerializeToString()
    with ServingGateway(client_auth=ClientAuth(token=token, bcrypt_cost=4)) as gateway:
        root = populate(gateway)
        change(gateway, "UserAdd", rpc.AuthUserAddRequest(name="ben", password="ben-canary"), root)
        root = login(gateway, "root", "root-canary")
        change(gateway, "UserGrantRole", rpc.AuthUserGrantRoleRequest(user="ben", role="own"), root)
        ann, ben = (login(gateway, name, f"{name}-canary") for name in ("ann", "ben"))
        with grpc.insecure_channel(gateway.address) as channel:
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch", None, None)
            streams = [watch(iter([create]), timeout=20, **as_user(token)) for token in (ann, ben)]
            assert all(not rpc.WatchResponse.FromString(next(stream)).canceled for stream in streams)
            new = rpc.AuthUserChangePasswordRequest(name="ann", password="new-canary")
            change(gateway, "UserChangePassword", new, login(gateway, "root", "root-canary"))
            revoke = rpc.AuthUserRevokeRoleRequest(name="ben", role="own")
            change(gateway, "UserRevokeRole", revoke, login(gateway, "root", "root-canary"))
            assert rpc.WatchResponse.FromString(next(streams[1])).canceled
            assert refusal(gateway, KV + "Range", GET_A, **as_user(ann))[1] in (INVALID_TOKEN, OLD_REVISION)
            put = rpc.PutRequest(key=b"a", value=b"1").SerializeToString()
            call(gateway, KV + "Put", put, **as_user(login(gateway, "ann", "new-canary")))
            (event,) = rpc.WatchResponse.FromString(next(streams[0])).events
            assert event.kv.value == b"1"
            for stream in streams:
                stream.cancel()


def test_calls_that_share_their_head_get_in_once_their_token_is_good(monkeypatch: pytest.MonkeyPatch) -> None:
    """As with a JWT that was made by a clock which is ahead."""
    monkeypatch.setattr("etcray.gateway.auth.callers.REFUSED_SECONDS", 0.0)
    with ServingGateway(client_auth=CHEAP) as gateway, grpc.insecure_channel(gateway.address) as channel:
        root = as_user(populate(gateway))
        get = channel.unary_unary(KV + "Range", None, None)
        with monkeypatch.context() as early:
            early.setattr(gateway.server.context.callers, "_read", lambda token: None)
            for _ in range(3):
                with pytest.raises(grpc.RpcError, match="invalid auth token"):
                    get(GET_A, timeout=20, **root)
        assert get(GET_A, timeout=20, **root)


def test_health_and_metrics_are_open_as_at_etcd(closed: tuple[ServingGateway, str]) -> None:
    gateway, _ = closed
    for path in ("/health", "/readyz", "/livez", "/version", "/metrics/gateway"):
        assert request(gateway.address, "GET", path).status == 200, path


def test_nobody_has_the_name_of_the_clusters_own_parts(closed: tuple[ServingGateway, str]) -> None:
    gateway, root = closed
    for name in ("\0etcray", "a\0b"):
        add = rpc.AuthUserAddRequest(name=name, password="x").SerializeToString()
        assert refusal(gateway, AUTH + "UserAdd", add, **as_user(root))[0] is grpc.StatusCode.INVALID_ARGUMENT
        wrong = rpc.AuthenticateRequest(name=name, password="x").SerializeToString()
        assert refusal(gateway, AUTH + "Authenticate", wrong)[0] is grpc.StatusCode.INVALID_ARGUMENT


def test_a_login_that_nobody_can_have_fails_as_any_other(closed: tuple[ServingGateway, str]) -> None:
    gateway, _ = closed
    for name, password in (
        ("root", "x" * 100_000),
        ("x" * 1_000_000, "x"),
        ("", ""),
        ("root", "root-canary\0"),
    ):
        wrong = rpc.AuthenticateRequest(name=name, password=password).SerializeToString()
        assert refusal(gateway, AUTH + "Authenticate", wrong) == (
            grpc.StatusCode.INVALID_ARGUMENT,
            "etcdserver: authentication failed, invalid user ID or password",
        )


def test_strangers_with_bad_tokens_share_one_question(closed: tuple[ServingGateway, str]) -> None:
    gateway, _ = closed

    async def many() -> int:
        async with grpc.aio.insecure_channel(gateway.address) as channel:
            read = channel.unary_unary(KV + "Range", None, None)
            calls = [read(GET_A, metadata=[("token", f"bad.{number}")]) for number in range(100)]
            ends = await asyncio.gather(*calls, return_exceptions=True)
            return sum(isinstance(end, grpc.aio.AioRpcError) for end in ends)

    asked = gateway.server.context.callers
    assert asyncio.run(many()) == 100
    assert asked._asked < 50


def test_strangers_shut_nobody_out_but_each_other(
    closed: tuple[ServingGateway, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    gateway, root = closed
    monkeypatch.setattr(limits, "UNAUTHENTICATED_CONNECTIONS_MAX", 5)
    with grpc.insecure_channel(gateway.address) as channel, ExitStack() as crowd:
        read = channel.unary_unary(KV + "Range", None, None)
        read(GET_A, timeout=10, **as_user(root))
        idle = [
            crowd.enter_context(socket.create_connection((gateway.host, gateway.port))) for _ in range(12)
        ]
        wait_for(lambda: gateway.server._traffic.refused[CROWDED] >= 6)
        read(GET_A, timeout=10, **as_user(root))
        idle[0].settimeout(10)
        with suppress(ConnectionResetError):
            assert idle[0].recv(1) == b""  # the oldest had to go
        idle[-1].settimeout(0.2)
        with pytest.raises(TimeoutError):
            idle[-1].recv(1)
        change(gateway, "AuthDisable", rpc.AuthDisableRequest(), root)
        before = gateway.server._traffic.refused[CROWDED]
        more = [crowd.enter_context(socket.create_connection((gateway.host, gateway.port))) for _ in range(3)]
        wait_for(lambda: not gateway.server.context.callers._is_enabled)
        more += [
            crowd.enter_context(socket.create_connection((gateway.host, gateway.port))) for _ in range(9)
        ]
        wait_for(lambda: len(gateway.server._http.connections) >= 13)
        assert gateway.server._traffic.refused[CROWDED] <= before + 3


def test_a_jwt_is_too_old_after_any_change_as_at_etcd(tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.write_bytes(bytes(range(64)))
    setting = ClientAuth(token=f"jwt,sign-method=HS256,priv-key={key}", bcrypt_cost=4)
    with ServingGateway(client_auth=setting) as gateway:
        root = populate(gateway)
        ann = login(gateway, "ann", "ann-canary")
        assert ann.count(".") == 2
        call(gateway, KV + "Range", GET_A, **as_user(ann))
        change(gateway, "RoleAdd", rpc.AuthRoleAddRequest(name="another"), root)
        status = refusal(gateway, KV + "Range", GET_A, **as_user(ann))
        assert status == (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
        call(gateway, KV + "Range", GET_A, **as_user(login(gateway, "ann", "ann-canary")))
        forged = refusal(gateway, KV + "Range", GET_A, **as_user(ann[:-4] + "AAAA"))
        assert forged == (grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
