# Made from aio/auth.py by .build/blocking_client.py: edit that, and run this.
"""The blocking client's methods for users and roles."""

from __future__ import annotations

from etcray.client import users
from etcray.client.generated.caller import Caller
from etcray.client.users import AuthStatus, Right, Role, User
from etcray.client.values import Data
from etcray_storage.proto import rpc_pb2


class Auth:
    """The client's `auth` attribute. When authentication is enabled, changes require the role `root`; other
    users may read their own user and roles."""

    def __init__(self, client: Caller) -> None:
        self._client = client

    def enable(self) -> None:
        """Enable authentication. Requires a user `root` with the role `root`."""
        self._client._call(users.change("AuthEnable", rpc_pb2.AuthEnableRequest()))

    def disable(self) -> None:
        self._client._call(users.change("AuthDisable", rpc_pb2.AuthDisableRequest()))

    def status(self) -> AuthStatus:
        return self._client._call(users.status())

    def token(self) -> str:
        """The client's auth token, as for HTTP's `Authorization` header. Empty if authentication is disabled
        or the client has no user."""
        if (identity := self._client._identity) is not None:
            identity.forget_disabled()
            identity.forget_inherited()
        token = self._client._repeat(self._client._channels.token, writes=False)
        return token[0][1] if token else ""

    def add_user(self, name: str, password: str | None = None) -> None:
        """A user without a password authenticates only by a certificate with this common name."""
        self._client._call(users.add_user(name, password))

    def delete_user(self, name: str) -> None:
        self._client._call(users.change("UserDelete", rpc_pb2.AuthUserDeleteRequest(name=name)))

    def change_password(self, name: str, password: str) -> None:
        """If this is the client's own user, the client switches to the new password."""
        request = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password)
        self._client._call(users.change("UserChangePassword", request))
        identity = self._client._identity
        if identity is not None and identity.user == name:
            identity.set_password(password)

    def user(self, name: str) -> User:
        return self._client._call(users.user(name))

    def users(self) -> tuple[str, ...]:
        """The names of all users."""
        return self._client._call(users.users())

    def grant_role(self, user: str, role: str) -> None:
        request = rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)
        self._client._call(users.change("UserGrantRole", request))

    def revoke_role(self, user: str, role: str) -> None:
        request = rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)
        self._client._call(users.change("UserRevokeRole", request))

    def add_role(self, name: str) -> None:
        self._client._call(users.change("RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name)))

    def delete_role(self, name: str) -> None:
        """Also revokes it from all users."""
        self._client._call(users.change("RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=name)))

    def role(self, name: str) -> Role:
        return self._client._call(users.role(name))

    def roles(self) -> tuple[str, ...]:
        """The names of all roles."""
        return self._client._call(users.roles())

    def grant_permission(
        self,
        role: str,
        right: Right,
        key: Data,
        range_end: Data | None = None,
        *,
        prefix: bool = False,
        from_key: bool = False,
    ) -> None:
        """Grant access to a key, a range (`range_end` is exclusive), a prefix, or all keys from `key` on.
        Replaces the role's permission on exactly that range."""
        self._client._call(
            users.grant_permission(role, right, key, range_end, prefix=prefix, from_key=from_key)
        )

    def revoke_permission(
        self,
        role: str,
        key: Data,
        range_end: Data | None = None,
        *,
        prefix: bool = False,
        from_key: bool = False,
    ) -> None:
        """The key range must match the grant exactly."""
        self._client._call(users.revoke_permission(role, key, range_end, prefix=prefix, from_key=from_key))
