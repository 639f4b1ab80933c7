# etcray: pure
"""The table function `change_log`, which `etcray log` and the console show.

Its rows are changes in the order of their revisions, notes where something is missing or has a doubtful time,
and the numbers of the changes that it hides. So it needs no warnings of its own.

A change is in a range of times if it may have been committed then. That includes late changes that arrived
afterwards, and those from a wrong clock.

The steps are ordered by their cost. Keys and times are filtered first, then kinds and namespaces, which need
the beginning of one value for each key. Only the newest `COMPARED_MAX` changes that remain are decoded.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from etcray_storage.history.rows import Gap
from etcray_storage.lineage import ALL_REVISIONS, IMPORT_MARKER, NO_TIME_MS
from etcray_storage.mvcc.rows import LATE_AUTHOR
from etcray_storage.query.syntax.sql_tokens import literal
from etcray_storage.query.views.kubernetes_view import ENTRIES, FIELD_MANAGER, objects
from etcray_storage.timeline import Timeline

COMPARED_MAX: Final = 5_000
"""Decoding and comparing a large Kubernetes object takes up to 2 ms."""

CATEGORIES: Final = {
    "events": "of Events",
    "leases": "of Leases",
    "status": "of status or bookkeeping alone",
    "initial": "from before the history began",
}
"""The changes that are hidden unless `show` names them."""

_HIDDEN: Final = {
    **CATEGORIES,
    "no_manager": "whose manager is unknown",
    "earlier": "before those that are shown",
    "not_compared": f"before the newest {COMPARED_MAX:,}: narrow the range to see them",
}

_FIELDS: Final = (
    '[{"path": "VARCHAR", "change": "VARCHAR", "old": "VARCHAR", "new": "VARCHAR", "lines": ["VARCHAR"]}]'
)
_UNREADABLE: Final = "dropped, redacted, erased or encrypted"
_LAST_TIME: Final = "TIMESTAMPTZ '9999-01-01 00:00:00+00'"


def _revision(bound: str, default: int) -> str:
    return f"coalesce(try_cast({bound}::VARCHAR AS BIGINT), {default})"


def _time_ms(bound: str, default: int) -> str:
    """A number is a revision, also as text; anything else is a time."""
    text = f"CASE WHEN try_cast({bound}::VARCHAR AS BIGINT) IS NULL THEN {bound}::VARCHAR END"
    moment = f"CASE WHEN {text} IS NOT NULL THEN least({text}::TIMESTAMPTZ, {_LAST_TIME}) END"
    return f"coalesce(epoch_ms({moment}), {default})"


def _bytes(name: str) -> str:
    return f"CASE WHEN typeof({name}) = 'BLOB' THEN {name}::BLOB ELSE encode({name}::VARCHAR) END"


def _names(text: str) -> str:
    return (
        f"list_filter(regexp_split_to_array(coalesce({text}::VARCHAR, ''), '\\s*,\\s*'), lambda n: n <> '')"
    )


_SHOWN: Final = f"""list_transform({_names('"show"')}, lambda n:
    CASE WHEN n IN {(*CATEGORIES, "all")} THEN n
    ELSE error('cannot show ' || n || ': use {", ".join(CATEGORIES)} or all') END)"""

MACRO: Final = f"""CREATE MACRO change_log(since := NULL, until := NULL, prefix := NULL, one_key := NULL,
        namespaces := NULL, kinds := NULL, managers := NULL, "show" := NULL, newest := NULL, whole := false)
    AS TABLE FROM store.change_log({_revision("since", 0)}, {_revision("until", ALL_REVISIONS)},
        {_time_ms("since", -NO_TIME_MS)}, {_time_ms("until", NO_TIME_MS)},
        {_bytes("prefix")}, {_bytes("one_key")},
        {_names("namespaces")}, {_names("lower(kinds)")}, {_names("managers")}, {_SHOWN},
        coalesce(nullif(newest::BIGINT, 0), {COMPARED_MAX}), whole::BOOLEAN)"""
"""A parameter must not be named like a column of the inner macro, which it would hide."""


def _accepts(names: str, values: str) -> str:
    """A filter accepts what it names, or all if it names nothing, except what it names after a `!`."""
    wanted = f"list_filter({names}, lambda n: n[1] <> '!')"
    return f"""(len({wanted}) = 0 OR list_has_any({wanted}, {values}))
        AND NOT list_has_any({names}, list_transform({values}, lambda n: '!' || n))"""


def _doubts(gaps: Sequence[tuple[Gap, int, int]], timeline: Timeline) -> Iterator[tuple[object, ...]]:
    """Rows of the entry, its revisions, the times between which it lies, and its note."""
    for gap, first_ms, end_ms in gaps:
        if gap.first <= 2:
            note = f"the history begins at revision {gap.last + 1}: earlier changes are missing"
        else:
            note = f"revisions {gap.first} to {gap.last} are missing, except each key's last change"
        yield "gap", gap.first, gap.last + 1, first_ms, end_ms, note
    for late in timeline.late:
        yield "late", *late, "the changes marked late have the time of their arrival at this copy"
    for one in timeline.suspects:
        for span in one.unknown_times:
            yield "clock", one.first, one.last, span.after_ms, span.before_ms, one.reason
    for span in timeline.restores:
        yield "gap", None, None, span.after_ms, span.before_ms, span.reason


def _values(rows: Iterator[tuple[object, ...]]) -> str:
    def cell(value: object) -> str:
        return literal(value) if isinstance(value, str) else f"{'NULL' if value is None else value}::BIGINT"

    return ", ".join(f"({', '.join(map(cell, row))})" for row in (("", 0, 0, 0, 0, ""), *rows))


def _clock(ms: str) -> str:
    moment = f"make_timestamptz(CASE WHEN abs({ms}) < {NO_TIME_MS} THEN {ms} END * 1000)"
    return f"strftime({moment}, '%Y-%m-%d %H:%M:%S')"


def _selected(gaps: Sequence[tuple[Gap, int, int]], timeline: Timeline) -> str:
    """The changes that the filters on keys, times, kinds and namespaces select, without their values."""
    begins = max((gap.last + 1 for gap, _, _ in gaps if gap.first <= 2), default=0)
    is_late = f"author = decode(unhex('{LATE_AUTHOR.encode().hex()}'))"
    late = " OR ".join(
        f"main BETWEEN {one.first} AND {one.last} AND {one.after_ms} < p_until_ms" for one in timeline.late
    )
    doubtful = f" OR {is_late} AND time_ms >= p_since_ms AND ({late})" if late else ""
    doubtful += "".join(
        f" OR main BETWEEN {one.first} AND {one.last} AND {one.before_ms} > p_since_ms "
        f"AND {one.after_ms} < p_until_ms"
        for one in timeline.suspects
    )
    of_objects = objects("(FROM store.rows SEMI JOIN in_range USING (key))")
    plurals = "[lower(kind), lower(kind) || 's', lower(kind) || 'es', lower(kind)[:-2] || 'ies']"
    return f"""doubts AS (
        FROM (VALUES {_values(_doubts(gaps, timeline))})
            AS d(entry, first_main, last_main, after_ms, before_ms, note)
        WHERE entry <> '' AND after_ms < p_until_ms AND before_ms >= p_since_ms
            AND coalesce(last_main > p_after AND first_main <= p_through,
                p_since_ms > -{NO_TIME_MS} OR p_until_ms < {NO_TIME_MS})),
    in_range AS MATERIALIZED (
        SELECT key, key_text, main, tombstone, version FROM store.rows
        WHERE main > p_after AND main <= p_through AND (time_ms BETWEEN p_since_ms AND p_until_ms{doubtful})
            AND key <> unhex('{IMPORT_MARKER.hex()}') AND (p_key IS NULL OR key = p_key)
            AND (p_prefix IS NULL OR key[:octet_length(p_prefix)] = p_prefix)),
    selected AS MATERIALIZED (
        SELECT * EXCLUDE (category),
            CASE WHEN NOT list_has_any(p_shown, [category, 'all']) THEN category END AS hidden
        FROM (SELECT *, CASE WHEN main < {begins} THEN 'initial'
                  WHEN list_has_any(p_kinds, {plurals}) OR p_key IS NOT NULL THEN NULL
                  WHEN kind = 'Event' THEN 'events'
                  WHEN kind = 'Lease' OR contains(key_text, '/masterleases/') AND is_object THEN 'leases'
                  END AS category
              FROM (SELECT in_range.*, kind, namespace, o.key IS NOT NULL AS is_object,
                        CASE WHEN is_object THEN regexp_extract(in_range.key_text, '[^/]*$') END AS name
                    FROM in_range LEFT JOIN ({of_objects}) AS o ON o.key = in_range.key))
        WHERE {_accepts("p_kinds", plurals)}
            AND {_accepts("p_namespaces", "[CASE WHEN kind = 'Namespace' THEN name ELSE namespace END]")})"""


def _compared(history_columns: str) -> str:
    """The newest of these, each compared with the newest earlier value that the history has."""
    old = "coalesce(encode(previous_object::VARCHAR), before_value)"
    new = "CASE WHEN NOT tombstone THEN coalesce(encode(object::VARCHAR), value) END"
    return f"""wanted AS MATERIALIZED (
        FROM selected WHERE hidden IS NULL ORDER BY main DESC, key DESC LIMIT {COMPARED_MAX}),
    pairs AS MATERIALIZED (
        SELECT w.*, CASE WHEN w.version <> 1 AND NOT b.tombstone THEN b.main END AS before_main,
            CASE WHEN NOT w.tombstone AND before_main IS NOT NULL THEN w.version - b.version - 1 END AS missed
        FROM wanted AS w ASOF LEFT JOIN
            (SELECT key, main, version, tombstone FROM store.rows SEMI JOIN wanted USING (key)) AS b
            ON w.key = b.key AND w.main > b.main),
    sides AS (
        SELECT pairs.*, mod_revision, committed_at, time_source, author, lease_expired, value, before_value,
            CASE WHEN is_object THEN value_json END AS object,
            CASE WHEN is_object THEN store.value_json(before_value, before_main, before_decoded)
                END AS previous_object
        FROM pairs
        JOIN (SELECT {history_columns} FROM (FROM store.rows SEMI JOIN pairs USING (key, main))) AS own
            ON own.key = pairs.key AND own.mod_revision = pairs.main
        LEFT JOIN (SELECT key AS before_key, main AS found_main, value AS before_value,
                       decoded AS before_decoded
                   FROM store.rows SEMI JOIN (SELECT key, before_main AS main FROM pairs) USING (key, main))
            ON before_key = pairs.key AND found_main = before_main),
    explained AS (
        SELECT *, CASE WHEN NOT tombstone AND (value IS NULL OR is_object AND object IS NULL)
                    THEN 'the value is {_UNREADABLE}'
                WHEN version = 1 OR tombstone THEN NULL
                WHEN before_main IS NULL THEN 'the previous value is not in the history'
                WHEN before_value IS NULL OR is_object AND previous_object IS NULL
                    THEN 'the previous value is {_UNREADABLE}' END AS unknown
        FROM sides),
    compared AS MATERIALIZED (
        SELECT * EXCLUDE (value, before_value, object, previous_object, entries, previous_entries),
            CASE WHEN missed > 0 THEN NULL WHEN is_object THEN {FIELD_MANAGER} ELSE nullif(author, '')
                END AS manager,
            CASE WHEN unknown IS NULL AND NOT (is_object AND tombstone AND previous_object IS NULL)
                    AND (p_whole OR NOT is_object OR version > 1)
                THEN compare_values({old}, {new}, is_object, p_whole)::JSON END AS found
        FROM (SELECT *, {ENTRIES} FROM explained)),
    judged AS MATERIALIZED (
        SELECT *, row_number() OVER (PARTITION BY reason ORDER BY main DESC, key DESC) AS from_end,
            coalesce(reason, CASE WHEN from_end > p_newest THEN 'earlier' END) AS why_hidden
        FROM (SELECT *, CASE
                  WHEN (found->>'is_status') = 'true' AND NOT list_has_any(p_shown, ['status', 'all'])
                  THEN 'status' WHEN NOT is_accepted THEN 'no_manager' END AS reason
              FROM (SELECT *, {_accepts("p_managers", "[manager]")} AS is_accepted FROM compared)
              WHERE is_accepted OR manager IS NULL))"""


def inner_macro(gaps: Sequence[tuple[Gap, int, int]], timeline: Timeline, history_columns: str) -> str:
    """`gaps` come with their spans of time. `history_columns` selects those of `history` from the rows."""
    notes = " ".join(f"WHEN '{name}' THEN {literal(text)}" for name, text in _HIDDEN.items())
    return f"""CREATE MACRO store.change_log(p_after, p_through, p_since_ms, p_until_ms, p_prefix, p_key,
        p_namespaces, p_kinds, p_managers, p_shown, p_newest, p_whole) AS TABLE
    WITH {_selected(gaps, timeline)}, {_compared(history_columns)},
    shown AS (FROM judged WHERE why_hidden IS NULL),
    marks AS (
        SELECT entry, note, after_ms, before_ms, coalesce(first_main,
            (SELECT min(main) FROM shown WHERE epoch_ms(committed_at) >= before_ms)) AS place
        FROM doubts WHERE entry = 'gap'
        UNION ALL SELECT entry, note, min(after_ms), max(before_ms), min(main)
        FROM doubts JOIN shown ON main BETWEEN first_main AND last_main
        WHERE entry = 'clock' OR entry = 'late' AND time_source = 'late' GROUP BY entry, note, first_main),
    counts AS (
        SELECT hidden AS category, count(*) AS changes FROM selected WHERE hidden IS NOT NULL GROUP BY ALL
        UNION ALL SELECT why_hidden, count(*) FROM judged WHERE why_hidden IS NOT NULL GROUP BY ALL
        UNION ALL SELECT 'not_compared', count(*) - {COMPARED_MAX} FROM selected WHERE hidden IS NULL)
    FROM (
        SELECT 'change' AS entry, mod_revision, committed_at, time_source, key, key_text,
            CASE WHEN lease_expired THEN 'expired' WHEN tombstone THEN 'deleted'
                WHEN version = 1 THEN 'created' ELSE 'changed' END AS action,
            kind, namespace, name, manager,
            coalesce(json_transform(found->'fields', '{_FIELDS}'), []) AS fields,
            nullif(concat_ws('; ', unknown,
                CASE WHEN missed > 0 THEN 'compared across a gap; missing versions: ' || missed END,
                CASE WHEN (found->>'more') <> '0' THEN (found->>'more') || ' more fields' END,
                CASE WHEN json_array_length(found, 'fields') = 0 AND version > 1 THEN
                    CASE WHEN is_object THEN 'only bookkeeping changed' ELSE 'the same value again' END
                END), '') AS note,
            NULL::VARCHAR AS category, NULL::BIGINT AS changes
        FROM shown
        UNION ALL BY NAME
        SELECT entry, place AS mod_revision, note || CASE WHEN entry = 'clock' OR span IS NULL THEN ''
            WHEN entry = 'late' THEN ', and were committed ' || span ELSE ' (' || span || ')' END AS note
        FROM (SELECT *, coalesce('between ' || {_clock("after_ms")} || ' and ', 'before ')
                  || {_clock("before_ms")} AS span FROM marks)
        UNION ALL BY NAME
        SELECT 'hidden' AS entry, category, changes,
            if(changes = 1, 'change ', 'changes ') || CASE category {notes} END AS note
        FROM counts WHERE changes > 0)
    ORDER BY entry = 'hidden', mod_revision NULLS LAST, entry = 'change', entry, key, category"""
