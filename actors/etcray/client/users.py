"""The calls and results for users, roles and permissions."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal

from google.protobuf.message import Message

from etcray.client.core.calls import PreparedCall, Result
from etcray.client.values import Data, key_interval
from etcray_storage.proto import auth_pb2, rpc_pb2

Right = Literal["read", "write", "readwrite"]
_TYPES: Final[dict[Right, auth_pb2.Permission.Type]] = {
    "read": auth_pb2.Permission.READ,
    "write": auth_pb2.Permission.WRITE,
    "readwrite": auth_pb2.Permission.READWRITE,
}
_RIGHTS: Final = {number: right for right, number in _TYPES.items()}


@dataclass(frozen=True, slots=True)
class AuthStatus:
    is_enabled: bool
    auth_revision: int
    """Grows with every change of a user or a role."""


@dataclass(frozen=True, slots=True)
class Permission:
    right: Right
    key: bytes
    range_end: bytes
    """Empty: only this key. One zero byte: all keys from this one on."""


@dataclass(frozen=True, slots=True)
class Role:
    name: str
    permissions: tuple[Permission, ...]


@dataclass(frozen=True, slots=True)
class User:
    name: str
    roles: tuple[str, ...]


def _call(method: str, request: Message, read_answer: Callable[[bytes], Result]) -> PreparedCall[Result]:
    """An Auth call. Methods that end in Get, List or Status count as reads."""
    writes = not method.endswith(("Get", "List", "Status"))
    return PreparedCall(f"/etcdserverpb.Auth/{method}", request.SerializeToString(), read_answer, writes)


def change(method: str, request: Message) -> PreparedCall[None]:
    """A call whose response has no content."""
    return _call(method, request, lambda _: None)


def status() -> PreparedCall[AuthStatus]:
    def read(answer: bytes) -> AuthStatus:
        message = rpc_pb2.AuthStatusResponse.FromString(answer)
        return AuthStatus(message.enabled, message.authRevision)

    return _call("AuthStatus", rpc_pb2.AuthStatusRequest(), read)


def add_user(name: str, password: str | None) -> PreparedCall[None]:
    request = rpc_pb2.AuthUserAddRequest(name=name, password=password or "")
    request.options.no_password = password is None
    return change("UserAdd", request)


def user(name: str) -> PreparedCall[User]:
    return _call(
        "UserGet",
        rpc_pb2.AuthUserGetRequest(name=name),
        lambda answer: User(name, tuple(rpc_pb2.AuthUserGetResponse.FromString(answer).roles)),
    )


def users() -> PreparedCall[tuple[str, ...]]:
    return _call(
        "UserList",
        rpc_pb2.AuthUserListRequest(),
        lambda answer: tuple(rpc_pb2.AuthUserListResponse.FromString(answer).users),
    )


def role(name: str) -> PreparedCall[Role]:
    def read(answer: bytes) -> Role:
        permissions = rpc_pb2.AuthRoleGetResponse.FromString(answer).perm
        return Role(name, tuple(Permission(_RIGHTS[p.permType], p.key, p.range_end) for p in permissions))

    return _call("RoleGet", rpc_pb2.AuthRoleGetRequest(role=name), read)


def roles() -> PreparedCall[tuple[str, ...]]:
    return _call(
        "RoleList",
        rpc_pb2.AuthRoleListRequest(),
        lambda answer: tuple(rpc_pb2.AuthRoleListResponse.FromString(answer).roles),
    )


def grant_permission(
    role: str, right: Right, key: Data, range_end: Data | None, *, prefix: bool, from_key: bool
) -> PreparedCall[None]:
    start, end = key_interval(key, range_end, prefix=prefix, from_key=from_key)
    if right not in _TYPES:
        raise ValueError(f"a permission must be one of {', '.join(_TYPES)}, not {right!r}")
    permission = auth_pb2.Permission(permType=_TYPES[right], key=start, range_end=end)
    return change("RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))


def revoke_permission(
    role: str, key: Data, range_end: Data | None, *, prefix: bool, from_key: bool
) -> PreparedCall[None]:
    start, end = key_interval(key, range_end, prefix=prefix, from_key=from_key)
    return change(
        "RoleRevokePermission",
        rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=start, range_end=end),
    )
