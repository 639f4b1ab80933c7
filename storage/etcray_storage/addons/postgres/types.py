# etcray: pure
"""The PostgreSQL types that etcray speaks, and which of them stands for each DuckDB type."""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple


class PostgresType(NamedTuple):
    oid: int
    array_oid: int
    name: str
    """The type's name in pg_type."""
    sql_name: str
    size: int
    """The size is in bytes, or -1 if it varies."""
    category: str
    stands_for: tuple[str, ...] = ()
    """The DuckDB types that map to this type. A parameter gets the first."""


BOOL: Final = PostgresType(16, 1000, "bool", "boolean", 1, "B", ("BOOLEAN",))
BYTEA: Final = PostgresType(17, 1001, "bytea", "bytea", -1, "U", ("BLOB",))
INT8: Final = PostgresType(20, 1016, "int8", "bigint", 8, "N", ("BIGINT", "UINTEGER"))
INT2: Final = PostgresType(21, 1005, "int2", "smallint", 2, "N", ("SMALLINT", "TINYINT", "UTINYINT"))
INT4: Final = PostgresType(23, 1007, "int4", "integer", 4, "N", ("INTEGER", "USMALLINT"))
TEXT: Final = PostgresType(25, 1009, "text", "text", -1, "S", ("VARCHAR",))
OID: Final = PostgresType(26, 1028, "oid", "oid", 4, "N")
JSON: Final = PostgresType(114, 199, "json", "json", -1, "U", ("JSON", "VARIANT"))
FLOAT4: Final = PostgresType(700, 1021, "float4", "real", 4, "N", ("FLOAT",))
FLOAT8: Final = PostgresType(701, 1022, "float8", "double precision", 8, "N", ("DOUBLE",))
UNKNOWN: Final = PostgresType(705, 0, "unknown", "unknown", -2, "X")
DATE: Final = PostgresType(1082, 1182, "date", "date", 4, "D", ("DATE",))
TIME: Final = PostgresType(1083, 1183, "time", "time without time zone", 8, "D", ("TIME", "TIME_NS"))
TIMESTAMP: Final = PostgresType(
    1114, 1115, "timestamp", "timestamp without time zone", 8, "D",
    ("TIMESTAMP", "TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"),
)  # fmt: skip
TIMESTAMPTZ: Final = PostgresType(
    1184, 1185, "timestamptz", "timestamp with time zone", 8, "D", ("TIMESTAMP WITH TIME ZONE",)
)
INTERVAL: Final = PostgresType(1186, 1187, "interval", "interval", 16, "T", ("INTERVAL",))
NUMERIC: Final = PostgresType(
    1700, 1231, "numeric", "numeric", -1, "N", ("DECIMAL", "HUGEINT", "UHUGEINT", "UBIGINT")
)
UUID: Final = PostgresType(2950, 2951, "uuid", "uuid", 16, "U", ("UUID",))
JSONB: Final = PostgresType(3802, 3807, "jsonb", "jsonb", -1, "U")

TYPES: Final = (
    BOOL, BYTEA, INT8, INT2, INT4, TEXT, OID, JSON, FLOAT4, FLOAT8, UNKNOWN, DATE, TIME, TIMESTAMP,
    TIMESTAMPTZ, INTERVAL, NUMERIC, UUID, JSONB,
    PostgresType(18, 1002, "char", '"char"', 1, "Z"),
    PostgresType(19, 1003, "name", "name", 64, "S"),
    PostgresType(1042, 1014, "bpchar", "character", -1, "S"),
    PostgresType(1043, 1015, "varchar", "character varying", -1, "S"),
)  # fmt: skip
BY_OID: Final = {kind.oid: kind for kind in TYPES}
BY_ARRAY_OID: Final = {kind.array_oid: kind for kind in TYPES if kind.array_oid}
BY_DUCKDB_NAME: Final = {name: kind for kind in TYPES for name in kind.stands_for}

DIMENSIONS_MAX: Final = 6
"""The most dimensions of an array, as in PostgreSQL."""

_NESTED: Final = frozenset({"STRUCT", "MAP", "UNION", "TUPLE"})
_LIST: Final = re.compile(r"(.*)\[\d*\]", re.DOTALL)
_ARRAY_ITEM: Final = re.compile(r'\s*+(?:([{},])|"((?:[^"\\]++|\\.)*+)"|((?:[^{},"\\]++|\\.)++))', re.DOTALL)
_ESCAPED_BYTE: Final = re.compile(rb"\\(\\|[0-3][0-7]{2})")
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)


def postgres_type(duckdb_name: str) -> tuple[PostgresType, bool]:
    """The type of a result column, and whether it is an array of that. What is nested more deeply is JSON,
    and what PostgreSQL has no type for is text."""
    listed = _LIST.fullmatch(duckdb_name)
    element = listed[1] if listed else duckdb_name
    name = element.partition("(")[0]
    if name in _NESTED or element.endswith("]"):
        return JSON, False
    return BY_DUCKDB_NAME.get(name, TEXT), listed is not None


def parse_array(text: str) -> list[Any]:
    """Parse PostgreSQL's text, such as {a,"b c",NULL}, into nested lists of text and None. Raises
    ValueError."""
    outer: list[Any] = []
    open_lists, position, text = [outer], 0, text.strip()
    while item := _ARRAY_ITEM.match(text, position):
        position = item.end()
        if item[1] == "{" and len(open_lists) <= DIMENSIONS_MAX:
            inner: list[Any] = []
            open_lists[-1].append(inner)
            open_lists.append(inner)
        elif len(open_lists) == 1 or item[1] == "{":
            break
        elif item[1] == "}":
            open_lists.pop()
        elif item[2] is not None:
            open_lists[-1].append(_ESCAPED.sub(r"\1", item[2]))
        elif item[3]:
            bare = item[3].strip()
            open_lists[-1].append(None if bare.upper() == "NULL" else _ESCAPED.sub(r"\1", bare))
    if item or position < len(text) or len(open_lists) > 1 or len(outer) != 1:
        raise ValueError(f"malformed array literal: {text[:100]!r}")
    found: list[Any] = outer[0]
    return found


def parse_bytea(text: bytes) -> bytes:
    """Parse PostgreSQL's hex or escape format. Raises ValueError."""
    if text.startswith(b"\\x"):
        return bytes.fromhex(text[2:].decode())
    if b"\\" in _ESCAPED_BYTE.sub(b"", text):
        raise ValueError("a backslash must be doubled, or begin three octal digits")
    return _ESCAPED_BYTE.sub(lambda found: b"\\" if found[1] == b"\\" else bytes([int(found[1], 8)]), text)
