"""Converts an extended query's parameters from PostgreSQL's text and binary formats to those of `/sql`."""

from __future__ import annotations

import datetime
import math
import re
import struct
import uuid
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from etcray.addons.postgres.messages import (
    FEATURE_NOT_SUPPORTED,
    INT16,
    INT32,
    INVALID_TEXT_REPRESENTATION,
    PROGRAM_LIMIT_EXCEEDED,
    UINT16,
    UINT32,
    Fields,
    PostgresError,
    decoded,
)
from etcray.sql.parameters import decimal_of, typed
from etcray_storage.addons.postgres import types
from etcray_storage.addons.postgres.types import (
    BY_ARRAY_OID,
    BY_OID,
    DIMENSIONS_MAX,
    PostgresType,
    parse_array,
)
from etcray_storage.query.syntax.sql_tokens import PARAMETER, tokenize

PARAMETERS_MAX: Final = 65_535

_EPOCH: Final = datetime.datetime(2000, 1, 1)
_BY_CAST: Final = {
    **{name.lower(): kind for name, kind in types.BY_DUCKDB_NAME.items()},
    **{kind.name: kind for kind in types.TYPES},
    "int": types.INT4,
    "real": types.FLOAT4,
    "float": types.FLOAT8,
}
_SPECIAL_NUMBERS: Final = {0xC000: "NaN", 0xD000: "Infinity", 0xF000: "-Infinity"}
_INTEGERS: Final = (types.INT2, types.INT4, types.INT8, types.OID)
_EXAMPLES: Final = {
    **dict.fromkeys((*_INTEGERS, types.FLOAT4, types.FLOAT8, types.NUMERIC, types.BOOL), b"1"),
    **dict.fromkeys((types.DATE, types.TIMESTAMP, types.TIMESTAMPTZ), b"2000-01-01"),
    **dict.fromkeys((types.TIME, types.INTERVAL), b"00:00:01"),
    **dict.fromkeys((types.JSON, types.JSONB), b"{}"),
    types.UUID: b"0" * 32,
}


def parameter_types(sql: str, declared: Sequence[int]) -> list[int]:
    """The OID of each $n: the declared one, else that of a cast that follows it.

    Without either, a parameter is a text array in ANY(...) and after #>, and unknown elsewhere. Then the
    query worker infers the type from the statement.
    """
    oids = [oid or types.UNKNOWN.oid for oid in declared]
    tokens = tokenize(sql) if "$" in sql else []
    words = [token.word for token in tokens]
    for index, token in enumerate(tokens):
        if token.kind != PARAMETER or not re.fullmatch(r"\$[1-9][0-9]{0,8}", token.text):
            continue
        place = int(token.text[1:]) - 1
        if place >= PARAMETERS_MAX:
            raise PostgresError(
                PROGRAM_LIMIT_EXCEEDED, f"a statement may have at most {PARAMETERS_MAX} parameters"
            )
        oids += [types.UNKNOWN.oid] * (place + 1 - len(oids))
        if oids[place] != types.UNKNOWN.oid:
            continue
        mark, name, following = [*words[index + 1 : index + 4], "", "", ""][:3]
        before = " ".join(words[max(0, index - 3) : index])
        if mark == "::" and name in _BY_CAST and following != "with":
            oids[place] = _BY_CAST[name].array_oid if following == "[" else _BY_CAST[name].oid
        elif f" {before}".endswith((" in", " any (", " all (", " unnest (", " # >", " # > >")):
            oids[place] = types.TEXT.array_oid
    return oids


def with_inferred(oids: Sequence[int], inferred: Mapping[str, str], declared: Sequence[int]) -> list[int]:
    """Apply DuckDB's `inferred` types, keyed by parameter number. Parameters still unknown become text."""
    found = [types.TEXT.oid if oid == types.UNKNOWN.oid else oid for oid in oids]
    for place in range(len(found)):
        is_declared = place < len(declared) and declared[place] not in (0, types.UNKNOWN.oid)
        if (name := inferred.get(str(place + 1))) and not is_declared:
            kind, is_array = types.postgres_type(name)
            found[place] = kind.array_oid if is_array else kind.oid
    return found


def example(oid: int) -> Any:
    """A sample value of this type, for describing a statement before its parameters are bound."""
    if oid in BY_ARRAY_OID:
        return [example(BY_ARRAY_OID[oid].oid)]
    kind = BY_OID.get(oid, types.UNKNOWN)
    return None if kind is types.UNKNOWN else _from_text(kind, _EXAMPLES.get(kind, b""))


