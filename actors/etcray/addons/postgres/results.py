"""Converts rows from Arrow to PostgreSQL's text and binary formats, in batches on worker threads."""

from __future__ import annotations

import datetime
import itertools
import math
import re
import struct
import uuid
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final

import msgspec
import pyarrow as pa

from etcray.addons.postgres import result_columns
from etcray.addons.postgres.messages import (
    PROGRAM_LIMIT_EXCEEDED,
    Column,
    PostgresError,
    RowWriter,
    data_row,
    sized,
)
from etcray.sql.columns import KERNEL_ROWS_MIN, converted
from etcray.sql.json_answers import plain
from etcray.sql.values import exact_values, sql_type, text_of
from etcray_storage.addons.postgres import types
from etcray_storage.addons.postgres.types import PostgresType, postgres_type
from etcray_storage.protocol.limits import KIB
from etcray_storage.query.result_types import PARAMETER_TYPES, POSTGRES_FUNCTION, WARNING

PIECE_ROWS: Final = 4_096
PIECE_BYTES: Final = 256 * KIB
"""A batch has fewer rows if its Arrow size would exceed this."""
COLUMNS_MAX: Final = 32_767

Encoder = Callable[[Any], bytes]

_DAY: Final = 86_400 * 10**6
_DAYS_TO_2000: Final = 10_957
_CYCLE_DAYS: Final = 146_097
"""The calendar repeats after 400 years."""
_EPOCH: Final = datetime.datetime(1970, 1, 1)
_INFINITY: Final = 2**63 - 1
_PER_SECOND: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
_FUNCTION_CALL: Final = re.compile(rf'"?{POSTGRES_FUNCTION}(\w+)"?\(.*\)', re.DOTALL)
_NEEDS_QUOTES: Final = re.compile(rb'\A\Z|\ANULL\Z|[{},"\\\s]', re.IGNORECASE)
_LENIENT_JSON: Final = re.compile(
    r'("(?:[^"\\]++|\\.)*+")|(-?(?:nan|inf(?:inity)?))|,(?=\s*+[\]}])', re.IGNORECASE
)
_NOT_FINITE: Final = {"nan": b"NaN", "inf": b"Infinity", "-inf": b"-Infinity"}


class ArrowRows:
    """The rows of one result that have not been sent yet."""

    def __init__(self, arrow: bytes, zone: datetime.tzinfo) -> None:
        self._table = pa.ipc.open_stream(arrow).read_all()
        if self._table.num_columns > COLUMNS_MAX:
            raise PostgresError(PROGRAM_LIMIT_EXCEEDED, f"a result may have at most {COLUMNS_MAX} columns")
        self._zone = zone
        self.warning: str = self._table.schema.metadata[WARNING].decode()
        inferred = self._table.schema.metadata.get(PARAMETER_TYPES, b"{}")
        self.parameter_types = msgspec.json.decode(inferred, type=dict[str, str])
        self.remaining: int = self._table.num_rows
        self._types = [postgres_type(sql_type(field)) for field in self._table.schema]
        self.columns = [
            Column(_name(name), kind.array_oid) if is_array else Column(_name(name), kind.oid, kind.size)
            for name, (kind, is_array) in zip(self._table.column_names, self._types, strict=True)
        ]

    def skip(self, count: int) -> None:
        self.remaining -= count

    def encode(
        self, count: int, described: Sequence[Column], are_binary: Sequence[bool], write: RowWriter
    ) -> bytes:
        """The next rows: at least one, and at most `count`."""
        piece = self._table.slice(self._table.num_rows - self.remaining, min(count, PIECE_ROWS))
        while piece.num_rows > 1 and (size := piece.nbytes) > PIECE_BYTES:
            piece = piece.slice(0, max(1, int(0.9 * piece.num_rows * PIECE_BYTES / size)))
        self.remaining -= piece.num_rows
        formats = [
            is_binary and column.oid != types.TEXT.oid
            for column, is_binary in zip(described, are_binary, strict=True)
        ]
        batches = (batch for batch in piece.to_batches() if batch.num_rows)
        return b"".join(self._messages(batch, formats, write) for batch in batches)

    def _messages(self, batch: pa.RecordBatch, are_binary: Sequence[bool], write: RowWriter) -> bytes:
        arrays = enumerate(zip(batch.columns, are_binary, strict=True))
        if batch.num_rows < KERNEL_ROWS_MIN:
            columns = [self._each(place, is_binary, array) for place, (array, is_binary) in arrays]
        else:
            cells = [self._whole(place, is_binary, array) for place, (array, is_binary) in arrays]
            if write is data_row:
                return result_columns.data_rows(cells)
            columns = [column.to_pylist() for column in cells]
        return b"".join(map(write, zip(*columns, strict=True)))

    def _whole(self, place: int, is_binary: bool, array: pa.Array) -> pa.Array:
        kind, _ = self._types[place]
        whole = (
            partial(result_columns.binary, kind)
            if is_binary and kind in _BINARY
            else partial(result_columns.text, kind, partial(_offset, self._zone))
        )
        return converted(array, self._table.field(place), whole, partial(self._each, place, is_binary))

    def _each(self, place: int, is_binary: bool, array: pa.Array) -> list[bytes | None]:
        kind, is_array = self._types[place]
        encode = _BINARY.get(kind, _TEXT[kind]) if is_binary else _TEXT[kind]
        if kind is types.TIMESTAMPTZ and not is_binary:
            encode = partial(_timestamp, zone=self._zone)
        if is_array:
            encode = partial(_binary_array, kind.oid, encode) if is_binary else partial(_text_array, encode)
        values = _values(array, self._table.field(place), kind, is_array)
        return [None if value is None else encode(value) for value in values]


