# etcray: pure
"""The view `kubernetes_history`, in plain SQL.

Decoding takes most of a query's time, so the view finds the wanted keys first. An object's name is the last
part of its key, and a condition on it needs no values at all. Kind and namespace come from the beginning of
one value for each key. Only the rows that remain are decoded.

The field manager is inferred by the rules of `kubernetes.managers`.
"""

from __future__ import annotations

import json
from typing import Final

from etcray_storage.kubernetes.kinds import KEY, kinds_by_resource
from etcray_storage.kubernetes.managers import DELETION_FIELDS
from etcray_storage.query.views.masked_columns import masked_json
from etcray_storage.query.views.value_lookup import WithValues

NAME: Final = "regexp_extract(key_text, '[^/]*$')"


def objects(with_values: WithValues, rows: str = "store.rows") -> str:
    """A query for the keys among `rows` that hold Kubernetes objects, with kind and namespace. If the newest
    value cannot be decoded, as when it is redacted or encrypted, they are taken from the key."""
    of_key = f"""CASE WHEN NOT regexp_matches(key_text, '/(registry|kubernetes\\.io)/[^/]*\\.')
        THEN '{json.dumps(kinds_by_resource())}'::JSON
            ->>('$."' || regexp_extract(key_text, '{KEY}', 2) || '"') END"""
    newest = f"""(SELECT key, key_text, max(main) AS main FROM {rows} WHERE NOT tombstone GROUP BY ALL)
        JOIN (SELECT * EXCLUDE (key_text) FROM store.all_rows) USING (key, main)"""
    return f"""SELECT key, key_text, coalesce(any_value(head[2]), try({of_key})) AS kind,
        CASE WHEN any_value(head[2]) IS NULL THEN nullif(regexp_extract(key_text, '{KEY}', 3), '')
            ELSE any_value(head[3]) END AS namespace
    FROM (SELECT key, key_text, starts_with(hex(value[:4]), '6B387300') AS is_protobuf,
              json_extract_string(store.identity_json(value, decoded),
                  ['$.apiVersion', '$.kind', '$.metadata.namespace', '$.metadata.name']) AS head
          FROM {with_values(newest, value="main")})
    GROUP BY key, key_text
    HAVING bool_or(head[1] IS NOT NULL AND head[2] IS NOT NULL AND (is_protobuf OR head[4] = {NAME})
        OR head IS NULL AND regexp_matches(key_text, '{KEY}'))"""


_ENTRIES: Final = """coalesce(json_transform({}->'$.metadata.managedFields', '[{{"manager": "VARCHAR",
    "operation": "VARCHAR", "subresource": "VARCHAR", "time": "VARCHAR", "fieldsV1": "JSON"}}]'), [])"""

_WRITERS: Final = """list_filter(entries, lambda e: len(list_filter(previous_entries, lambda p:
    (p.manager, p.operation, p.subresource, p.time) IS NOT DISTINCT FROM
    (e.manager, e.operation, e.subresource, e.time)
    AND (e.fieldsV1 IS NOT DISTINCT FROM p.fieldsV1 OR strlen(e.fieldsV1) < strlen(p.fieldsV1)))) = 0)"""

_NEWEST: Final = """list_filter(entries, lambda e: e.time IS NULL
    OR e.time = list_max(list_transform(entries, lambda other: other.time)))"""

_PATHS: Final = """list_filter(changed_paths(previous_object, object), lambda path:
    path <> '$.metadata.resourceVersion' AND NOT starts_with(path, '$.metadata.managedFields'))"""

# $.spec.replicas is looked up as $."f:spec"."f:replicas". A path into a list finds nothing.
_OWNED_PATH: Final = r"""regexp_replace(path, '\.(?:"((?:[^"\\]|\\.)*)"|(\w+))', '."f:\1\2"', 'g')"""

_OWNERS: Final = f"""flatten(list_transform({_PATHS}, lambda path:
    list_filter({_NEWEST}, lambda e: try(json_exists(e.fieldsV1, {_OWNED_PATH})))))"""

_DELETION: Final = f"json_extract_string({{}}, {[f'$.metadata.{name}' for name in DELETION_FIELDS]})"


def _only_manager(entries: str) -> str:
    return f"""list_transform([list_distinct(list_transform({entries}, lambda e: e.manager))],
        lambda owners: CASE WHEN len(owners) = 1 THEN owners[1] END)[1]"""


_BOTH_ENTRIES: Final = f"""{_ENTRIES.format("object")} AS entries,
    {_ENTRIES.format("previous_object")} AS previous_entries"""
"""This SQL computes two columns from the columns `object` and `previous_object`."""

_FIELD_MANAGER: Final = f"""CASE WHEN previous_object IS NULL AND version <> 1 THEN NULL
    WHEN entries IS DISTINCT FROM previous_entries THEN {_only_manager(_WRITERS)}
    WHEN {_DELETION.format("object")} IS NOT DISTINCT FROM {_DELETION.format("previous_object")}
    THEN {_only_manager(_OWNERS)} END"""
"""An expression over these four columns and `version`."""


def kubernetes_history(changes: str, masks_secrets: bool) -> str:
    """`changes` selects the columns of `history_with_previous` and `objects`."""
    new, old = masked_json("", "previous_").values() if masks_secrets else ("object", "previous_object")
    return f"""CREATE VIEW kubernetes_history AS
    SELECT key, key_text, coalesce(object, previous_object)->>'$.apiVersion' AS api_version, kind, namespace,
        name, coalesce(object, previous_object)->>'$.metadata.uid' AS uid, op, mod_revision, version,
        committed_at, {_FIELD_MANAGER} AS field_manager,
        {_PATHS} AS changed_paths, {new} AS object, {old} AS previous_object, lease_expired, time_source
    FROM (SELECT *, {_BOTH_ENTRIES}
          FROM (SELECT *, {NAME} AS name, value_json AS object, previous_value_json AS previous_object
                FROM ({changes})))"""
