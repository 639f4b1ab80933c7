"""`etcray history restore KEY@REVISION`: an old value as a new write.

The write is a transaction that compares the key's newest revision with the one that was looked at, so
that a change in between is never overwritten: the command then says so and has done nothing.
"""

from __future__ import annotations

import os
from typing import Any

from etcray.cli.client_options import ClientOptions
from etcray.cli.history.sql import QueryOptions, ask
from etcray.client import Client, Delete, ModRevision, Put
from etcray.errors import CommandFailedError, OptionsError
from etcray.sql.values import text_of


def restore(key_at_revision: str, at: ClientOptions, *, dry_run: bool, delete: bool) -> None:
    """Raises OptionsError, CommandFailedError if the key changed meanwhile, or EtcrayError."""
    key, revision = parse(key_at_revision)
    with at.client() as client:
        value = _value_at(client, key, revision)
        if value is None and not delete:
            raise CommandFailedError(
                f"{text_of(key)} did not exist at revision {revision}; use --delete to delete it"
            )
        now = client.get(key)
        done = {"key": text_of(key), "from_revision": revision, "deleted": value is None}
        if dry_run:
            _print_result({**done, "dry_run": True}, value, at, "would be")
            return
        seen = now.mod_revision if now is not None else 0
        operation: Put | Delete = Delete(key) if value is None else Put(key, value)
        result = client.txn().compare(ModRevision(key) == seen).then(operation).commit()
        if not result.succeeded:
            raise CommandFailedError(
                f"{text_of(key)} was modified concurrently after revision {seen}: nothing was written. "
                "Check it with `etcray log`, then retry"
            )
        _print_result({**done, "revision": result.revision}, value, at, "is")


def parse(text: str) -> tuple[bytes, int]:
    """Parse KEY@REVISION; the key may contain @. Raises OptionsError."""
    key, separator, revision = text.rpartition("@")
    if not separator or not key or not revision.isdecimal() or int(revision) < 1:
        raise OptionsError(f"expected KEY@REVISION, such as /config/size@42, not {text!r}")
    return os.fsencode(key), int(revision)


def _value_at(client: Client, key: bytes, revision: int) -> bytes | None:
    query_options = QueryOptions(stale=False, rows_max=1, timeout_seconds=client.timeout)
    rows = ask(client, f"SELECT value FROM kv_at({revision}) WHERE key = ?", [key], query_options).fetchall()
    if rows and rows[0][0] is None:
        raise CommandFailedError(
            f"the value of {text_of(key)} at revision {revision} was erased or redacted: nothing was written"
        )
    return bytes(rows[0][0]) if rows else None


def _print_result(done: dict[str, Any], value: bytes | None, at: ClientOptions, verb: str) -> None:
    what = (
        "deleted"
        if value is None
        else f"its value at revision {done['from_revision']}: {text_of(value)[:200]}"
    )
    shown = {**done, "value": None if value is None else text_of(value)}
    at.answer(shown, [f"{done['key']} {verb} {what}"])
