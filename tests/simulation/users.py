"""Somebody whose rights change, and who is never served by older ones than he has seen.

Each round has a key and a role of its own. Once every step of giving the rights is answered, he must be
served; once the answer that took them away is there, he must not. A round ends without a verdict as soon as a
step's fate is unknown: a command of a gateway that died may still be on its way.
"""

from __future__ import annotations

from typing import Any

from etcray.gateway.dispatch.proposals import Result
from etcray_storage import errors
from etcray_storage.proto import auth_pb2
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import AuthEnable, CommandKind, ReadKind, encode_auth
from tests.consistency.history import Put
from tests.simulation.clients import Client

ANN = "ann"


class Warden(Client):
    """Turns authentication on, and is both who gives rights and who has them."""

    def _run(self) -> None:
        world = self._world
        is_on, number = False, 0
        while not self.is_stopping:
            if is_on:
                number += 1
                self._do_round(b"w%d" % number, f"role{number}")
            else:
                is_on = self._turn_on()
            world.sleep(world.rng.random() * 2 * self.think_seconds)

    def _turn_on(self) -> bool:
        """Tried until the last step is done, whatever became of the others."""
        self._manage(CommandKind.USER_ADD, rpc.AuthUserAddRequest(name="root"))
        self._manage(CommandKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="root", role="root"))
        self._manage(CommandKind.USER_ADD, rpc.AuthUserAddRequest(name=ANN))
        enable = encode_auth(AuthEnable(b"secret"))
        settled = self._ask(lambda gateway, ticket: gateway.command(CommandKind.AUTH_ENABLE, enable, ticket))
        return settled is not None and settled.error is None

    def _do_round(self, key: bytes, role: str) -> None:
        permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=key)
        steps: tuple[tuple[CommandKind, Any], ...] = (
            (CommandKind.ROLE_ADD, rpc.AuthRoleAddRequest(name=role)),
            (
                CommandKind.ROLE_GRANT_PERMISSION,
                rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission),
            ),
            (CommandKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=ANN, role=role)),
        )
        if all(self._manage(kind, message) for kind, message in steps):
            self._must_be(0, key)
            if self._manage(CommandKind.ROLE_DELETE, rpc.AuthRoleDeleteRequest(role=role)):
                self._must_be(errors.PERMISSION_DENIED.number, key)

    def _manage(self, kind: CommandKind, message: Any) -> bool:
        """Whether it is done."""
        data = message.SerializeToString()
        settled = self._ask(lambda gateway, ticket: gateway.command(kind, data, ticket))
        return settled is not None and settled.error is None

    def _must_be(self, expected: int, key: bytes) -> None:
        """What he is told, if he is told anything certain."""
        value = self._value()
        put = rpc.PutRequest(key=key, value=value).SerializeToString()
        read = rpc.RangeRequest(key=key).SerializeToString()
        answers: list[Result | None] = [
            self._ask(lambda gateway, ticket: gateway.read(ReadKind.KEY, read, False, ticket, ANN)),
            self._recorded(
                Put(key, value), lambda gateway, ticket: gateway.command(CommandKind.PUT, put, ticket, ANN)
            ),
        ]
        for settled in answers:
            number = 0 if settled is None or settled.error is None else settled.error.number
            if settled is not None and number in (0, errors.PERMISSION_DENIED.number):
                self._record.counts["refused" if number else "allowed"] += 1
                assert number == expected, f"{key!r} was answered with {number}, not {expected}"
