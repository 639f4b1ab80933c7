"""`etcray user`, `role` and `auth`: they print what etcdctl prints."""

from __future__ import annotations

import os
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer
from typer.core import TyperCommand

from etcray.cli.client_options import ClientOptions
from etcray.cli.option_classes import Commands, Options
from etcray.errors import OptionsError

if TYPE_CHECKING:
    from etcray.client import Permission
    from etcray.client import Role as FoundRole

OPEN_END: Final = b"\0"


class Right(StrEnum):
    """The permission types of etcdctl."""

    READ = "read"
    WRITE = "write"
    READWRITE = "readwrite"


User = Annotated[str, typer.Argument(metavar="USER", show_default=False)]
Role = Annotated[str, typer.Argument(metavar="ROLE", show_default=False)]
Key = Annotated[str, typer.Argument(metavar="KEY", show_default=False)]
EndKey = Annotated[
    str | None, typer.Argument(metavar="ENDKEY", help="End of the key range (exclusive).", show_default=False)
]
Interactive = Annotated[
    bool,
    typer.Option(
        "--interactive/--no-interactive",
        help="Prompt for the password; with --interactive=false, read it from standard input.",
    ),
]

user_app = Commands(help="Manage users.", no_args_is_help=True)
role_app = Commands(help="Manage roles and their key permissions.", no_args_is_help=True)
auth_app = Commands(help="Enable or disable authentication.", no_args_is_help=True)

app = Commands()
app.add_typer(user_app, name="user")
app.add_typer(role_app, name="role")
app.add_typer(auth_app, name="auth")


class AsksForPassword(TyperCommand):
    """A command that also accepts Go's spelling `--interactive=false`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        written = {"--interactive=false": "--no-interactive", "--interactive=true": "--interactive"}
        return super().parse_args(ctx, [written.get(word, word) for word in args])


@user_app.command(cls=AsksForPassword)
def add(
    user: Annotated[
        str,
        typer.Argument(
            metavar="USER",
            help="User name, or USER:PASSWORD (briefly visible to other local users).",
            show_default=False,
        ),
    ],
    interactive: Interactive = True,
    new_user_password: Annotated[
        str | None,
        typer.Option(
            "--new-user-password",
            help="Password of the new user (briefly visible to other local users).",
            show_default=False,
        ),
    ] = None,
    no_password: Annotated[
        bool,
        typer.Option(
            "--no-password",
            help="Create a user who authenticates only by a client certificate with this common name.",
        ),
    ] = False,
    *,
    at: ClientOptions,
) -> None:
    """Add a user. Prompts for the password."""
    from etcray.cli import passwords

    passwords.hide(new_user_password or "")
    name, password = passwords.parted(user)
    if not name:
        raise OptionsError("empty user name is not allowed")
    password = password if new_user_password is None else new_user_password
    if not no_password and password is None:
        password = passwords.of_new(name, is_interactive=interactive)
    with at.client() as client:
        client.auth.add_user(name, None if no_password else password)
    at.answer({"user": name, "created": True}, [f"User {name} created"])


@user_app.command()
def delete(user: User, *, at: ClientOptions) -> None:
    """Delete a user."""
    with at.client() as client:
        client.auth.delete_user(user)
    at.answer({"user": user, "deleted": True}, [f"User {user} deleted"])


@user_app.command()
def get(
    user: User,
    detail: Annotated[bool, typer.Option("--detail", help="Also show the permissions of each role.")] = False,
    *,
    at: ClientOptions,
) -> None:
    """Show a user's roles."""
    with at.client() as client:
        found = client.auth.user(user)
        roles = [client.auth.role(name) for name in found.roles] if detail else []
    permissions = {"permissions": {role.name: _permissions_json(role) for role in roles}} if detail else {}
    lines = [f"User: {user}"] if detail else [f"User: {user}", " ".join(["Roles:", *found.roles])]
    at.answer(
        {"user": user, "roles": found.roles, **permissions},
        [*lines, *(line for role in roles for line in ("", *_role_lines(role)))],
    )


@user_app.command(name="list")
def list_users(*, at: ClientOptions) -> None:
    """List all users."""
    with at.client() as client:
        names = client.auth.users()
    at.answer({"users": names}, names)


@user_app.command(cls=AsksForPassword)
def passwd(user: User, interactive: Interactive = True, *, at: ClientOptions) -> None:
    """Change a user's password. Prompts for the new one."""
    from etcray.cli import passwords

    password = passwords.of_new(user, is_interactive=interactive)
    with at.client() as client:
        client.auth.change_password(user, password)
    at.answer({"user": user, "changed": True}, ["Password updated"])


@user_app.command(name="grant-role")
def grant_role(user: User, role: Role, *, at: ClientOptions) -> None:
    """Grant a role to a user."""
    with at.client() as client:
        client.auth.grant_role(user, role)
    at.answer({"user": user, "role": role, "granted": True}, [f"Role {role} is granted to user {user}"])


@user_app.command(name="revoke-role")
def revoke_role(user: User, role: Role, *, at: ClientOptions) -> None:
    """Revoke a role from a user."""
    with at.client() as client:
        client.auth.revoke_role(user, role)
    at.answer({"user": user, "role": role, "granted": False}, [f"Role {role} is revoked from user {user}"])


# --- roles ------------------------------------------------------------------------------------