def parameter(place: int, oid: int, data: bytes | None, is_binary: bool) -> Any:
    """Raises PostgresError."""
    if data is None:
        return None
    element = BY_ARRAY_OID.get(oid)
    kind = element or BY_OID.get(oid)
    if kind is None and is_binary:
        raise PostgresError(
            FEATURE_NOT_SUPPORTED, f"parameter ${place} has the unsupported binary type {oid}"
        )
    kind = kind or types.UNKNOWN
    try:
        if element is None:
            return _from_binary(kind, data) if is_binary else _from_text(kind, data)
        return _binary_array(kind, data) if is_binary else _text_array(kind, parse_array(decoded(data)))
    except (ValueError, ArithmeticError, struct.error) as error:
        text = f"parameter ${place} is not a valid {kind.sql_name}{'[]' if element else ''}: {error}"
        raise PostgresError(INVALID_TEXT_REPRESENTATION, text) from error


def _integer(kind: PostgresType, number: int) -> Any:
    """A bigint keeps its type, so that the columns of a statement do not depend on its parameters' values."""
    if not -(2**63) <= number < 2**63:
        raise ValueError("it is out of range")
    return number if kind in (types.INT2, types.INT4) else typed("BIGINT", str(number))


def _from_text(kind: PostgresType, data: bytes) -> Any:
    if kind is types.BYTEA:
        return types.parse_bytea(data)
    text = decoded(data)
    if kind in _INTEGERS:
        return _integer(kind, int(text))
    if kind is types.NUMERIC:
        return decimal_of(Decimal(text))
    if kind is types.JSONB:
        return typed("JSON", text)
    return typed(kind.stands_for[0], text) if kind.stands_for and kind is not types.TEXT else text


def _text_array(kind: PostgresType, items: Any) -> Any:
    if isinstance(items, list):
        return [_text_array(kind, item) for item in items]
    return None if items is None else _from_text(kind, items.encode())


def _binary_array(kind: PostgresType, data: bytes) -> Any:
    fields = Fields(data)
    dimensions, _, _ = fields.number(INT32), fields.number(INT32), fields.number(UINT32)
    if not 0 <= dimensions <= DIMENSIONS_MAX:
        raise ValueError(f"it has {dimensions} dimensions")
    sizes = [(fields.number(UINT32), fields.number(INT32))[0] for _ in range(dimensions)]
    values = [fields.value() for _ in range(math.prod(sizes) if sizes else 0)]
    fields.end()
    items: list[Any] = [None if value is None else _from_binary(kind, value) for value in values]
    for size in reversed(sizes[1:] if items else ()):
        items = [items[start : start + size] for start in range(0, len(items), size)]
    return items


def _from_binary(kind: PostgresType, data: bytes) -> Any:
    if kind is types.BYTEA:
        return data
    if kind.size > 0 and kind.category != "S" and len(data) != kind.size:
        raise ValueError(f"it has {len(data)} bytes, not {kind.size}")
    if kind in _INTEGERS:
        return _integer(kind, int.from_bytes(data, signed=kind is not types.OID))
    return _from_text(kind, _AS_TEXT[kind](data).encode() if kind in _AS_TEXT else data)


def _moment(data: bytes, unit: str, suffix: str = "") -> str:
    count = int.from_bytes(data, signed=True)
    if abs(count) >= 2 ** (8 * len(data) - 1) - 1:
        return "infinity" if count > 0 else "-infinity"
    return f"{_EPOCH + datetime.timedelta(**{unit: count})}{suffix}"


def _time(data: bytes) -> str:
    seconds, microseconds = divmod(int.from_bytes(data), 10**6)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{microseconds:06}"


def _numeric(data: bytes) -> str:
    fields = Fields(data)
    count, weight, sign, scale = (fields.number(layout) for layout in (UINT16, INT16, UINT16, UINT16))
    digits = "".join(f"{fields.number(UINT16):04}" for _ in range(count)) or "0"
    if sign in _SPECIAL_NUMBERS:
        return _SPECIAL_NUMBERS[sign]
    whole, _, fraction = f"{Decimal(f'{digits}E{4 * (weight + 1 - count)}'):f}".partition(".")
    return f"{'-' if sign else ''}{whole}.{fraction[:scale].ljust(scale, '0')}"


_AS_TEXT: Final[dict[PostgresType, Callable[[bytes], str]]] = {
    types.BOOL: lambda data: str(data != b"\0"),
    types.FLOAT4: lambda data: repr(struct.unpack(">f", data)[0]),
    types.FLOAT8: lambda data: repr(struct.unpack(">d", data)[0]),
    types.NUMERIC: _numeric,
    types.UUID: lambda data: str(uuid.UUID(bytes=data)),
    types.JSONB: lambda data: decoded(data[1:]),
    types.DATE: lambda data: _moment(data, "days").partition(" ")[0],
    types.TIME: _time,
    types.TIMESTAMP: lambda data: _moment(data, "microseconds"),
    types.TIMESTAMPTZ: lambda data: _moment(data, "microseconds", "+00"),
    types.INTERVAL: lambda data: "{2} months {1} days {0} microseconds".format(*struct.unpack(">qii", data)),
}
