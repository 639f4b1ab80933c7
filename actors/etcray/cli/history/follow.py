"""`etcray log --follow PREFIX`: the changes under a prefix, oldest first, and then as they happen."""

from __future__ import annotations

import os
import sys
from datetime import datetime
from typing import Any

from etcray.cli.client_options import ClientOptions
from etcray.cli.history.key_log import changed_fields, key_condition, log_json, log_line, shown_value
from etcray.cli.history.moments import Moment
from etcray.cli.history.sql import warn_of_gaps
from etcray.cli.interrupts import until_interrupted
from etcray.cli.output import print_json
from etcray.client import Change, Client, HistoryGapError
from etcray.errors import CommandFailedError, OptionsError
from etcray.support.terminal import say


def follow(
    prefix: str, at: ClientOptions, *, since: Moment | None, limit: int, full: bool, stale: bool
) -> None:
    """Print changes until interrupted. Raises OptionsError, CommandFailedError or EtcrayError."""
    if stale:
        raise OptionsError("--stale cannot be used with --follow")
    if limit and since is not None:
        raise OptionsError("with --follow, --limit cannot be used with --since")
    key = os.fsencode(prefix)
    with until_interrupted(), at.client() as client:
        if isinstance(since, datetime):
            warn_of_gaps(found := client.sql("SELECT revision_at(?)", [since]))
            since = int(found.fetchall()[0][0])
        try:
            for change in client.changes(key, since=_start(client, key, limit) if since is None else since):
                _print(change, at, full)
        except HistoryGapError as error:
            raise CommandFailedError(
                f"the history lacks changes of revisions {error.first_revision} to {error.last_revision}: "
                f"they were pruned, or lost in a gap. To skip them, use --since {error.last_revision}"
            ) from error


def _start(client: Client, prefix: bytes, limit: int) -> int:
    """The revision to follow from: just before the newest `limit` changes (0: all), but after the last
    gap."""
    ((after_gaps,),) = client.sql("SELECT coalesce(max(last_revision) + 1, 0) FROM gaps")
    since = 0
    if limit:
        condition, parameters = key_condition(prefix, prefix=True)
        newest = f"SELECT mod_revision FROM history WHERE {condition} ORDER BY 1 DESC LIMIT {limit}"
        ((since,),) = client.sql(f"SELECT coalesce(min(mod_revision) - 1, 0) FROM ({newest})", parameters)
    if since < after_gaps:
        say(f"Warning: the history is complete only after revision {after_gaps}; starting there", sys.stderr)
    return int(max(since, after_gaps))


def _print(change: Change, at: ClientOptions, full: bool) -> None:
    row: dict[str, Any] = {
        "mod_revision": change.revision,
        "sub_revision": change.sub_revision,
        "committed_at": change.committed_at,
        "op": "delete" if change.is_delete else "put",
        "key": change.key,
        "version": change.version,
        "lease": change.lease,
        "author": change.author,
        "lease_expired": change.lease_expired,
        "value": change.value,
    }
    if at.json:
        row["previous_value"] = change.previous_value
        row["previous_mod_revision"] = change.previous_revision or None
        print_json({**log_json(row), "ends_revision": change.ends_revision})
    else:
        line = log_line(row, with_key=True, full=full)
        if change.previous_revision:
            line += changed_fields(change.previous_value, change.value, full=full) or (
                f"  (was: {shown_value(change.previous_value, change.previous_revision, full=full)})"
            )
        say(line)
    sys.stdout.flush()
