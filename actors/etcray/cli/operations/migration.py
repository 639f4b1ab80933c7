"""The output of `etcray migrate`. The work is done by the package `etcray.addons.migration`."""

from __future__ import annotations

import sys
from typing import Final

import typer

from etcray.addons.migration import REVISION_GAP_MAX
from etcray.addons.migration.migrator import Migration, Status, Verified
from etcray.cli.interrupts import CutShort, interruptible
from etcray.cli.output import print_json
from etcray.client import Client
from etcray.support.terminal import say

EXIT_NOT_VERIFIED: Final = 3

_HOW_TO_MOVE: Final = """to move the clients:
  1. stop the clients of the source
  2. wait until the last line here says that they can move
  3. end this command with Ctrl-C
  4. start the clients with the new endpoints: {}"""
_NO_USERS: Final = "users and roles are not copied: create them with `etcray user` and `etcray role`"
_NOT_VERIFIED: Final = (
    "Error: the target is not verified against the source's latest state. Before you move clients, stop them "
    "and run the migration again"
)


class Display:
    """Prints a status when it differs from the previous one."""

    def __init__(self, endpoints: str, *, once: bool, as_json: bool) -> None:
        self._endpoints = endpoints
        self._once = once
        self._as_json = as_json
        self._last: Status | None = None
        self._was_verified = False
        self._movable_at = 0
        """The revision at which clients can move, according to the last line printed; otherwise 0."""

    def can_move(self, revision: int) -> bool:
        return self._movable_at == revision != 0

    def report(self, message: str) -> None:
        self._movable_at = 0
        say(message, sys.stderr if self._as_json else None)
        sys.stdout.flush()

    def on_status(self, status: Status) -> bool:
        """Returns whether the command is done."""
        if status != self._last or status.can_move != self.can_move(status.revision):
            if self._as_json:
                print_json(_as_json(status))
            else:
                self._print(status)
                sys.stdout.flush()
        self._last, self._movable_at = status, status.revision if status.can_move else 0
        return self._once and status.verified is not None

    def _print(self, status: Status) -> None:
        verified, last = status.verified, self._last
        if verified is None:
            if last is None or last.revision != status.revision or last.verified is not None:
                say(f"caught up to revision {status.revision} of the source, not verified yet")
            return
        if last is None or last.verified != verified:
            say(_describe(verified, status.target_revision))
        if not self._was_verified and not self._once:
            say(_HOW_TO_MOVE.format(self._endpoints))
        self._was_verified = True
        if status.can_move:
            say(f"clients can be moved now: the source is still at revision {status.revision}")
        else:
            say("the source has changed since: clients cannot move yet")


def _describe(verified: Verified, target_revision: int) -> str:
    counts = f"{verified.keys:,} keys and {len(verified.leases):,} leases"
    lines = [f"verified at revision {verified.revision} of the source: {counts} are equal"]
    if not verified.same_revisions:
        lines.append(
            f"  revisions differ (the target is at {target_revision}): restart the clients, so that they "
            "read all keys again"
        )
    elif verified.other_versions:
        lines.append(f"  revisions are the same; {verified.other_versions:,} keys have a lower version")
    else:
        lines.append("  revisions and versions are the same")
    return "\n".join(lines)


def _as_json(status: Status) -> dict[str, object]:
    verified = status.verified
    return {
        "revision": status.revision,
        "target_revision": status.target_revision,
        "revisions_are_alike": status.same_revisions,
        "verified": verified is not None,
        "keys": None if verified is None else verified.keys,
        "leases": None if verified is None else len(verified.leases),
        "clients_can_move": status.can_move,
    }


def run(
    source: Client,
    target: Client,
    *,
    overwrite: bool,
    once: bool,
    as_json: bool,
    allow_lower_revision: bool = False,
    max_revision_gap: int = REVISION_GAP_MAX,
    replays_all: bool = False,
) -> None:
    """Migrate until Ctrl-C, or with `once` until the first verification. It succeeds only if the clients can
    move then. Raises CommandFailedError."""
    display = Display(", ".join(target.endpoints), once=once, as_json=as_json)
    migration = Migration(
        source,
        target,
        display.report,
        keep_revisions=not allow_lower_revision,
        revision_gap_max=max_revision_gap,
        replays_all=replays_all,
    )
    try:
        with interruptible(), source, target, migration:
            if migration.source_has_users():
                display.report(_NO_USERS)
            migration.copy(overwrite=overwrite)
            migration.follow(display.on_status)
    except CutShort:
        if once:
            say(_NOT_VERIFIED, sys.stderr)
            raise
    if not display.can_move(migration.revision):
        say(_NOT_VERIFIED, sys.stderr)
        raise typer.Exit(EXIT_NOT_VERIFIED)
