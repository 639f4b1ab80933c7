"""`etcray log --follow`: the changes of keys or Kubernetes objects, oldest first, and then as they happen."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import datetime
from time import sleep
from typing import Any, Final

from etcray.cli.client_options import ClientOptions
from etcray.cli.history import change_log
from etcray.cli.history.key_log import (
    OWN_KEYS_HIDDEN,
    Display,
    changed_fields,
    log_json,
    log_line,
    shown_value,
)
from etcray.cli.history.moments import Moment
from etcray.cli.history.pages import ROWS_MAX
from etcray.cli.history.sql import QueryOptions, warn_of_gaps
from etcray.cli.history.subjects import Subject, key_condition, shown_condition
from etcray.cli.interrupts import interruptible
from etcray.cli.output import print_json
from etcray.client import Change, Client, HistoryGapError
from etcray.client.errors import ExhaustedError, SqlError, UnavailableError
from etcray.client.restoring import about_keys
from etcray.errors import CommandFailedError, OptionsError
from etcray.support.terminal import say
from etcray_storage.protocol.own_keys import OWN_PREFIX, hides_own_keys
from etcray_storage.query.views.change_log import RESUME_AT_NEWEST

POLL_SECONDS: Final = 1.0
"""The pause between two searches for new changes of a timeline."""


def check_options(span: tuple[Moment | None, Moment | None], *, limit: int, stale: bool) -> None:
    """Raises OptionsError for options that cannot be used with --follow."""
    since, until = span
    if until is not None:
        raise OptionsError("--follow cannot be used with --until")
    if stale:
        raise OptionsError("--stale cannot be used with --follow")
    if limit and since is not None:
        raise OptionsError("with --follow, --limit cannot be used with --since")


def follow(
    subject: Subject,
    at: ClientOptions,
    filters: change_log.Filters,
    display: Display,
    *,
    since: Moment | None,
    limit: int,
) -> None:
    """Print changes until interrupted. Raises OptionsError, CommandFailedError or EtcrayError."""
    for warning in subject.warnings:
        say(f"Warning: {warning}", sys.stderr)
    with interruptible(is_endless=True), at.client() as client:
        if subject.objects or any(filters):
            selection = change_log.selection(subject, filters, display)
            options = QueryOptions(False, ROWS_MAX, client.timeout, display.show_secrets or at.json)
            for found in _timelines(client, selection, options, since, limit):
                _print_timeline(found, at, display)
        else:
            for change in _changes(client, subject.key or b"", since, limit):
                _print(change, at, display)


def _timelines(
    client: Client, selection: dict[str, Any], options: QueryOptions, since: Moment | None, limit: int
) -> Iterator[change_log.Timeline]:
    """Yield the timeline so far, and then each addition to it."""
    found = change_log.search(client, {**selection, "since": since, "newest": limit}, options)
    if found.unknown:
        raise OptionsError("\n".join(found.unknown + found.warnings))
    yield found
    for line in change_log.summary(found, since, None):
        say(line, sys.stderr)
    while True:
        sleep(POLL_SECONDS)
        later = {"since": found.revision, "newest": ROWS_MAX, "resume": RESUME_AT_NEWEST}
        try:
            added = change_log.search(client, {**selection, **later}, options)
        except (UnavailableError, ExhaustedError, SqlError) as error:
            if not _is_passing(error):
                raise
            continue
        if found.lineage.shared_with(added.lineage) < found.revision:
            raise CommandFailedError("the cluster was restored or replaced: run the command again")
        if skipped := added.counts["earlier"]:
            added.warnings.append(f"{skipped:,} changes after revision {found.revision} are too many to show")
        if added.revision > found.revision:
            found = added
            yield found


def _is_passing(error: UnavailableError | ExhaustedError | SqlError) -> bool:
    if isinstance(error, SqlError):
        return error.reason in ("busy", "cancelled")
    return not isinstance(error, UnavailableError) or error.is_passing


def _print_timeline(found: change_log.Timeline, at: ClientOptions, display: Display) -> None:
    for row in found.entries():
        if at.json:
            print_json(change_log.entry_json(row))
        else:
            for line in change_log.entry_lines(row, display):
                say(line)
    sys.stdout.flush()
    for warning in found.warnings:
        say(f"Warning: {warning}", sys.stderr)


def _changes(client: Client, prefix: bytes, since: Moment | None, limit: int) -> Iterator[Change]:
    if isinstance(since, datetime):
        keys, bounds = key_condition(prefix, prefix=True)
        warn_of_gaps(found := client.sql(about_keys(keys) + "SELECT revision_at(?)", [*bounds, since]))
        since = int(found.fetchall()[0][0])
    elif since is None:
        since = _start(client, prefix, limit)
    try:
        changes = client.changes(prefix, since=since)
        yield from _without_own_keys(changes) if hides_own_keys(prefix) else changes
    except HistoryGapError as error:
        raise CommandFailedError(
            f"the history lacks changes of revisions {error.first_revision} to {error.last_revision}: "
            f"they were pruned, or lost in a gap. To skip them, use --since {error.last_revision}"
        ) from error


def _without_own_keys(changes: Iterable[Change]) -> Iterator[Change]:
    """A change is held until the next one of its revision, which shows whether it is the last to be shown."""
    held, has_told = None, False
    for change in changes:
        if not change.key.startswith(OWN_PREFIX):
            if held is not None:
                yield held
            held = change
        elif not has_told:
            say(OWN_KEYS_HIDDEN, sys.stderr)
            has_told = True
        if change.ends_revision and held is not None:
            yield replace(held, ends_revision=True)
            held = None


def _start(client: Client, prefix: bytes, limit: int) -> int:
    """The revision to follow from: just before the newest `limit` changes (0: all), but after the last
    gap."""
    keys, bounds = key_condition(prefix, prefix=True)
    query = about_keys(keys) + "SELECT coalesce(max(last_revision) + 1, 0) FROM gaps"
    ((after_gaps,),) = client.sql(query, bounds)
    since = 0
    if limit:
        condition, parameters = shown_condition(prefix, prefix=True)
        newest = f"SELECT mod_revision FROM history WHERE {condition} ORDER BY 1 DESC LIMIT {limit}"
        ((since,),) = client.sql(f"SELECT coalesce(min(mod_revision) - 1, 0) FROM ({newest})", parameters)
    if since < after_gaps:
        say(f"Warning: the history is complete only after revision {after_gaps}; starting there", sys.stderr)
    return int(max(since, after_gaps))


def _print(change: Change, at: ClientOptions, display: Display) -> None:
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
        previous, row["value"] = display.pair(change.key, change.previous_value, change.value)
        line = log_line(row, with_key=True, full=display.full)
        if change.previous_revision:
            line += changed_fields(previous, row["value"], full=display.full) or (
                f"  (was: {shown_value(previous, change.previous_revision, full=display.full)})"
            )
        say(line)
    sys.stdout.flush()
