"""etcdserverpb.Auth: users, roles, and logins.

The state machine validates changes and checks permissions. This module hashes passwords before they are
forwarded, so that no log or file has one, and issues tokens for logins.
"""

from __future__ import annotations

import os
from typing import Any, Final

from etcray.gateway.auth.callers import is_user
from etcray.gateway.auth.passwords import Passwords, check_length
from etcray.gateway.dispatch.proposals import Reply
from etcray.gateway.grpc.calls import CallInfo
from etcray.gateway.grpc.framing import parse_message
from etcray.gateway.grpc.router import Router
from etcray.gateway.grpc.unary_call import UnaryHandler
from etcray.gateway.services.context import ServiceContext, check_size
from etcray.gateway.unauthenticated_limits import LOGIN_BYTES_MAX
from etcray_storage.errors import (
    AUTH_FAILED,
    AUTH_NOT_ENABLED,
    USER_EMPTY,
    Code,
    EtcdError,
    error_by_number,
)
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import AuthEnable, CommandKind, ReadKind, Right, encode_auth

SECRET_BYTES: Final = 32
_COMMANDS: Final[dict[str, tuple[CommandKind, Any]]] = {
    "AuthDisable": (CommandKind.AUTH_DISABLE, rpc.AuthDisableRequest),
    "UserDelete": (CommandKind.USER_DELETE, rpc.AuthUserDeleteRequest),
    "UserGrantRole": (CommandKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest),
    "UserRevokeRole": (CommandKind.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest),
    "RoleAdd": (CommandKind.ROLE_ADD, rpc.AuthRoleAddRequest),
    "RoleDelete": (CommandKind.ROLE_DELETE, rpc.AuthRoleDeleteRequest),
    "RoleGrantPermission": (CommandKind.ROLE_GRANT_PERMISSION, rpc.AuthRoleGrantPermissionRequest),
    "RoleRevokePermission": (CommandKind.ROLE_REVOKE_PERMISSION, rpc.AuthRoleRevokePermissionRequest),
}
"""Methods that are forwarded unchanged."""
_READS: Final[dict[str, tuple[ReadKind, Any]]] = {
    "AuthStatus": (ReadKind.AUTH_STATUS, rpc.AuthStatusRequest),
    "UserGet": (ReadKind.USER_GET, rpc.AuthUserGetRequest),
    "UserList": (ReadKind.USER_LIST, rpc.AuthUserListRequest),
    "RoleGet": (ReadKind.ROLE_GET, rpc.AuthRoleGetRequest),
    "RoleList": (ReadKind.ROLE_LIST, rpc.AuthRoleListRequest),
}


class AuthService:
    def __init__(self, context: ServiceContext, passwords: Passwords) -> None:
        self._context = context
        self._callers = context.callers
        self._passwords = passwords

    def register(self, router: Router) -> None:
        def add(method: str, handler: UnaryHandler) -> None:
            router.unary(f"/etcdserverpb.Auth/{method}", handler)

        add("AuthEnable", self.enable)
        add("Authenticate", self.authenticate)
        add("UserAdd", self.user_add)
        add("UserChangePassword", self.user_change_password)
        for method, (command, request_type) in _COMMANDS.items():
            add(method, self._command(command, request_type))
        for method, (read, request_type) in _READS.items():
            add(method, self._read(read, request_type))

    def _command(self, kind: CommandKind, request_type: type[Any]) -> UnaryHandler:
        async def run(request: bytes, call: CallInfo) -> bytes:
            parse_message(request_type, request)
            return await self._propose(kind, request, call)

        return run

    def _read(self, kind: ReadKind, request_type: type[Any]) -> UnaryHandler:
        async def run(request: bytes, call: CallInfo) -> bytes:
            parse_message(request_type, request)
            reply = await self._context.dispatcher.read(kind, request, call.by, serializable=False)
            return self._context.answer(reply)

        return run

    async def _propose(self, kind: CommandKind, request: bytes, call: CallInfo) -> bytes:
        check_size(request)
        reply = await self._context.dispatcher.propose(kind, request, call.by)
        self._context.readers.forget()
        return self._context.answer(reply)

    async def enable(self, request: bytes, call: CallInfo) -> bytes:
        parse_message(rpc.AuthEnableRequest, request)
        command = encode_auth(AuthEnable(os.urandom(SECRET_BYTES)))
        return await self._propose(CommandKind.AUTH_ENABLE, command, call)

    async def authenticate(self, request: bytes, call: CallInfo) -> bytes:
        """A token for a password. Users that do not exist are refused in the same words, and after the same
        time, as wrong passwords."""
        message = parse_message(rpc.AuthenticateRequest, request)
        can_be_one = len(request) <= LOGIN_BYTES_MAX and is_user(message.name)
        name = message.name if can_be_one else ""
        self._passwords.check_limit(name, call.peer.address)  # before it costs a read
        known, reply = await self._callers.ask(name)
        if not known.is_enabled:
            raise error_by_number(AUTH_NOT_ENABLED.number)
        if not can_be_one:
            raise error_by_number(AUTH_FAILED.number)
        if known.exists and not known.has_password:
            text = "auth: authentication failed, password was given for no password user"
            raise EtcdError(Code.UNKNOWN, text)
        if not await self._passwords.is_right(name, message.password, known, call.peer.address):
            raise error_by_number(AUTH_FAILED.number)
        token = self._callers.token_for(name, known)
        if token is None:
            raise EtcdError(Code.UNKNOWN, "auth: token signing attempted with verify-only key")
        body = rpc.AuthenticateResponse(token=token).SerializeToString()
        return self._context.answer(Reply(reply.revision, body, reply.member, reply.term))

    async def user_add(self, request: bytes, call: CallInfo) -> bytes:
        message = parse_message(rpc.AuthUserAddRequest, request)
        if not is_user(message.name):
            raise error_by_number(USER_EMPTY.number)
        if message.options.no_password:
            message.password = message.hashedPassword = ""
        else:
            await self._hide(message, call)
        return await self._propose(CommandKind.USER_ADD, message.SerializeToString(), call)

    async def user_change_password(self, request: bytes, call: CallInfo) -> bytes:
        """As with etcd, a hash may come in place of a password."""
        message = parse_message(rpc.AuthUserChangePasswordRequest, request)
        if message.password:
            await self._hide(message, call)
        return await self._propose(CommandKind.USER_CHANGE_PASSWORD, message.SerializeToString(), call)

    async def _hide(self, message: Any, call: CallInfo) -> None:
        """Replace the password by its hash. Hashing is slow, so the caller's permission is checked first."""
        password, message.password = message.password, ""
        check_length(password)
        await self._context.demand(call, Right.ADMIN)
        message.hashedPassword = await self._passwords.hashed(password)
