"""`etcray log KEY` and `etcray diff FROM TO`."""

from __future__ import annotations

import difflib
import itertools
import json
import os
import sys
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from etcray.cli.client_options import ClientOptions
from etcray.cli.history.moments import Moment
from etcray.cli.history.pages import Queries, Row
from etcray.cli.history.sql import ask
from etcray.cli.history.subjects import Subject, key_condition, shown_condition
from etcray.cli.output import expiry_text, print_json
from etcray.client.restoring import about_keys
from etcray.errors import OptionsError
from etcray.sql.values import json_value, text_of
from etcray.support.terminal import say
from etcray_storage.kubernetes import MAGIC, object_json
from etcray_storage.kubernetes.masking import masked_pair
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.own_keys import OWN_PREFIX, hides_own_keys
from etcray_storage.query.changes.field_changes import Field, compare
from etcray_storage.query.views.change_log import CATEGORIES, no_revision

VALUE_CHARACTERS: Final = 60
"""How many characters of a value are shown without --values."""
FIELD_CHARACTERS: Final = 100
"""How many characters of a changed field are shown in a line of `log KEY`."""
ERASED: Final = "(erased)"
OWN_KEYS_HIDDEN: Final = f"hidden: changes {CATEGORIES['etcray']} (--show etcray)"

_LOG_SIZES: Final = """SELECT mod_revision AS position, octet_length(value) AS size
    FROM history WHERE {condition} ORDER BY mod_revision DESC, sub_revision DESC"""
_LOG: Final = """SELECT mod_revision, sub_revision, committed_at, op, key, version, lease, author, value,
    lease_expired, time_source
    FROM history WHERE {condition} AND mod_revision BETWEEN ? AND ?
    ORDER BY mod_revision DESC, sub_revision DESC"""

_MANAGERS: Final = """SELECT mod_revision, field_manager, previous_object, object FROM kubernetes_history
    WHERE key = ? AND mod_revision BETWEEN ? AND ?"""

_DIFF_KEYS: Final = "SELECT key, change FROM {changes} ORDER BY key"
_DIFF_SIZES: Final = """SELECT key AS position,
    coalesce(octet_length(old_value), 0) + coalesce(octet_length(new_value), 0) AS size
    FROM {changes} ORDER BY key"""
_DIFF: Final = """SELECT key, change, old_value, new_value, old_mod_revision, new_mod_revision
    FROM {changes} AND key BETWEEN ? AND ? ORDER BY key"""


class Display(NamedTuple):
    """How `log` shows values on screen."""

    full: bool
    show_secrets: bool

    def pair(self, key: bytes, old: bytes | None, new: bytes | None) -> tuple[bytes | None, bytes | None]:
        """Two versions of a key, as far as they may be shown."""
        return (old, new) if self.show_secrets else masked_pair(key, old, new)


def log(subject: Subject, at: ClientOptions, display: Display, *, limit: int, stale: bool) -> None:
    """Every change of a key, or of all keys with a prefix, the newest first."""
    assert subject.key is not None, "objects are shown in a timeline"
    condition, parameters = shown_condition(subject.key, prefix=subject.is_prefix)
    newest = _LOG_SIZES.format(condition=condition) + (f" LIMIT {limit}" if limit else "")
    with at.client() as client:
        queries = Queries(client, stale=stale)
        queries.warn(subject.warnings)
        sizes, revision = queries.rows(newest, parameters)
        if subject.is_prefix and hides_own_keys(subject.key) and _has_own_keys(queries):
            say(OWN_KEYS_HIDDEN, sys.stderr)
        pages = queries.pages(_LOG.format(condition=condition), parameters, sizes)
        if at.json:
            changes = [log_json(row) for rows in pages for row in rows]
            print_json({"revision": revision, "changes": changes, "warnings": queries.warnings})
            return
        for rows in pages:
            notes = {} if subject.is_prefix or display.full else _kubernetes_notes(rows, queries, display)
            for row in rows:
                _, row["value"] = display.pair(row["key"], None, row["value"])
                line = log_line(row, with_key=subject.is_prefix, full=display.full)
                say(line + notes.get(row["mod_revision"], ""))


def _has_own_keys(queries: Queries) -> bool:
    condition, parameters = key_condition(OWN_PREFIX, prefix=True)
    query = f"SELECT 1 FROM history WHERE {condition} LIMIT 1"
    return bool(ask(queries.client, query, parameters, queries.options).fetchall())


