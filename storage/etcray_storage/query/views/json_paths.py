# etcray: pure
"""The macros that compare two JSON documents: `changed_paths` and `json_changes`.

They are plain SQL, so that they also work on an export, and have no subquery, so that DuckDB computes them
only for rows that need them. A macro cannot call itself. So `store.differences` starts with a list of one
difference, the two documents, and in each round replaces a pair of objects or arrays by those of their
members that differ. Equal parts are never taken apart.
"""

from __future__ import annotations

from typing import Final

JSON_DEPTH_MAX: Final = 24
"""A change that is nested deeper is reported at this depth."""

_NAME: Final = r"""CASE WHEN regexp_full_match(name, '[A-Za-z_][A-Za-z0-9_]*') THEN name
    ELSE '"' || replace(replace(name, '\', '\\'), '"', '\"') || '"' END"""

# A cast turns JSON's null into NULL, which here means that the member is absent.
_OF_OBJECTS: Final = f"""list_transform(
    [{{'olds': try_cast(d.old AS MAP(VARCHAR, JSON)), 'news': try_cast(d.new AS MAP(VARCHAR, JSON))}}],
    lambda m: CASE WHEN m.olds IS NULL OR m.news IS NULL THEN [d] ELSE list_transform(
        list_sort(list_distinct(map_keys(m.olds) || map_keys(m.news))),
        lambda name: {{'path': d.path || '.' || {_NAME},
            'old': CASE WHEN map_contains(m.olds, name) THEN coalesce(m.olds[name], 'null'::JSON) END,
            'new': CASE WHEN map_contains(m.news, name) THEN coalesce(m.news[name], 'null'::JSON) END}})
    END)[1]"""

_OF_ARRAYS: Final = """list_transform(
    list_zip(list_transform(d.old::JSON[], lambda item: coalesce(item, 'null'::JSON)),
             list_transform(d.new::JSON[], lambda item: coalesce(item, 'null'::JSON))),
    lambda pair, place: {'path': d.path || '[' || (place - 1) || ']', 'old': pair[1], 'new': pair[2]})"""

DIFFERENCES: Final = f"""CREATE MACRO store.differences(old_json, new_json) AS list_reduce(
    list_resize([]::STRUCT(path VARCHAR, old JSON, new JSON)[][], {JSON_DEPTH_MAX}),
    lambda found, round: list_filter(
        flatten(list_transform(found, lambda d: CASE
            WHEN starts_with(d.old, '{{') AND starts_with(d.new, '{{') THEN {_OF_OBJECTS}
            WHEN starts_with(d.old, '[') AND starts_with(d.new, '[') THEN {_OF_ARRAYS}
            ELSE [d] END)),
        lambda d: d.old::VARCHAR IS DISTINCT FROM d.new::VARCHAR),
    list_transform([{{'path': '$', 'old': json(old_json::JSON)::JSON, 'new': json(new_json::JSON)::JSON}}],
        lambda d: CASE WHEN d.old IS NOT NULL AND d.new IS NOT NULL THEN d END))"""

CHANGED_PATHS: Final = """CREATE MACRO changed_paths(old_json, new_json) AS
    CASE WHEN old_json IS NOT NULL AND new_json IS NOT NULL
    THEN list_transform(store.differences(old_json, new_json), lambda d: d.path) END"""

JSON_CHANGES: Final = """CREATE MACRO json_changes(old_json, new_json) AS TABLE
    SELECT d.path AS path,
        CASE WHEN d.old IS NULL THEN 'added' WHEN d.new IS NULL THEN 'removed' ELSE 'changed' END AS change,
        d.old AS old_value, d.new AS new_value
    FROM (SELECT unnest(store.differences(old_json, new_json))) AS differences(d)"""
