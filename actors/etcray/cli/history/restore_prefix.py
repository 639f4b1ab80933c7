"""`etcray history restore PREFIX@WHEN`: shows the client's plan, asks, and applies it."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final

import typer

from etcray.cli.client_options import ClientOptions
from etcray.cli.history.key_log import texts_json
from etcray.client import EtcrayError, RestoreConflictError, RestorePlan
from etcray.client.restoring import incomplete
from etcray.errors import CommandFailedError
from etcray.sql.values import json_value, text_of
from etcray.support.shell import shell_word
from etcray.support.terminal import say
from etcray_storage.errors import REQUEST_TOO_LARGE, TOO_MANY_OPS

KEYS_SHOWN_MAX: Final = 10
"""The preview names this many keys of each kind, unless it is a dry run."""

_HEADINGS: Final = {
    "put": "to put",
    "delete": "to delete",
    "expired": "not brought back, because the TTL has ended since",
    "leased": "left alone, because of a lease then or now",
    "own": "of etcray's own objects left alone",
}


def restore(
    plan: RestorePlan, prefix: bytes, at: ClientOptions, *, dry_run: bool, yes: bool, partial: bool
) -> None:
    """Raises CommandFailedError or EtcrayError. Keys that are left different are a failure, unless `partial`
    or the answer on a terminal accepts them."""
    keys: dict[str, Sequence[bytes]] = {
        "put": [one.key for one in plan.writes if one.value is not None],
        "delete": [one.key for one in plan.writes if one.value is None],
        "expired": plan.expired_keys,
        "leased": plan.leased_keys,
        "own": plan.own_keys,
    }
    preview = list(_preview(plan, prefix, keys, None if dry_run else KEYS_SHOWN_MAX, at))
    done = {**_as_json(plan, prefix, keys), "dry_run": dry_run} if at.json else {}
    left = plan.leased_keys + plan.own_keys
    is_accepted = partial or dry_run
    if dry_run or not plan.writes:
        at.answer({**done, "revision": plan.undo_revision}, preview)
    else:
        for line in preview:
            say(line, sys.stderr)
        if not yes:
            _confirm(len(left))
            is_accepted = True
        revision = _apply(plan, prefix, at)
        undo = command(prefix, plan.undo_revision, at)
        at.answer(
            {**done, "revision": revision}, [f"Restored {_count(plan.restored)}. To undo this, run: {undo}"]
        )
    if left and not is_accepted:
        raise CommandFailedError(
            f"{incomplete(left).message}. To accept that, add --partial, or restore such a key by its name"
        )


def _confirm(left: int) -> None:
    question = f"Restore these keys, and leave {_count(left)} different?" if left else "Restore these keys?"
    if not (sys.stdin.isatty() and typer.confirm(question, err=True)):
        raise CommandFailedError("nothing was written. Confirm on a terminal, or add --yes")


def _apply(plan: RestorePlan, prefix: bytes, at: ClientOptions) -> int:
    again = command(prefix, plan.revision, at)
    try:
        return plan.apply(partial=True)
    except RestoreConflictError as error:
        raise CommandFailedError(f"{error.message}. For a new preview, run: {again}") from error
    except (EtcrayError, KeyboardInterrupt) as error:
        if isinstance(error, EtcrayError) and error.message in (
            TOO_MANY_OPS.message,
            REQUEST_TOO_LARGE.message,
        ):
            raise CommandFailedError(
                f"{error.message}. To finish, run this with a lower --batch-keys: {again}"
            ) from error
        progress = f"{plan.restored:,} of {_count(len(plan.writes))}"
        say(f"The restore stopped after at least {progress}. To finish, run: {again}", sys.stderr)
        raise


def _preview(
    plan: RestorePlan, prefix: bytes, keys: dict[str, Sequence[bytes]], most: int | None, at: ClientOptions
) -> Iterator[str]:
    yield f"{text_of(prefix) or 'All keys'} from revision {plan.undo_revision} back to {plan.revision}:"
    for kind, own in keys.items():
        if own:
            yield f"{_count(len(own))} {_HEADINGS[kind]}:"
            yield from (f"    {text_of(key)}" for key in own[:most])
        if most is not None and len(own) > most:
            yield f"    and {len(own) - most:,} more; --dry-run lists all"
    if plan.revision <= 1 and plan.writes:
        yield "The whole store was still empty then."
    if not plan.writes:
        yield "There is nothing to write."
    elif plan.is_atomic:
        yield "The restore is one transaction."
    else:
        yield "The restore is not atomic: other clients can see it partly done."
        yield f"If it is interrupted, finish it with: {command(prefix, plan.revision, at)}"


def _as_json(plan: RestorePlan, prefix: bytes, keys: dict[str, Sequence[bytes]]) -> dict[str, Any]:
    return {
        "prefix": text_of(prefix),
        "from_revision": plan.revision,
        "undo_revision": plan.undo_revision,
        "atomic": plan.is_atomic,
        **{kind: [json_value(texts_json({"key": key}, "key")) for key in own] for kind, own in keys.items()},
    }


def command(prefix: bytes, revision: int, at: ClientOptions) -> str:
    """It names the revision, because an age such as 10m would mean a later state."""
    target = shell_word(b"%b@%d" % (prefix, revision))
    return f"etcray history restore{at.repeated} --prefix {'-- ' if prefix.startswith(b'-') else ''}{target}"


def _count(keys: int) -> str:
    return f"{keys:,} key{'' if keys == 1 else 's'}"