def diff(
    since: Moment,
    until: Moment | None,
    at: ClientOptions,
    *,
    prefix: str,
    stat: bool,
    stale: bool,
    show_secrets: bool,
) -> None:
    """The keys whose values differ between two revisions or times. An erased value counts as different."""
    condition, parameters = key_condition(os.fsencode(prefix), prefix=True)
    with at.client() as client:
        queries = Queries(client, stale=stale)
        first, last = _revisions(since, until, queries, condition, parameters)
        changes = f"changes({first}, {last}) WHERE {condition} AND coalesce(old_value <> new_value, true)"
        rows: Iterable[Row]
        if stat and not at.json:
            rows, _ = queries.rows(_DIFF_KEYS.format(changes=changes), parameters)
        else:
            sizes, _ = queries.rows(_DIFF_SIZES.format(changes=changes), parameters)
            pages = queries.pages(_DIFF.format(changes=changes), parameters, sizes)
            rows = itertools.chain.from_iterable(pages)
        if at.json:
            span = {"from_revision": first, "to_revision": last}
            print_json({**span, "changes": [_diff_json(row) for row in rows], "warnings": queries.warnings})
            return
        counts = _print_diff(rows, stat=stat, show_secrets=show_secrets)
    told = ", ".join(f"{counts[change]} {change}" for change in _MARKS)
    print(f"revision {first} to {last}: {told}", file=sys.stderr)


def _print_diff(rows: Iterable[Row], *, stat: bool, show_secrets: bool) -> Counter[str]:
    """Returns the number of keys with each kind of change."""
    counts: Counter[str] = Counter()
    for row in rows:
        counts[row["change"]] += 1
        if stat:
            say(_diff_head(row))
            continue
        if not show_secrets:
            row["old_value"], row["new_value"] = masked_pair(row["key"], row["old_value"], row["new_value"])
        for line in _diff_lines(row):
            say(line)
    return counts


def _revisions(
    since: Moment, until: Moment | None, queries: Queries, keys: str, bounds: list[Any]
) -> tuple[int, int]:
    first, last = (_revision(one, queries, keys, bounds) for one in (since, until))
    if until is None and first > last:
        raise OptionsError(no_revision(first, last))
    if first < 1 or last < first:
        raise OptionsError(f"FROM must be at least revision 1, and TO not before it; got {first} and {last}")
    return first, last


def _revision(moment: Moment | None, queries: Queries, keys: str, bounds: list[Any]) -> int:
    if moment is None:
        return queries.rows("SELECT 1", [])[1]
    if isinstance(moment, int):
        return moment
    query = about_keys(keys) + "SELECT revision_at(?) AS revision"
    return int(queries.rows(query, [*bounds, moment])[0][0]["revision"])


def _kubernetes_notes(rows: list[Row], queries: Queries, display: Display) -> dict[int, str]:
    """The field manager and changed fields of each revision of a Kubernetes object."""
    if not any(_kubernetes_object(row["value"], 0) for row in rows):
        return {}
    parameters = [rows[0]["key"], rows[-1]["mod_revision"], rows[0]["mod_revision"]]
    found = ask(queries.client, _MANAGERS, parameters, queries.options)  # its warnings were already given
    notes = {}
    for revision, manager, old, new in found:
        notes[revision] = f"  by {manager}" if manager else ""
        if old and new:
            shown = display.pair(rows[0]["key"], old.encode(), new.encode())
            notes[revision] += changed_fields(*shown, full=False)
    return notes


def changed_fields(old: bytes | None, new: bytes | None, *, full: bool) -> str:
    """Summarise the changed fields for a line of `log`. The result is empty unless both values are Kubernetes
    objects that are not shown in full."""
    if full or not (_kubernetes_object(old, 0) and _kubernetes_object(new, 0)):
        return ""
    compared = compare(_as_kubectl_shows(old, 0), _as_kubectl_shows(new, 0), is_object=True, whole=False)
    if compared.is_status:
        return "  status changed" if compared.fields else "  only bookkeeping changed"
    more = len(compared.fields) - 1 + compared.more
    first = _beginning(field_lines(compared.fields[0])[0].removesuffix(":"), FIELD_CHARACTERS)
    return f"  {first}, and {more} more" if more else f"  {first}"


def field_lines(field: Field) -> list[str]:
    """Format a changed field as `spec.replicas: 2 → 0`, or as its path and the lines that differ."""
    if field.lines is not None:
        return [f"{field.path}:", *(f"  {line}" for line in field.lines)] if field.path else field.lines
    if not field.path and field.change != "changed":
        return [f"+ {field.new}" if field.old is None else f"- {field.old}"]
    sides = " → ".join("(none)" if one is None else one for one in (field.old, field.new))
    path = f"{field.path} (order)".lstrip() if field.change == "reordered" else field.path
    return [f"{path}: {sides}" if path else sides]


def _kubernetes_object(value: bytes | None, revision: int | None) -> dict[str, Any] | None:
    """Built-in kinds are stored as protobuf, and custom resources as JSON. A manifest that somebody stored
    lacks the fields that the API server adds, and is shown as it is."""
    if not value or not (value.startswith(MAGIC) or b'"apiVersion"' in value):
        return None
    try:
        found = json.loads(object_json(value, revision or 0) or value)
    except (RecursionError, ValueError):  # not JSON, or beyond the limits of Python's parser
        return None
    match found:
        case {"apiVersion": str(), "kind": str(), "metadata": {"managedFields": _} | {"uid": _}}:
            return dict(found)
    return dict(found) if value.startswith(MAGIC) else None


