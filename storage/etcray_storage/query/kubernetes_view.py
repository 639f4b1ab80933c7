# etcray: pure
"""The view `kubernetes_history`, in plain SQL.

Decoding takes most of a query's time, so the view finds the wanted keys first. An object's name is the last
part of its key, and a condition on it needs no values at all. Kind and namespace come from the beginning of
one value for each key. Only the rows that remain are decoded.

Kubernetes does not record who made a change, only who owns each field (`metadata.managedFields`). The field
manager of a change is inferred, by the first rule that applies:

1. The entry that is new, has another time, or has gained fields. Entries that only lost fields are those of
   earlier owners.
2. If no entry changed, the only manager that owns a changed field. Times are in whole seconds, and entries of
   the subresource `scale` have none, so a manager that writes the same fields again may leave its entry as it
   was.
3. Otherwise it is unknown.

If the previous value is not known, a single entry with the newest time is taken.
"""

from __future__ import annotations

from typing import Final

_NAME: Final = "regexp_extract(key_text, '[^/]*$')"

OBJECTS: Final = f"""SELECT key, key_text, any_value(head[2]) AS kind, any_value(head[3]) AS namespace
    FROM (SELECT key, key_text, starts_with(hex(value[:4]), '6B387300') AS is_protobuf,
              json_extract_string(store.identity_json(value, decoded),
                  ['$.apiVersion', '$.kind', '$.metadata.namespace', '$.metadata.name']) AS head
          FROM store.rows SEMI JOIN
              (SELECT key, key_text, max(main) AS main FROM store.rows WHERE NOT tombstone GROUP BY ALL)
              USING (key, key_text, main))
    GROUP BY key, key_text
    HAVING bool_or(head[1] IS NOT NULL AND head[2] IS NOT NULL AND (is_protobuf OR head[4] = {_NAME}))"""
"""The keys that hold Kubernetes objects, with kind and namespace."""

_ENTRIES: Final = """coalesce(json_transform({}->'$.metadata.managedFields', '[{{"manager": "VARCHAR",
    "operation": "VARCHAR", "subresource": "VARCHAR", "time": "VARCHAR", "fieldsV1": "JSON"}}]'), [])"""

_WRITERS: Final = """list_filter(entries, lambda e: len(list_filter(previous_entries, lambda p:
    (p.manager, p.operation, p.subresource, p.time) IS NOT DISTINCT FROM
    (e.manager, e.operation, e.subresource, e.time) AND json_contains(p.fieldsV1, e.fieldsV1))) = 0)"""

_NEWEST: Final = """list_filter(entries, lambda e: len(entries) = 1
    OR e.time = list_max(list_transform(entries, lambda other: other.time)))"""

_PATHS: Final = """list_filter(changed_paths(previous_object, object), lambda path:
    path <> '$.metadata.resourceVersion' AND NOT starts_with(path, '$.metadata.managedFields'))"""

# $.spec.ports[0].name is looked up as $."f:spec"."f:ports": owners name the items of a list by their keys.
_OWNED_PATH: Final = r"""regexp_replace(regexp_extract(path, '^\$(\."(?:[^"\\]|\\.)*"|\.\w+)*'),
    '\.(?:"((?:[^"\\]|\\.)*)"|(\w+))', '."f:\1\2"', 'g')"""

_OWNERS: Final = f"""flatten(list_transform({_PATHS}, lambda path:
    list_filter(entries, lambda e: try(json_exists(e.fieldsV1, {_OWNED_PATH})))))"""


def _only_manager(entries: str) -> str:
    return f"""list_transform([list_distinct(list_transform({entries}, lambda e: e.manager))],
        lambda managers: CASE WHEN len(managers) = 1 THEN managers[1] END)[1]"""


def kubernetes_history(changes: str) -> str:
    """`changes` selects the columns of `history_with_previous` and `OBJECTS`."""
    return f"""CREATE VIEW kubernetes_history AS
    SELECT key, key_text, coalesce(object, previous_object)->>'$.apiVersion' AS api_version, kind, namespace,
        name, coalesce(object, previous_object)->>'$.metadata.uid' AS uid, op, mod_revision, version,
        committed_at,
        CASE WHEN previous_object IS NULL THEN {_only_manager(_NEWEST)}
            WHEN entries = previous_entries THEN {_only_manager(_OWNERS)}
            ELSE {_only_manager(_WRITERS)} END AS field_manager,
        {_PATHS} AS changed_paths, object, previous_object, lease_expired, time_source
    FROM (SELECT *, {_ENTRIES.format("object")} AS entries,
              {_ENTRIES.format("previous_object")} AS previous_entries
          FROM (SELECT key, key_text, kind, namespace, {_NAME} AS name, op, mod_revision, version,
                    committed_at, value_json AS object, previous_value_json AS previous_object, lease_expired,
                    time_source
                FROM ({changes})))"""
