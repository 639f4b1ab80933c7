"""Maps the DuckDB types of a result to Arrow types, and records the original types in the schema.

Arrow lacks some of DuckDB's types. DuckDB would export those as opaque bytes, or lossily: a time without its
zone, a number without its highest bit. So they are exported as text, and VARIANT as JSON.

Each field, also inside lists, structs, maps and unions, is marked with its DuckDB type. Timestamps with a
zone are labelled UTC, whatever the query's zone.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec
import pyarrow as pa

from etcray_storage.revisions.timeline import Timeline

REVISION: Final = b"etcray.revision"
"""This key of a result's schema metadata holds the revision at which the query was answered."""
TIME_ZONE: Final = b"etcray.time_zone"
"""Schema metadata: the zone in which the query read times without one."""
LOCAL_TIMES: Final = b"etcray.local_times"
"""Schema metadata: a JSON object of those times, each resolved with its offset."""
WARNING: Final = b"etcray.warning"
"""Schema metadata: a warning that the result may be incomplete, or empty."""
SECRETS_MASKED: Final = (
    "the values of Kubernetes Secrets are masked: ask for them with --show-secrets, show_secrets in Python "
    "and HTTP, or SET etcray.show_secrets = on in psql"
)
"""This is a part of the warning if the query has read a masked value."""
LINEAGE: Final = b"etcray.lineage"
"""Schema metadata: the `lineage.Lineage` of the history, as JSON."""
TIMELINE: Final = b"etcray.timeline"
"""Schema metadata: the `timeline.Timeline` as JSON, if the statement uses times and some are suspect."""
PREFIX_GAPS: Final = b"etcray.prefix_gaps"
"""Schema metadata: `prefix_gaps.PrefixGaps` as JSON, if retention by prefix made a gap for the statement."""
PERMISSIONS: Final = b"etcray.permissions"
"""Schema metadata: a digest of the keys that the user may read; empty for the role root."""
PARAMETER_TYPES: Final = b"etcray.parameter_types"
"""Schema metadata for the PostgreSQL port: a JSON object of inferred types, by parameter number."""
SQL_TYPE: Final = b"etcray.type"
"""Field metadata: the DuckDB type."""
POSTGRES_FUNCTION: Final = "postgres_"
"""The name prefix of the functions that replace PostgreSQL's, and so of their result columns."""

_AS_TEXT: Final = frozenset({"uhugeint", "bignum", "bit", "time with time zone", "type"})
_NESTED: Final = frozenset({"list", "array", "map", "struct", "tuple", "union"})


class SqlType(Protocol):
    """The part of `DuckDBPyType` that is used here. Its `str` is the SQL name."""

    @property
    def id(self) -> str: ...
    @property
    def children(self) -> list[tuple[str, Any]]:
        """Return the names and types of a nested type's children, and its other properties."""


def timeline_in(metadata: Mapping[bytes, bytes] | None) -> Timeline:
    """Read the timeline from the metadata of a result's schema."""
    return msgspec.json.decode((metadata or {}).get(TIMELINE, b"{}"), type=Timeline)


def projection(names: Sequence[str], kinds: Sequence[SqlType]) -> str | None:
    """A select list that converts the columns which Arrow cannot hold; None if there are none."""
    if not any(map(_is_foreign, kinds)):
        return None
    columns = enumerate(zip(names, kinds, strict=True), 1)
    return ", ".join(
        f"CAST(#{place} AS {_sent(kind)}) AS {_quoted(name)}" if _is_foreign(kind) else f"#{place}"
        for place, (name, kind) in columns
    )


def marked(field: pa.Field, kind: SqlType) -> pa.Field:
    """The field with the SQL type at each level, and UTC for all zones."""
    inner = [member for _, member in _members(kind)]
    arrow = field.type
    if pa.types.is_timestamp(arrow) and arrow.tz is not None:
        arrow = pa.timestamp(arrow.unit, "UTC")
    elif pa.types.is_list(arrow):
        arrow = pa.list_(marked(arrow.value_field, inner[0]))
    elif pa.types.is_fixed_size_list(arrow):
        arrow = pa.list_(marked(arrow.value_field, inner[0]), arrow.list_size)
    elif pa.types.is_map(arrow):
        arrow = pa.map_(marked(arrow.key_field, inner[0]), marked(arrow.item_field, inner[1]))
    elif pa.types.is_struct(arrow) and inner:
        arrow = pa.struct([marked(member, inner[place]) for place, member in enumerate(arrow)])
    elif pa.types.is_union(arrow):
        members = [marked(arrow.field(place), member) for place, member in enumerate(inner)]
        arrow = pa.sparse_union(members, arrow.type_codes)
    name = "NULL" if kind.id == "null" else str(kind)
    return field.with_type(arrow).with_metadata({**(field.metadata or {}), SQL_TYPE: name.encode()})


def relabelled(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """The same memory under a schema that differs only in names, zones and marks."""
    return pa.record_batch(_Relabelled(batch, schema))


class _Relabelled:
    """Arrow's C data interface."""

    def __init__(self, batch: pa.RecordBatch, schema: pa.Schema) -> None:
        self._batch = batch
        self._schema = schema

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        return self._schema.__arrow_c_schema__(), self._batch.__arrow_c_array__()[1]


def _members(kind: SqlType) -> list[tuple[str, SqlType]]:
    if kind.id not in _NESTED:
        return []
    if kind.id == "array":
        return kind.children[:1]  # then comes its size
    return kind.children[1:] if kind.id == "union" else kind.children  # a union begins with its tag


def _is_foreign(kind: SqlType) -> bool:
    return (
        kind.id in _AS_TEXT or kind.id == "variant" or any(_is_foreign(inner) for _, inner in _members(kind))
    )


def _sent(kind: SqlType) -> str:
    """The type, with text or JSON in place of the types that Arrow lacks."""
    if kind.id in _AS_TEXT:
        return "VARCHAR"
    if kind.id == "variant":
        return "JSON"
    inner = [(name, _sent(member)) for name, member in _members(kind)]
    match kind.id:
        case "list":
            return f"{inner[0][1]}[]"
        case "array":
            return f"{inner[0][1]}[{kind.children[1][1]}]"
        case "map" | "tuple":
            return f"{kind.id}({', '.join(name for _, name in inner)})"
        case "struct" | "union":
            return f"{kind.id}({', '.join(f'{_quoted(name)} {member}' for name, member in inner)})"
    return str(kind)


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