def _name(name: str) -> str:
    call = _FUNCTION_CALL.fullmatch(name)
    return call[1] if call else name


def _values(array: pa.Array, field: pa.Field, kind: PostgresType, is_array: bool = False) -> list[Any]:
    """Times are microseconds since 1970 or since midnight, dates are days, and JSON is its text."""
    if is_array:
        lists = array.cast(pa.list_(array.type.value_field))
        items = iter(_values(lists.flatten(), lists.type.value_field, kind))
        sizes = lists.value_lengths().to_pylist()
        return [None if size is None else list(itertools.islice(items, size)) for size in sizes]
    if kind is types.DATE:
        array = array.cast(pa.int32())
    elif kind in (types.TIME, types.TIMESTAMP, types.TIMESTAMPTZ):
        per_second = _PER_SECOND[array.type.unit]
        return [
            count if count is None or abs(count) == _INFINITY else count * 10**6 // per_second
            for count in array.cast(pa.int64()).to_pylist()
        ]
    elif kind in (types.JSON, types.TEXT) and not pa.types.is_string(array.type):
        # Copy the slice: a nested array's slice keeps all child items, and all would be converted.
        values = exact_values(pa.chunked_array([pa.concat_arrays([array])]), field)
        write = text_of if kind is types.TEXT else _json
        return [None if value is None else write(value) for value in values]
    return list(array.to_pylist())


def _json(value: Any) -> str:
    return msgspec.json.encode(plain(value)).decode()


# --- text -----------------------------------------------------------------------------------------


def _strict_json(text: str) -> bytes:
    """Convert DuckDB's lenient JSON to standard JSON. Trailing commas are dropped, and non-finite numbers
    become strings, as in PostgreSQL's to_json. Any other invalid text is sent as one JSON string."""

    def repaired(found: re.Match[str]) -> str:
        name = (found[2] or "").lower().removesuffix("inity")
        return found[1] or (name and f'"{_NOT_FINITE.get(name, b"NaN").decode()}"')

    if not _is_json(text) and not _is_json(text := _LENIENT_JSON.sub(repaired, text)):
        return msgspec.json.encode(text)
    return text.encode()


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        return False
    return True


def _float(value: float) -> bytes:
    return _NOT_FINITE.get(text := repr(value)) or text.removesuffix(".0").encode()


def _short_float(value: float) -> bytes:
    """Format a float4 with the fewest digits that parse back to the same 32 bits."""
    if math.isfinite(value):
        shorter = (float(f"{value:.{digits}g}") for digits in range(1, 10))
        value = next(one for one in shorter if abs(one) < 3.40282356e38 and _FLOAT4(one) == _FLOAT4(value))
    return _float(value)


def _clock(microseconds: int) -> str:
    seconds, fraction = divmod(microseconds, 10**6)
    text = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{text}.{fraction:06}".rstrip("0") if fraction else text


def _calendar(days: int, time: str = "") -> bytes:
    cycles, day = divmod(days, _CYCLE_DAYS)
    date = _EPOCH + datetime.timedelta(day)
    year = date.year + 400 * cycles
    era = "" if year > 0 else " BC"
    return f"{1 - year if era else year:04}-{date.month:02}-{date.day:02}{time}{era}".encode()


def _date(days: int) -> bytes:
    if abs(days) == 2**31 - 1:
        return b"infinity" if days > 0 else b"-infinity"
    return _calendar(days)


def _timestamp(microseconds: int, zone: datetime.tzinfo | None = None) -> bytes:
    if abs(microseconds) == _INFINITY:
        return b"infinity" if microseconds > 0 else b"-infinity"
    offset, suffix = (0, "") if zone is None else _offset(zone, microseconds)
    days, time = divmod(microseconds + offset, _DAY)
    return _calendar(days, f" {_clock(time)}{suffix}")


