"""`etcray log` with a range or a filter: prints the rows of the table function `change_log`."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.cli.history import moments
from etcray.cli.history.key_log import Display, field_lines, texts_json
from etcray.cli.history.pages import ROWS_MAX
from etcray.cli.history.sql import QueryOptions, ask
from etcray.cli.history.subjects import Subject
from etcray.cli.output import print_json
from etcray.client import Client
from etcray.client.sql import SqlResult
from etcray.client.time_zone import local_time_zone
from etcray.errors import OptionsError
from etcray.sql.values import json_value, text_of
from etcray.support.terminal import say
from etcray_storage.lineage import ALL_REVISIONS, Lineage
from etcray_storage.protocol.limits import MIB
from etcray_storage.query.changes.field_changes import Field, masked_field
from etcray_storage.query.result_types import SECRETS_MASKED
from etcray_storage.query.views.change_log import CATEGORIES

TIMELINE_BYTES_MAX: Final = 256 * MIB
"""Earlier changes are only counted once the rows have this size."""

_INDENT: Final = " " * 12


class Filters(NamedTuple):
    """The arguments of `change_log` that are lists, each separated by commas."""

    namespaces: str
    kinds: str
    managers: str
    show: str


class Timeline:
    """The joined results of the steps of a search, which come newest first."""

    def __init__(self) -> None:
        self.revision = 0
        self.lineage = Lineage()
        self.changes: list[dict[str, Any]] = []
        self.counts: Counter[str] = Counter()
        self.hidden: dict[str, dict[str, Any]] = {}
        """The first row of each category."""
        self.unknown: list[str] = []
        self.warnings: list[str] = []
        self._marks: dict[str, dict[str, Any]] = {}

    def add(self, result: SqlResult) -> dict[str, Any] | None:
        """Returns the row at which to resume, if there is one."""
        more, rows = None, result.arrow().to_pylist()
        if not self.revision:
            self.revision, self.lineage = result.revision, result.lineage
            if warning := result.warning.removesuffix(SECRETS_MASKED).removesuffix("; "):  # masks are visible
                self.warnings.append(warning)
        self.changes[:0] = [row for row in rows if row["entry"] == "change"]
        for row in rows:
            match row["entry"]:
                case "more":
                    more = row
                case "hidden":
                    self.counts[row["category"]] += row["changes"]
                    self.hidden.setdefault(row["category"], row)
                case "unknown":
                    self.unknown.append(row["note"])
                case "warning":
                    self.warnings.append(row["note"])
                case "gap" | "late" | "clock" if row["mod_revision"] or row["note"] not in self._marks:
                    self._marks[row["note"]] = row
        return more

    def entries(self) -> list[dict[str, Any]]:
        return sorted(
            [*self._marks.values(), *self.changes], key=lambda row: row["mod_revision"] or ALL_REVISIONS
        )


def log(
    subject: Subject,
    at: ClientOptions,
    span: tuple[moments.Moment | None, moments.Moment | None],
    filters: Filters,
    display: Display,
    *,
    limit: int,
    stale: bool,
) -> None:
    """Raises OptionsError or EtcrayError."""
    given = {**selection(subject, filters, display), "since": span[0], "until": span[1], "newest": limit}
    with at.client() as client:
        options = QueryOptions(stale, ROWS_MAX, client.timeout, show_secrets=display.show_secrets or at.json)
        found = search(client, given, options)
    found.warnings += subject.warnings
    is_future = any(isinstance(one, int) and one > found.revision for one in span)
    if found.unknown and (is_future or not found.changes):
        raise OptionsError("\n".join(found.unknown + found.warnings))
    warnings, entries = found.unknown + found.warnings, found.entries()
    if at.json:
        gaps = [row["note"] for row in entries if row["entry"] != "change"]
        head = {"revision": found.revision, "time_zone": local_time_zone(), "warnings": warnings + gaps}
        print_json({**head, "entries": list(map(entry_json, entries)), "hidden": dict(found.counts)})
    else:
        for line in (line for row in entries for line in entry_lines(row, display)):
            say(line)
        sys.stdout.flush()
        for line in summary(found, *span):
            say(line, sys.stderr)
        if filters.managers and found.counts.keys() & CATEGORIES:
            say("the counts that name --show include the changes of all managers", sys.stderr)
    for warning in warnings:
        say(f"Warning: {warning}", sys.stderr)


def selection(subject: Subject, filters: Filters, display: Display) -> dict[str, Any]:
    """The arguments of `change_log`, without the range. Raises OptionsError."""
    if unknown := {name.strip() for name in filters.show.split(",")} - {*CATEGORIES, "all", ""}:
        raise OptionsError(f"--show takes {', '.join(CATEGORIES)} or all, not {min(unknown)!r}")
    arguments = {**filters._asdict(), "kinds": subject.objects or filters.kinds, "whole": display.full}
    arguments["prefix" if subject.is_prefix else "one_key"] = subject.key
    return arguments


def search(client: Client, arguments: dict[str, Any], options: QueryOptions) -> Timeline:
    """Each step goes further back in the range, within a timeout of its own."""
    found, size = Timeline(), 0
    arguments = {"resume": ""} | {name: value for name, value in arguments.items() if value is not None}
    query = "FROM change_log(" + ", ".join(f'"{name}" := ${name}' for name in arguments) + ")"
    while more := found.add(result := ask(client, query, arguments, options)):
        say(
            f"searched back to revision {more['mod_revision']}: {_changes(len(found.changes))} so far",
            sys.stderr,
        )
        arguments["resume"] = more["note"]
        if (size := size + result.arrow().nbytes) > TIMELINE_BYTES_MAX:
            arguments["newest"] = len(found.changes)
    return found


def _changes(count: int) -> str:
    return f"{count:,} change{'' if count == 1 else 's'}"


def summary(found: Timeline, since: moments.Moment | None, until: moments.Moment | None) -> Iterator[str]:
    begin = "the beginning" if since is None else moments.text_of(since)
    end = moments.text_of(until)
    yield f"{_changes(len(found.changes))} from {begin} to {end}; times are in {local_time_zone()}"
    for category, row in sorted(found.hidden.items()):
        option = f" (--show {category})" if category in CATEGORIES else ""
        if category == "earlier":
            is_further = row["mod_revision"] < found.changes[-1]["mod_revision"]
            option = f" (--until {row['mod_revision']})" if is_further else " (raise --limit)"
        yield f"hidden: {_changes(found.counts[category])} {row['note'].partition(' ')[2]}{option}"


def entry_lines(row: Mapping[str, Any], display: Display) -> Iterator[str]:
    if row["entry"] != "change":
        yield f"-------- {row['entry']}: {row['note']}"
        return
    moment = row["committed_at"].astimezone().isoformat(sep=" ", timespec="milliseconds")
    what = text_of(row["key"])
    if row["full_kind"]:
        what = f"{row['full_kind']} {'/'.join(filter(None, (row['namespace'], row['name'])))}"
    late = " (late)" if row["time_source"] == "late" else ""
    by = f"  by {row['manager']}" if row["manager"] else "  (manager unknown)" if row["full_kind"] else ""
    yield f"{row['mod_revision']:>8}  {moment}{late}  {row['action']}  {what}{by}"
    fields = [Field(**field) for field in row["fields"]]
    if row["full_kind"] == "Secret" and not display.show_secrets:  # a history of 0.3 masks nothing
        fields = [masked_field(field) for field in fields]
    for field in fields:
        yield from (_INDENT + line for line in field_lines(field))
    if row["note"]:
        yield f"{_INDENT}({row['note']})"


def entry_json(row: dict[str, Any]) -> dict[str, Any]:
    if row["entry"] != "change":
        return {name: row[name] for name in ("entry", "mod_revision", "note")}
    own = {name: value for name, value in row.items() if name not in ("key_text", "category", "changes")}
    own["committed_at"] = row["committed_at"].astimezone()
    return dict(json_value(own | texts_json(row, "key")))