def _as_kubectl_shows(value: bytes | None, revision: int | None, indent: int | None = None) -> bytes | None:
    """A Kubernetes object as JSON, with sorted names and without managedFields. Other values as they are."""
    found = _kubernetes_object(value, revision)
    if found is None:
        return value
    found.get("metadata", {}).pop("managedFields", None)
    return json.dumps(found, indent=indent, sort_keys=True, ensure_ascii=False).encode(errors="replace")


def log_line(row: dict[str, Any], *, with_key: bool, full: bool) -> str:
    parts = [
        f"{row['mod_revision']:>8}",
        f"{row['committed_at'].astimezone().isoformat(sep=' ', timespec='milliseconds')}",
    ]
    if row.get("time_source") in ("observed", "late"):
        parts.append("(observed)" if row["time_source"] == "observed" else "(observed late)")
    if row["author"]:
        parts.append(row["author"])
    if with_key:
        parts.append(text_of(row["key"]))
    if row["op"] == "delete":
        return "  ".join([*parts, "deleted (lease expired)" if row.get("lease_expired") else "deleted"])
    parts.append(f"v{row['version']}")
    if deadlines.is_deadline(row["lease"]):
        parts.append(f"expires {expiry_text(row['lease'])}")
    elif row["lease"]:
        parts.append(f"lease {row['lease']:x}")
    return "  ".join([*parts, shown_value(row["value"], row["mod_revision"], full=full)])


def shown_value(value: bytes | None, revision: int | None = None, *, full: bool) -> str:
    """The value of a put, for one line of `log`."""
    if not full and (found := _kubernetes_object(value, revision)):
        return str(found["kind"]).encode(errors="replace").decode()  # JSON allows half of a surrogate pair
    shown = _as_kubectl_shows(value, revision)
    text = ERASED if shown is None else text_of(shown)
    return text if full else _beginning(text)


def _beginning(text: str, most: int = VALUE_CHARACTERS) -> str:
    line = text.replace("\n", "⏎")
    return line if len(line) <= most else f"{line[: most - 1]}…"


def log_json(row: dict[str, Any]) -> dict[str, Any]:
    texts = {**texts_json(row, "key"), **texts_json(row, "value")}
    if "previous_value" not in row:
        return {**json_value({**row, **texts}), **_decoded(row, "")}
    texts |= texts_json(row, "previous_value")
    return {**json_value({**row, **texts}), **_decoded(row, ""), **_decoded(row, "previous_")}


def _diff_json(row: dict[str, Any]) -> dict[str, Any]:
    texts = {**texts_json(row, "key"), **texts_json(row, "old_value"), **texts_json(row, "new_value")}
    return {**json_value({**row, **texts}), **_decoded(row, "old_"), **_decoded(row, "new_")}


def _decoded(row: dict[str, Any], side: str) -> dict[str, Any]:
    found = _kubernetes_object(row[f"{side}value"], row[f"{side}mod_revision"])
    try:
        json.dumps(found, ensure_ascii=False).encode()
    except (RecursionError, UnicodeEncodeError):  # half of a surrogate pair cannot be printed
        return {}
    return {} if found is None else {f"{side}value_json": found}


def texts_json(row: dict[str, Any], name: str) -> dict[str, Any]:
    """A column's JSON fields, as in all commands: text if it is UTF-8, else null and the bytes in base64."""
    raw = row[name]
    try:
        return {name: None if raw is None else raw.decode()}
    except UnicodeDecodeError:
        return {name: None, f"{name}_base64": raw}


_MARKS: Final = {"added": "+", "changed": "~", "removed": "-"}


def _diff_head(row: dict[str, Any]) -> str:
    return f"{_MARKS[row['change']]} {text_of(row['key'])}"


def _diff_lines(row: dict[str, Any]) -> list[str]:
    sides = [(row[f"{side}_value"], row[f"{side}_mod_revision"]) for side in ("old", "new")]
    before, after = (_as_kubectl_shows(value, revision, indent=4) for value, revision in sides)
    if before is not None and after is not None:
        is_object = all(_kubernetes_object(*side) for side in sides)
        fields = compare(before, after, is_object=is_object, whole=True).fields
        if (is_object or fields) and all(field.path for field in fields):
            return [_diff_head(row), *(f"    {line}" for field in fields for line in field_lines(field))]
    old_erased, new_erased = ([ERASED] if value is None and revision else [] for value, revision in sides)
    lines = [*(f"- {line}" for line in old_erased), *changed_lines(before, after)]
    lines += [f"+ {line}" for line in new_erased]
    return [_diff_head(row), *(f"    {line}" for line in lines)]


def changed_lines(before: bytes | None, after: bytes | None) -> list[str]:
    """The lines that differ, each marked with - or +. Binary values may fill many screens, so only their
    sizes are shown."""
    try:
        old, new = ([] if value is None else value.decode().splitlines() for value in (before, after))
    except UnicodeDecodeError:
        sizes = {"-": before, "+": after}
        return [f"{mark} {len(value):,} bytes" for mark, value in sizes.items() if value is not None]
    # Without context; the first two lines are the names of files.
    lines = itertools.islice(difflib.unified_diff(old, new, n=0, lineterm=""), 2, None)
    return [f"{line[0]} {line[1:]}" for line in lines if line[0] != "@"]