def _offset(zone: datetime.tzinfo, microseconds: int) -> tuple[int, str]:
    """The zone's offset at that time, in microseconds and as text."""
    known = min(max(microseconds // 10**6, -(6 * 10**10)), 25 * 10**10)  # Python knows years 1 to 9999
    offset = (datetime.datetime.fromtimestamp(known, zone).utcoffset() or _NO_TIME) // _MICROSECOND
    return offset, _offset_text(offset)


@lru_cache(maxsize=64)
def _offset_text(offset: int) -> str:
    return f"{'-' if offset < 0 else '+'}{_clock(abs(offset)).removesuffix(':00').removesuffix(':00')}"


def _interval(value: tuple[int, int, int]) -> bytes:
    months, days, nanoseconds = value
    years = int(months / 12)
    parts, is_negative = [], False
    for count, unit in ((years, "year"), (months - 12 * years, "mon"), (days, "day")):
        if count:
            parts.append(
                f"{'+' if is_negative and count > 0 else ''}{count} {unit}{'' if count == 1 else 's'}"
            )
            is_negative = count < 0
    if nanoseconds or not parts:
        sign = "-" if nanoseconds < 0 else "+" if is_negative else ""
        parts.append(sign + _clock(abs(nanoseconds) // 1_000))
    return " ".join(parts).encode()


def _text_array(encode: Encoder, items: list[Any]) -> bytes:
    def quoted(text: bytes) -> bytes:
        escaped = text.replace(b"\\", b"\\\\").replace(b'"', b'\\"')
        return b'"%b"' % escaped if _NEEDS_QUOTES.search(text) else text

    return b"{%b}" % b",".join(b"NULL" if item is None else quoted(encode(item)) for item in items)


# --- binary ---------------------------------------------------------------------------------------


def _binary_array(oid: int, encode: Encoder, items: list[Any]) -> bytes:
    if not items:
        return struct.pack(">iiI", 0, 0, oid)
    head = struct.pack(">iiIii", 1, None in items, oid, len(items), 1)
    return head + b"".join(sized(None if item is None else encode(item)) for item in items)


def _binary_numeric(value: Decimal | int | str) -> bytes:
    """Encode a numeric, whose digits are in base 10,000."""
    text = f"{Decimal(value):f}"
    whole, _, fraction = text.lstrip("-").partition(".")
    padded = "0" * (-len(whole) % 4) + whole + fraction + "0" * (-len(fraction) % 4)
    digits = [int(padded[start : start + 4]) for start in range(0, len(padded), 4)]
    weight = (len(whole) - 1) // 4
    while digits and not digits[0]:
        digits, weight = digits[1:], weight - 1
    while digits and not digits[-1]:
        digits.pop()
    sign = 0x4000 if text.startswith("-") else 0
    return struct.pack(
        f">HhHH{len(digits)}H", len(digits), weight if digits else 0, sign, len(fraction), *digits
    )


def _since_2000(count: int, size: int, per_day: int) -> bytes:
    """Infinity and out-of-range values become the highest or the lowest number."""
    highest = 2 ** (8 * size - 1) - 1
    count = highest if count >= highest else max(count - _DAYS_TO_2000 * per_day, -highest - 1)
    return count.to_bytes(size, signed=True)


_NO_TIME: Final = datetime.timedelta(0)
_MICROSECOND: Final = datetime.timedelta(microseconds=1)
_FLOAT4: Final = struct.Struct(">f").pack

_TEXT: Final[dict[PostgresType, Encoder]] = {
    **dict.fromkeys((types.TEXT, types.UUID), str.encode),
    types.JSON: _strict_json,
    **dict.fromkeys((types.INT2, types.INT4, types.INT8), b"%d".__mod__),
    types.BOOL: lambda value: b"t" if value else b"f",
    types.BYTEA: lambda value: b"\\x" + value.hex().encode(),
    types.FLOAT4: _short_float,
    types.FLOAT8: _float,
    types.NUMERIC: lambda value: f"{Decimal(value):f}".encode(),
    types.DATE: _date,
    types.TIME: lambda value: _clock(value).encode(),
    types.TIMESTAMP: _timestamp,
    types.TIMESTAMPTZ: _timestamp,
    types.INTERVAL: _interval,
}
_BINARY: Final[dict[PostgresType, Encoder]] = {
    types.BOOL: struct.Struct("?").pack,
    types.BYTEA: bytes,
    types.INT2: struct.Struct(">h").pack,
    types.INT4: struct.Struct(">i").pack,
    types.INT8: struct.Struct(">q").pack,
    types.FLOAT4: _FLOAT4,
    types.FLOAT8: struct.Struct(">d").pack,
    types.NUMERIC: _binary_numeric,
    types.UUID: lambda value: uuid.UUID(value).bytes,
    types.DATE: partial(_since_2000, size=4, per_day=1),
    types.TIME: struct.Struct(">q").pack,
    **dict.fromkeys((types.TIMESTAMP, types.TIMESTAMPTZ), partial(_since_2000, size=8, per_day=_DAY)),
    types.INTERVAL: lambda value: struct.pack(">qii", value[2] // 1_000, value[1], value[0]),
}
"""Text and JSON are the same in both formats."""
