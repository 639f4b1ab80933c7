# etcray: pure
"""The table function `change_log`, which `etcray log` and the console show.

Its rows are changes in the order of their revisions, notes where something is missing or has a doubtful time,
and the numbers of the changes that it hides. So it needs no warnings of its own.

The macro passes its arguments to `query.changes.search` as JSON, and gets the rows back as JSON. Only times
are handled here, because DuckDB knows the query's time zone.
"""

from __future__ import annotations

import json
from typing import Final

from etcray_storage.lineage import ALL_REVISIONS, NO_TIME_MS

SEARCH_FUNCTION: Final = "search_changes"

SHOWN_BY_DEFAULT: Final = 5_000
"""The most changes that are shown if `newest` is not given."""

RESUME_AT_NEWEST: Final = f"0:{ALL_REVISIONS}:"
"""As `resume`, this begins a search without checking that the history has the names in its filters."""

CATEGORIES: Final = {
    "events": "of Events",
    "leases": "of Leases",
    "endpoints": "that a controller made to Endpoints or EndpointSlices",
    "status": "of status or bookkeeping alone",
    "initial": "that only give the values at which the kept history begins",
    "etcray": "of etcray's own keys, under /etcray/",
}
"""The changes that are hidden unless `show` names them."""

HIDDEN_NOTES: Final = {
    **CATEGORIES,
    "no_manager": "whose manager is unknown",
    "earlier": "before those that are shown",
    "other_group": "of another kind with that name: {}",
}

_TEXTS: Final = (
    "entry", "time_source", "key", "action", "kind", "namespace", "name", "manager", "note", "category",
    "full_kind", "uid", "owner_uid",
)  # fmt: skip
_ROW: Final = {
    **dict.fromkeys(_TEXTS, "VARCHAR"),
    **dict.fromkeys(("mod_revision", "time_ms", "changes", "after_ms", "before_ms"), "BIGINT"),
    "fields": [{**dict.fromkeys(("path", "change", "old", "new"), "VARCHAR"), "lines": ["VARCHAR"]}],
}
_LAST_TIME: Final = "TIMESTAMPTZ '9999-01-01 00:00:00+00'"


def no_revision(number: int, newest: int) -> str:
    return f"{number} is no revision: the newest is {newest}. Write a time as 12:13 or '2026-12-20 12:13'"


def _revision(bound: str, default: int) -> str:
    return f"coalesce(try_cast({bound}::VARCHAR AS BIGINT), {default})"


def _time_ms(bound: str, default: int) -> str:
    """A number is a revision, also as text; anything else is a time."""
    text = f"CASE WHEN try_cast({bound}::VARCHAR AS BIGINT) IS NULL THEN {bound}::VARCHAR END"
    moment = f"CASE WHEN {text} IS NOT NULL THEN least({text}::TIMESTAMPTZ, {_LAST_TIME}) END"
    return f"coalesce(epoch_ms({moment}), {default})"


def _bytes(name: str) -> str:
    return f"CASE WHEN typeof({name}) = 'BLOB' THEN {name}::BLOB ELSE encode({name}::VARCHAR) END"


def _clock(ms: str) -> str:
    moment = f"make_timestamptz(CASE WHEN abs({ms}) < {NO_TIME_MS} THEN {ms} END * 1000)"
    return rf"regexp_replace(strftime({moment}, '%Y-%m-%d %H:%M:%S%z'), '([-+]\d\d)$', '\1:00')"


_REQUEST: Final = f"""json_object(
    'after', {_revision("since", 0)}, 'through', {_revision("until", ALL_REVISIONS)},
    'since_ms', {_time_ms("since", -NO_TIME_MS)}, 'until_ms', {_time_ms("until", NO_TIME_MS)},
    'prefix', base64({_bytes("prefix")}), 'key', base64({_bytes("one_key")}),
    'namespaces', namespaces::VARCHAR, 'kinds', kinds::VARCHAR, 'managers', managers::VARCHAR,
    'show', "show"::VARCHAR, 'newest', newest::BIGINT, 'whole', whole::BOOLEAN, 'resume', resume::VARCHAR,
    'names', "names"::BOOLEAN)::VARCHAR"""

MACRO: Final = f"""CREATE MACRO change_log(since := NULL, until := NULL, prefix := NULL, one_key := NULL,
        namespaces := NULL, kinds := NULL, managers := NULL, "show" := NULL, newest := NULL, whole := false,
        resume := NULL, "names" := false) AS TABLE
    SELECT entry, mod_revision, make_timestamptz(time_ms * 1000) AS committed_at, time_source, key,
        try(decode(key)) AS key_text, action, kind, namespace, name, manager, fields,
        note || CASE WHEN span IS NULL THEN '' WHEN entry = 'late' THEN ', and were committed ' || span
            ELSE ' (' || span || ')' END AS note,
        category, changes, full_kind, uid, owner_uid
    FROM (SELECT * REPLACE (from_base64(key) AS key),
              coalesce('between ' || {_clock("after_ms")} || ' and ', 'before ')
                  || {_clock("before_ms")} AS span
          FROM (SELECT unnest(json_transform(line, '{json.dumps(_ROW)}'))
                FROM (SELECT unnest(string_split({SEARCH_FUNCTION}({_REQUEST}), chr(10))) AS line)))
    ORDER BY entry = 'hidden', category, mod_revision NULLS LAST, entry = 'change', entry, key, name, note"""
"""A parameter must not be named like a column, which it would hide."""
