"""`etcray log` with a range or a filter: prints the rows of the table function `change_log`."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.cli.history import moments
from etcray.cli.history.key_log import ROWS_MAX, field_lines, texts_json
from etcray.cli.history.sql import QueryOptions, ask, warn_of_gaps
from etcray.cli.output import print_json
from etcray.errors import OptionsError
from etcray.sql.values import json_value, text_of
from etcray.support.terminal import say
from etcray_storage.field_changes import Field
from etcray_storage.query.views.change_log import CATEGORIES

_INDENT = " " * 12


class Filters(NamedTuple):
    """The arguments of `change_log` that are lists, each separated by commas."""

    namespaces: str
    kinds: str
    managers: str
    show: str


def log(
    key: str | None,
    at: ClientOptions,
    span: tuple[moments.Moment | None, moments.Moment | None],
    filters: Filters,
    *,
    prefix: bool,
    limit: int,
    full: bool,
    stale: bool,
) -> None:
    """Raises OptionsError or EtcrayError."""
    if unknown := {name.strip() for name in filters.show.split(",")} - {*CATEGORIES, "all", ""}:
        raise OptionsError(f"--show takes {', '.join(CATEGORIES)} or all, not {min(unknown)!r}")
    given = {"since": span[0], "until": span[1], **filters._asdict(), "newest": limit, "whole": full}
    given["prefix" if prefix else "one_key"] = None if key is None else os.fsencode(key)
    arguments = {name: value for name, value in given.items() if value is not None}
    query = "FROM change_log(" + ", ".join(f'"{name}" := ${name}' for name in arguments) + ")"
    with at.client() as client:
        result = ask(client, query, arguments, QueryOptions(stale, ROWS_MAX, client.timeout))
    rows = result.arrow().to_pylist()
    hidden = [row for row in rows if row["entry"] == "hidden"]
    entries = [row for row in rows if row["entry"] != "hidden"]
    if at.json:
        counts = {row["category"]: row["changes"] for row in hidden}
        print_json({"revision": result.revision, "entries": list(map(_json, entries)), "hidden": counts})
    else:
        for line in (line for row in entries for line in _lines(row)):
            say(line)
        sys.stdout.flush()
        count = sum(row["entry"] == "change" for row in entries)
        begin = "the beginning" if span[0] is None else moments.text_of(span[0])
        say(
            f"{count:,} change{'' if count == 1 else 's'} from {begin} to {moments.text_of(span[1])}",
            sys.stderr,
        )
        for row in hidden:
            option = f" (--show {row['category']})" if row["category"] in CATEGORIES else ""
            say(f"hidden: {row['changes']:,} {row['note']}{option}", sys.stderr)
    warn_of_gaps(result)


def _lines(row: Mapping[str, Any]) -> Iterator[str]:
    if row["entry"] != "change":
        yield f"-------- {row['entry']}: {row['note']}"
        return
    moment = row["committed_at"].isoformat(sep=" ", timespec="milliseconds")
    what = text_of(row["key"])
    if row["kind"]:
        what = f"{row['kind']} {'/'.join(filter(None, (row['namespace'], row['name'])))}"
    late = " (late)" if row["time_source"] == "late" else ""
    by = f"  by {row['manager']}" if row["manager"] else "  (manager unknown)" if row["kind"] else ""
    yield f"{row['mod_revision']:>8}  {moment}{late}  {row['action']}  {what}{by}"
    for field in row["fields"]:
        yield from (_INDENT + line for line in field_lines(Field(**field)))
    if row["note"]:
        yield f"{_INDENT}({row['note']})"


def _json(row: dict[str, Any]) -> dict[str, Any]:
    if row["entry"] != "change":
        return {name: row[name] for name in ("entry", "mod_revision", "note")}
    own = {name: value for name, value in row.items() if name not in ("key_text", "category", "changes")}
    return dict(json_value(own | texts_json(row, "key")))
