# etcray: pure
"""Users, roles and permissions, and the commands that change them.

Users and roles are kept as etcd's own messages, as in its files. `revision` counts their changes as etcd
does, so gateways and clients can detect stale copies.

A token is issued by one gateway and verified locally by the others, with the shared `secret` that is created
when authentication is enabled. A token also carries the revision at which its user's password was set, so it
is invalid after a password change, or for a new user of the same name.

Stricter than etcd: granting a permission again for the same keys always replaces the old one. etcd adds a
second one if another range begins at the same key, and the wider one wins.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable
from struct import Struct
from typing import Final

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.key_set import OPEN_END, KeySet
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.proto import rpc_pb2
from etcray_storage.proto.auth_pb2 import Permission, Role, User
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import OWN, AuthEnable, Credentials, encode_auth

PART = "auth"
ROOT: Final = "root"
"""The user that must exist while authentication is enabled, and the role with all permissions."""

FIRST_REVISION: Final = 1

_SETTINGS: Final = b""
_USER: Final = b"u"
_ROLE: Final = b"r"
"""The first byte of an item's key; the name follows."""
_HEAD: Final = Struct(">?Q")
"""The start of the stored settings: whether authentication is enabled, and the revision. The secret
follows."""
_CREDENTIALS: Final = Struct(">Q")
"""The prefix of a stored user."""


class Rights:
    """A user's permissions, merged from all roles."""

    __slots__ = ("is_root", "readable", "writable")

    def __init__(self, is_root: bool, permissions: list[Permission]) -> None:
        self.is_root = is_root
        self.readable = KeySet([(p.key, p.range_end) for p in permissions if p.permType != Permission.WRITE])
        self.writable = KeySet([(p.key, p.range_end) for p in permissions if p.permType != Permission.READ])


