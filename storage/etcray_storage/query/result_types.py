"""The types of a result: DuckDB's at one end, Arrow's on the way, and the mark by which the other end knows.

Arrow has no type for some of DuckDB's. DuckDB exports those as bytes that only it can read, or as something
else: a time without its zone, a number that has lost its highest bit. So they leave DuckDB as text, which
holds each of their values and which every reader of Arrow has. A VARIANT leaves as JSON.

Each field of the schema, also inside of lists, structs, maps and unions, is marked with the type that DuckDB
had for it. Times with a zone are moments, and are named in UTC whatever the zone of the query was.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Protocol

import pyarrow as pa

REVISION: Final = b"etcray.revision"
"""In the metadata of a result's schema: the revision at which it was answered."""
TIME_ZONE: Final = b"etcray.time_zone"
"""There, too: the zone in which the query understood times without one."""
LOCAL_TIMES: Final = b"etcray.local_times"
"""There, too: a JSON object of those times, each with the moment and the offset that it stood for."""
WARNING: Final = b"etcray.warning"
"""There, too: what is missing in the result, in words; empty if nothing is."""
LINEAGE: Final = b"etcray.lineage"
"""There, too: the `lineage.Lineage` of the history, as JSON."""
PERMISSIONS: Final = b"etcray.permissions"
"""There, too: a digest of the keys that the user may read; empty for a user with the role root."""
PARAMETER_TYPES: Final = b"etcray.parameter_types"
"""There, too, for the PostgreSQL port: a JSON object of the inferred types, by the parameter's number."""
SQL_TYPE: Final = b"etcray.type"
"""In the metadata of a field."""
POSTGRES_FUNCTION: Final = "postgres_"
"""Begins the names of the functions that stand in for PostgreSQL's, and so those of their result columns."""

_AS_TEXT: Final = frozenset({"uhugeint", "bignum", "bit", "time with time zone", "type"})
_NESTED: Final = frozenset({"list", "array", "map", "struct", "tuple", "union"})


class SqlType(Protocol):
    """What is used here of DuckDB's `DuckDBPyType`. `str` of it is its name in SQL."""

    @property
    def id(self) -> str: ...
    @property
    def children(self) -> list[tuple[str, Any]]:
        """Of a type that has any: names and types, among others."""


def projection(names: Sequence[str], kinds: Sequence[SqlType]) -> str | None:
    """What to select of a result in place of all its columns; None if all can leave as they are."""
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
    """Arrow's protocol for handing over memory: what is in it, and where it is."""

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
    """The type, with text and JSON in the places of what Arrow has not."""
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