@role_app.command(name="add")
def add_role(role: Role, *, at: ClientOptions) -> None:
    """Add a role."""
    with at.client() as client:
        client.auth.add_role(role)
    at.answer({"role": role, "created": True}, [f"Role {role} created"])


@role_app.command(name="delete")
def delete_role(role: Role, *, at: ClientOptions) -> None:
    """Delete a role and revoke it from all users."""
    with at.client() as client:
        client.auth.delete_role(role)
    at.answer({"role": role, "deleted": True}, [f"Role {role} deleted"])


@role_app.command(name="get")
def get_role(role: Role, *, at: ClientOptions) -> None:
    """Show a role's permissions."""
    with at.client() as client:
        found = client.auth.role(role)
    at.answer({"role": role, "permissions": _permissions_json(found)}, _role_lines(found))


@role_app.command(name="list")
def list_roles(*, at: ClientOptions) -> None:
    """List all roles."""
    with at.client() as client:
        names = client.auth.roles()
    at.answer({"roles": names}, names)


@dataclass(frozen=True)
class Keys(Options):
    """Options that extend a permission from one key to a range."""

    prefix: Annotated[bool, typer.Option("--prefix", help="All keys that start with KEY.")] = False
    from_key: Annotated[bool, typer.Option("--from-key", help="All keys greater than or equal to KEY.")] = (
        False
    )

    def interval(self, key: str, end: str | None) -> tuple[bytes, bytes]:
        """The permission's key range. An empty key stands for the smallest one. Raises OptionsError."""
        from etcray.client.values import key_interval

        start, last = (None if text is None else os.fsencode(text) for text in (key, end))
        try:
            found = key_interval(start or b"", last, prefix=self.prefix, from_key=self.from_key)
        except ValueError as error:
            raise OptionsError("ENDKEY, --prefix and --from-key are mutually exclusive") from error
        return found[0] or b"\0", found[1]


@role_app.command(name="grant-permission")
def grant_permission(
    role: Role,
    right: Annotated[Right, typer.Argument(case_sensitive=False, show_default=False)],
    key: Key,
    endkey: EndKey = None,
    *,
    keys: Keys,
    at: ClientOptions,
) -> None:
    """Grant a role permission to read or write a key or a range of keys."""
    start, end = keys.interval(key, endkey)
    with at.client() as client:
        client.auth.grant_permission(role, right.value, start, end or None)
    at.answer({"role": role, "granted": True}, [f"Role {role} updated"])


@role_app.command(name="revoke-permission")
def revoke_permission(role: Role, key: Key, endkey: EndKey = None, *, keys: Keys, at: ClientOptions) -> None:
    """Revoke a permission. The key range must match the grant exactly."""
    start, end = keys.interval(key, endkey)
    with at.client() as client:
        client.auth.revoke_permission(role, start, end or None)
    given = os.fsencode(key)
    what = b"range " + _range(given, end) if end else b"key " + given
    line = b"Permission of %s is revoked from role %s" % (what, os.fsencode(role))
    at.answer({"role": role, "granted": False}, [line])


def _role_lines(role: FoundRole) -> list[str | bytes]:
    lines: list[str | bytes] = [f"Role {role.name}"]
    for title, rights in (("KV Read:", ("read", "readwrite")), ("KV Write:", ("write", "readwrite"))):
        lines.append(title)
        lines += [b"\t" + _keys(one) for one in role.permissions if one.right in rights]
    return lines


def _keys(permission: Permission) -> bytes:
    from etcray.client.values import prefix_end

    key, end = permission.key, permission.range_end
    if not end:
        return key
    return _range(key, end) + (b" (prefix %s)" % key if prefix_end(key) == end else b"")


def _range(key: bytes, end: bytes) -> bytes:
    return b"[%s, <open ended>" % key if end == OPEN_END else b"[%s, %s)" % (key, end)


def _permissions_json(role: FoundRole) -> list[dict[str, Any]]:
    from etcray.cli.output import bytes_json

    return [
        {"right": one.right, **bytes_json("key", one.key), **bytes_json("range_end", one.range_end)}
        for one in role.permissions
    ]


# --- enabling auth ----------------------------------------------------------------------------


@auth_app.command()
def enable(*, at: ClientOptions) -> None:
    """Enable authentication. Requires a user named root, who has all permissions."""
    from etcray.client import PreconditionError
    from etcray_storage.errors import ROOT_ROLE_NOT_EXIST

    with at.client() as client:
        try:
            client.auth.enable()
        except PreconditionError as error:
            if error.message != ROOT_ROLE_NOT_EXIST.message:
                raise
            # The user exists, and only lacks the role.
            if "root" not in client.auth.roles():
                client.auth.add_role("root")
            client.auth.grant_role("root", "root")
            client.auth.enable()
    at.answer({"enabled": True}, ["Authentication Enabled"])


@auth_app.command()
def disable(*, at: ClientOptions) -> None:
    """Disable authentication: every client may then do everything."""
    with at.client() as client:
        client.auth.disable()
    at.answer({"enabled": False}, ["Authentication Disabled"])


@auth_app.command()
def status(*, at: ClientOptions) -> None:
    """Show whether authentication is enabled."""
    with at.client() as client:
        found = client.auth.status()
    state = str(found.is_enabled).lower()
    at.answer(
        {"enabled": found.is_enabled, "auth_revision": found.auth_revision},
        [f"Authentication Status: {state}", f"AuthRevision: {found.auth_revision}"],
    )