class Auth:
    """All users and roles. Not thread-safe; changed only by `StateMachine`."""

    def __init__(self) -> None:
        self.is_enabled = False
        self.revision = FIRST_REVISION
        self._secret = b""
        self._users: dict[str, User] = {}
        """The order of the users, like that of `_roles`, may differ between members."""
        self._credentials: dict[str, int] = {}
        self._roles: dict[str, Role] = {}
        self._rights: dict[str, Rights] = {}
        """A cache, cleared by every change of users or roles."""
        self._dirty: set[bytes] = set()
        self.effects: list[bytes] = []
        """The current entry's changes, for the state hash. `StateMachine` empties it before each entry."""

    # --- lookups ------------------------------------------------------------------------------
    def credentials(self, user: str) -> int:
        """The auth revision at which the user's password was set; 0 if there is no such user."""
        return self._credentials.get(user, 0)

    def has_role(self, user: str, role: str) -> bool:
        known = self._users.get(user)
        return known is not None and role in known.roles

    def rights(self, user: str) -> Rights | None:
        """The result is None if there is no such user."""
        rights = self._rights.get(user)
        known = self._users.get(user)
        if rights is None and known is not None:
            roles = [self._roles[role] for role in known.roles if role in self._roles]
            permissions = [permission for role in roles for permission in role.keyPermission]
            rights = self._rights[user] = Rights(ROOT in known.roles, permissions)
        return rights

    # --- commands -----------------------------------------------------------------------------
    def enable(self, command: AuthEnable) -> bytes:
        """This is idempotent, and invalidates earlier tokens. Raises ROOT_USER_NOT_EXIST,
        ROOT_ROLE_NOT_EXIST."""
        if self.is_enabled:
            return b""
        if ROOT not in self._users:
            raise error_by_number(errors.ROOT_USER_NOT_EXIST.number)
        if not self.has_role(ROOT, ROOT):
            raise error_by_number(errors.ROOT_ROLE_NOT_EXIST.number)
        self.is_enabled = True
        self._secret = command.secret
        self._note(_SETTINGS)
        for name in sorted(self._users):
            self._credentials[name] = self.revision
            self._note(_USER + name.encode())
        return b""

    def disable(self, _request: rpc_pb2.AuthDisableRequest) -> bytes:
        if self.is_enabled:
            self.is_enabled = False
            self._secret = b""
            self._changed(_SETTINGS)
        return b""

    def add_user(self, request: rpc_pb2.AuthUserAddRequest) -> bytes:
        """Raises USER_EMPTY, USER_ALREADY_EXIST."""
        if not request.name or request.name == OWN:
            raise error_by_number(errors.USER_EMPTY.number)
        if request.name in self._users:
            raise error_by_number(errors.USER_ALREADY_EXIST.number)
        user = User(name=request.name.encode())
        user.options.no_password = request.options.no_password
        user.password = b"" if user.options.no_password else _password(request.hashedPassword)
        self._set_user(request.name, user, has_new_password=True)
        return b""

    def delete_user(self, request: rpc_pb2.AuthUserDeleteRequest) -> bytes:
        """Raises INVALID_AUTH_MGMT, USER_NOT_FOUND."""
        if self.is_enabled and request.name == ROOT:
            raise error_by_number(errors.INVALID_AUTH_MGMT.number)
        self._user(request.name)
        del self._users[request.name], self._credentials[request.name]
        self._changed(_USER + request.name.encode())
        return b""

    def change_password(self, request: rpc_pb2.AuthUserChangePasswordRequest) -> bytes:
        """Raises USER_NOT_FOUND. A user without a password stays without."""
        user = self._user(request.name)
        if not user.options.no_password:
            user.password = _password(request.hashedPassword)
        self._set_user(request.name, user, has_new_password=True)
        return b""

    def grant_role(self, request: rpc_pb2.AuthUserGrantRoleRequest) -> bytes:
        """Idempotent. Raises USER_NOT_FOUND, ROLE_NOT_FOUND; the role root need not exist."""
        user = self._user(request.user)
        if request.role != ROOT:
            self._role(request.role)
        if request.role not in user.roles:
            user.roles[:] = sorted([*user.roles, request.role])
            self._set_user(request.user, user)
        return b""

    def revoke_role(self, request: rpc_pb2.AuthUserRevokeRoleRequest) -> bytes:
        """Raises INVALID_AUTH_MGMT, USER_NOT_FOUND, ROLE_NOT_GRANTED."""
        if self.is_enabled and request.name == request.role == ROOT:
            raise error_by_number(errors.INVALID_AUTH_MGMT.number)
        user = self._user(request.name)
        if request.role not in user.roles:
            raise error_by_number(errors.ROLE_NOT_GRANTED.number)
        user.roles.remove(request.role)
        self._set_user(request.name, user)
        return b""

    def add_role(self, request: rpc_pb2.AuthRoleAddRequest) -> bytes:
        """Raises ROLE_EMPTY, ROLE_ALREADY_EXIST."""
        if not request.name:
            raise error_by_number(errors.ROLE_EMPTY.number)
        if request.name in self._roles:
            raise error_by_number(errors.ROLE_ALREADY_EXIST.number)
        self._set_role(request.name, Role(name=request.name.encode()))
        return b""

    def delete_role(self, request: rpc_pb2.AuthRoleDeleteRequest) -> bytes:
        """This also revokes the role from all users. Raises INVALID_AUTH_MGMT, ROLE_NOT_FOUND."""
        if self.is_enabled and request.role == ROOT:
            raise error_by_number(errors.INVALID_AUTH_MGMT.number)
        self._role(request.role)
        del self._roles[request.role]
        for name, user in sorted(self._users.items()):
            if request.role in user.roles:
                user.roles.remove(request.role)
                self._note(_USER + name.encode())
        self._changed(_ROLE + request.role.encode())
        return b""

    def grant_permission(self, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> bytes:
        """Raises PERMISSION_NOT_GIVEN, INVALID_AUTH_MGMT, ROLE_NOT_FOUND."""
        if not request.HasField("perm"):
            raise error_by_number(errors.PERMISSION_NOT_GIVEN.number)
        key, range_end = request.perm.key, request.perm.range_end
        if not key or (range_end and range_end != OPEN_END and range_end <= key):
            raise error_by_number(errors.INVALID_AUTH_MGMT.number)
        role = self._role(request.name)
        permissions = [p for p in role.keyPermission if (p.key, p.range_end) != (key, range_end)]
        permissions.append(request.perm)
        permissions.sort(key=lambda permission: permission.key)
        self._set_role(request.name, Role(name=role.name, keyPermission=permissions))
        return b""

    def revoke_permission(self, request: rpc_pb2.AuthRoleRevokePermissionRequest) -> bytes:
        """Raises ROLE_NOT_FOUND, PERMISSION_NOT_GRANTED."""
        role = self._role(request.role)
        others = [p for p in role.keyPermission if (p.key, p.range_end) != (request.key, request.range_end)]
        if len(others) == len(role.keyPermission):
            raise error_by_number(errors.PERMISSION_NOT_GRANTED.number)
        self._set_role(request.role, Role(name=role.name, keyPermission=others))
        return b""

    def _user(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise error_by_number(errors.USER_NOT_FOUND.number)
        return user

    def _role(self, name: str) -> Role:
        role = self._roles.get(name)
        if role is None:
            raise error_by_number(errors.ROLE_NOT_FOUND.number)
        return role

    def _set_user(self, name: str, user: User, has_new_password: bool = False) -> None:
        self._users[name] = user
        if has_new_password:
            self._credentials[name] = self.revision + 1
        self._changed(_USER + name.encode())

    def _set_role(self, name: str, role: Role) -> None:
        self._roles[name] = role
        self._changed(_ROLE + name.encode())

    def _changed(self, item: bytes) -> None:
        self.revision += 1
        self._rights.clear()
        self._note(item)
        self._note(_SETTINGS)

    def _note(self, item: bytes) -> None:
        self._dirty.add(item)
        self.effects.append(item + (self._value(item) or b""))

    # --- reads --------------------------------------------------------------------------------
    def status(self, _request: rpc_pb2.AuthStatusRequest) -> bytes:
        """The body of the AuthStatusResponse."""
        return wire.varint_field(2, self.is_enabled) + wire.varint_field(3, self.revision)

    def get_user(self, request: rpc_pb2.AuthUserGetRequest) -> bytes:
        """The body of the AuthUserGetResponse. Raises USER_NOT_FOUND."""
        return wire.repeated_bytes_field(2, [role.encode() for role in self._user(request.name).roles])

    def list_users(self, _request: rpc_pb2.AuthUserListRequest) -> bytes:
        """The body of the AuthUserListResponse."""
        return wire.repeated_bytes_field(2, [name.encode() for name in sorted(self._users)])

    def get_role(self, request: rpc_pb2.AuthRoleGetRequest) -> bytes:
        """The body of the AuthRoleGetResponse. Raises ROLE_NOT_FOUND."""
        permissions = self._role(request.role).keyPermission
        everything = Permission(permType=Permission.READWRITE, range_end=OPEN_END)
        found = [everything] if request.role == ROOT else permissions
        return wire.repeated_bytes_field(2, [permission.SerializeToString() for permission in found])

    def list_roles(self, _request: rpc_pb2.AuthRoleListRequest) -> bytes:
        """The body of the AuthRoleListResponse."""
        return wire.repeated_bytes_field(2, [name.encode() for name in sorted(self._roles)])

    def get_credentials(self, name: str) -> bytes:
        """Encoded `Credentials`, also if there is no such user."""
        user = self._users.get(name, User())
        credentials = Credentials(
            is_enabled=self.is_enabled,
            exists=name in self._users,
            has_password=bool(user.password),
            password_hash=user.password,
            credentials=self.credentials(name),
            auth_revision=self.revision,
            secret=self._secret,
        )
        return encode_auth(credentials)

    # --- etcd's files -------------------------------------------------------------------------
    def messages(self) -> tuple[list[User], list[Role]]:
        """All users and roles, as etcd stores them."""
        return list(self._users.values()), list(self._roles.values())

    def adopt(
        self, users: Iterable[User], roles: Iterable[Role], revision: int, is_enabled: bool, secret: bytes
    ) -> None:
        """Import an etcd's users and roles into a fresh machine. That cluster's tokens are not valid here."""
        assert self.revision == FIRST_REVISION, f"users are there already, at revision {self.revision}"
        self.revision = max(revision, FIRST_REVISION)
        self.is_enabled = is_enabled
        self._secret = secret if is_enabled else b""
        self._note(_SETTINGS)
        for user in users:
            name = user.name.decode()
            self._users[name] = user
            self._credentials[name] = self.revision
            self._note(_USER + user.name)
        for role in roles:
            self._roles[role.name.decode()] = role
            self._note(_ROLE + role.name)

    # --- the tables ---------------------------------------------------------------------------
    def _value(self, item: bytes) -> bytes | None:
        kind, name = item[:1], item[1:].decode()
        if kind == _SETTINGS:
            return _HEAD.pack(self.is_enabled, self.revision) + self._secret
        if kind == _ROLE:
            role = self._roles.get(name)
            return None if role is None else role.SerializeToString()
        user = self._users.get(name)
        return None if user is None else _CREDENTIALS.pack(self._credentials[name]) + user.SerializeToString()

    def take_items(self) -> list[StateItem]:
        """What changed since the last call, sorted for determinism."""
        items = [StateItem(PART, item, self._value(item)) for item in sorted(self._dirty)]
        self._dirty.clear()
        return items

    def restore(self, items: list[StateItem]) -> None:
        """Load everything from the tables."""
        for _, key, value in items:
            if value is None:
                continue
            kind, name = key[:1], key[1:].decode()
            if kind == _SETTINGS:
                self.is_enabled, self.revision = _HEAD.unpack_from(value)
                self._secret = value[_HEAD.size :]
            elif kind == _ROLE:
                self._roles[name] = Role.FromString(value)
            else:
                (self._credentials[name],) = _CREDENTIALS.unpack_from(value)
                self._users[name] = User.FromString(value[_CREDENTIALS.size :])


def _password(hashed: str) -> bytes:
    """Decode the bcrypt hash, which is sent in base64 as in etcd."""
    try:
        return base64.b64decode(hashed, validate=True)
    except binascii.Error:
        raise error_by_number(errors.MALFORMED_REQUEST.number) from None
