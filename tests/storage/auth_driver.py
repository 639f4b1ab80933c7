"""Drives a machine with users: who sends what, and what he is told."""

from __future__ import annotations

import base64
from typing import Any, Final

from google.protobuf.message import Message

from etcray_storage.proto import rpc_pb2
from etcray_storage.proto.auth_pb2 import Permission
from etcray_storage.protocol.commands import (
    OWN,
    AuthEnable,
    CommandKind,
    Credentials,
    PermissionCheck,
    Readable,
    ReadKind,
    Right,
    command_by,
    decode_credentials,
    decode_readable,
    encode_auth,
    read_by,
)
from etcray_storage.protocol.types import EntryKind
from tests.storage.machine_driver import MachineDriver

READ: Final = Permission.READ
WRITE: Final = Permission.WRITE
READWRITE: Final = Permission.READWRITE
SECRET: Final = bytes(range(32))

COMMANDS: Final[dict[type[Message], CommandKind]] = {
    rpc_pb2.PutRequest: CommandKind.PUT,
    rpc_pb2.DeleteRangeRequest: CommandKind.DELETE_RANGE,
    rpc_pb2.TxnRequest: CommandKind.TXN,
    rpc_pb2.CompactionRequest: CommandKind.COMPACT,
    rpc_pb2.AlarmRequest: CommandKind.ALARM,
    rpc_pb2.LeaseGrantRequest: CommandKind.LEASE_GRANT,
    rpc_pb2.LeaseRevokeRequest: CommandKind.LEASE_REVOKE,
    rpc_pb2.AuthDisableRequest: CommandKind.AUTH_DISABLE,
    rpc_pb2.AuthUserAddRequest: CommandKind.USER_ADD,
    rpc_pb2.AuthUserDeleteRequest: CommandKind.USER_DELETE,
    rpc_pb2.AuthUserChangePasswordRequest: CommandKind.USER_CHANGE_PASSWORD,
    rpc_pb2.AuthUserGrantRoleRequest: CommandKind.USER_GRANT_ROLE,
    rpc_pb2.AuthUserRevokeRoleRequest: CommandKind.USER_REVOKE_ROLE,
    rpc_pb2.AuthRoleAddRequest: CommandKind.ROLE_ADD,
    rpc_pb2.AuthRoleDeleteRequest: CommandKind.ROLE_DELETE,
    rpc_pb2.AuthRoleGrantPermissionRequest: CommandKind.ROLE_GRANT_PERMISSION,
    rpc_pb2.AuthRoleRevokePermissionRequest: CommandKind.ROLE_REVOKE_PERMISSION,
}
READS: Final[dict[type[Message], ReadKind]] = {
    rpc_pb2.RangeRequest: ReadKind.RANGE,
    rpc_pb2.MemberListRequest: ReadKind.MEMBER_LIST,
    rpc_pb2.LeaseTimeToLiveRequest: ReadKind.LEASE_TIME_TO_LIVE,
    rpc_pb2.LeaseLeasesRequest: ReadKind.LEASE_LEASES,
    rpc_pb2.AuthStatusRequest: ReadKind.AUTH_STATUS,
    rpc_pb2.AuthUserGetRequest: ReadKind.USER_GET,
    rpc_pb2.AuthUserListRequest: ReadKind.USER_LIST,
    rpc_pb2.AuthRoleGetRequest: ReadKind.ROLE_GET,
    rpc_pb2.AuthRoleListRequest: ReadKind.ROLE_LIST,
}


class Sender:
    """Somebody who sends commands and reads. Each answer is the error's number, or 0."""

    def __init__(self, driver: AuthDriver, by: tuple[str, int, int, int] | None) -> None:
        self._driver = driver
        self._by = by

    def command(self, kind: int, data: bytes, entry_kind: EntryKind = EntryKind.COMMANDS) -> int:
        if self._by is not None:
            kind, data = command_by(self._by, kind, data)
        return self._driver.apply_command(kind, data, entry_kind).errors[0]

    def read(self, kind: int, data: bytes) -> tuple[int, bytes]:
        """With the body."""
        if self._by is not None:
            kind, data = read_by(self._by, kind, data)
        answer = self._driver.machine.read(kind, data)
        return answer.error, answer.body

    def send(self, request: Message) -> int:
        if type(request) in READS:
            return self.read(READS[type(request)], request.SerializeToString())[0]
        return self.command(COMMANDS[type(request)], request.SerializeToString())

    def may(self, right: Right, key: bytes = b"", range_end: bytes = b"", lease: int = 0) -> int:
        return self.read(ReadKind.MAY, encode_auth(PermissionCheck(right, key, range_end, lease)))[0]

    def readable(self) -> Readable:
        error, body = self.read(ReadKind.READABLE, b"")
        assert error == 0, f"error {error}"
        return decode_readable(body)


class AuthDriver(MachineDriver):
    """With root's user and role from the beginning, and authentication off."""

    def __init__(self, **options: int) -> None:
        super().__init__(**options)
        self.nobody = Sender(self, None)
        self.own = self.user(OWN)
        self.add_user("root", "root")

    def user(self, name: str, credentials: int = 0, auth_revision: int = 0, refusal: int = 0) -> Sender:
        return Sender(self, (name, credentials, auth_revision, refusal))

    def ask(self, request: Message, response: type[Any]) -> Any:
        """As one of the cluster's own parts."""
        error, body = self.own.read(READS[type(request)], request.SerializeToString())
        assert error == 0, f"error {error}"
        return response.FromString(body)

    def manage(self, *requests: Message) -> None:
        """Commands that must succeed."""
        for request in requests:
            assert self.own.send(request) == 0, request

    def add_user(self, name: str, *roles: str, password: str = "secret") -> None:
        hashed = base64.b64encode(f"$2b${password}".encode()).decode()
        self.manage(rpc_pb2.AuthUserAddRequest(name=name, hashedPassword=hashed))
        self.manage(*(rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role) for role in roles))

    def add_role(self, name: str, *permissions: tuple[Permission.Type, bytes, bytes]) -> None:
        self.manage(rpc_pb2.AuthRoleAddRequest(name=name))
        for kind, key, range_end in permissions:
            self.grant_permission(name, kind, key, range_end)

    def grant_permission(self, role: str, kind: Permission.Type, key: bytes, range_end: bytes = b"") -> None:
        permission = Permission(permType=kind, key=key, range_end=range_end)
        self.manage(rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))

    def enable(self) -> int:
        return self.own.command(CommandKind.AUTH_ENABLE, encode_auth(AuthEnable(SECRET)))

    def credentials(self, name: str) -> Credentials:
        error, body = self.own.read(ReadKind.CREDENTIALS, name.encode())
        assert error == 0, f"error {error}"
        return decode_credentials(body)

    @property
    def auth_revision(self) -> int:
        status = self.ask(rpc_pb2.AuthStatusRequest(), rpc_pb2.AuthStatusResponse)
        return int(status.authRevision)
