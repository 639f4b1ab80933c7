"""`etcray history restore KEY@REVISION`: an old value as a new write.

The write is a transaction that compares the key's newest revision with the one that was looked at, so
that a change in between is never overwritten: the command then says so and has done nothing.
"""

from __future__ import annotations

import os
from contextlib import suppress
from datetime import datetime
from typing import Any, Final, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.cli.history.moments import Moment, parse_range
from etcray.cli.history.sql import QueryOptions, ask
from etcray.cli.output import expiry_json, expiry_text
from etcray.client import Client, Delete, ModRevision, Put
from etcray.client.generated.restore import known_revision
from etcray.client.restoring import NOW_MS
from etcray.errors import CommandFailedError, OptionsError
from etcray.sql.values import text_of
from etcray_storage.kubernetes.masking import is_secret
from etcray_storage.protocol import deadlines

_PREFIX_ADVICE: Final = "--prefix restores the keys that begin with it"


class _Past(NamedTuple):
    value: bytes | None
    """None if the key did not exist, or has expired."""
    lease: int = 0
    has_expired: bool = False


def restore(
    client: Client, key: bytes, moment: Moment, at: ClientOptions, *, dry_run: bool, delete: bool
) -> None:
    """Raises CommandFailedError if the key changed meanwhile, or EtcrayError."""
    keys = "key = $key", {"key": key}
    revision = moment if isinstance(moment, int) else known_revision(client, keys, moment, client.timeout)
    value, lease, has_expired = _past(client, key, revision)
    deadline = lease if deadlines.is_deadline(lease) else 0
    now = client.get(key)
    if has_expired and not delete:
        advice = "`etcray log` shows its value" if now is None else "use --delete to delete the key"
        raise CommandFailedError(
            f"the entry {text_of(key)} of revision {revision} expired at {expiry_text(lease)}; {advice}"
        )
    if value is None and not delete:
        advice = _PREFIX_ADVICE if now is None else "use --delete to delete it"
        raise CommandFailedError(f"the key {text_of(key)} did not exist at revision {revision}; {advice}")
    done: dict[str, Any] = {"key": text_of(key), "from_revision": revision, "deleted": value is None}
    if dry_run:
        done["dry_run"] = True
    else:
        done["revision"] = _write(client, key, value, deadline, now.mod_revision if now is not None else 0)
    if value is None and now is None:
        told = f"there is no key {text_of(key)} to delete; {_PREFIX_ADVICE}"
        at.answer({**done, "value": None}, [told])
    else:
        _print_result(done, key, value, lease, at, "would be" if dry_run else "is")


def parse(text: str, *, may_be_empty: bool = False) -> tuple[bytes, Moment]:
    """Parse KEY@REVISION or KEY@TIME; the key may contain @. Raises OptionsError."""
    key, separator, when = text.rpartition("@")
    with suppress(OptionsError):
        if separator and (key or may_be_empty) and (moment := parse_range(when, None, datetime.now())[0]):
            return os.fsencode(key), moment
    raise OptionsError(
        f"expected KEY@REVISION or KEY@TIME, such as /config/size@42 or /config/@10m, not {text!r}"
    )


def _write(client: Client, key: bytes, value: bytes | None, deadline: int, seen: int) -> int:
    operation: Put | Delete = Delete(key) if value is None else Put(key, value, lease=deadline)
    result = client.txn().compare(ModRevision(key) == seen).then(operation).commit()
    if not result.succeeded:
        raise CommandFailedError(
            f"{text_of(key)} was modified concurrently after revision {seen}: nothing was written. "
            "Check it with `etcray log`, then retry"
        )
    return result.revision


def _past(client: Client, key: bytes, revision: int) -> _Past:
    query_options = QueryOptions(stale=False, rows_max=1, timeout_seconds=client.timeout, show_secrets=True)
    query = f"SELECT value, lease, {NOW_MS} FROM kv_at({revision}) WHERE key = ?"
    rows = ask(client, query, [key], query_options).fetchall()
    if not rows:
        return _Past(None)
    value, lease, now_ms = rows[0]
    if deadlines.has_passed(lease, now_ms):
        return _Past(None, lease, has_expired=True)
    if value is None:
        raise CommandFailedError(
            f"the value of {text_of(key)} at revision {revision} was erased or redacted: nothing was written"
        )
    return _Past(bytes(value), lease)


def _print_result(
    done: dict[str, Any], key: bytes, value: bytes | None, lease: int, at: ClientOptions, verb: str
) -> None:
    what = "deleted"
    if value is not None:
        text = " (a Secret, which is not shown)" if is_secret(key, value) else f": {text_of(value)[:200]}"
        what = f"restored to its value at revision {done['from_revision']}{text}"
    shown = {**done, "value": None if value is None else text_of(value)}
    lines = [f"{done['key']} {verb} {what}"]
    if value is not None and deadlines.is_deadline(lease):
        shown |= expiry_json(lease)
        lines.append(f"It expires at {expiry_text(lease)}, as it did then.")
    elif value is not None and lease:
        lines.append("It had a lease then. Without one, it does not expire.")
    at.answer(shown, lines)
