"""Converts the values of SQL results from Arrow to Python.

Python cannot represent some values: years after 9999 or before 1, infinity, and the time 24:00. Each of these
becomes DuckDB's text for it, without affecting the rest of its column. There are two conversions:

- `python_values` matches DuckDB's own client. Infinity is Python's last datetime, and a duration is a
  `timedelta` with months of 30 days.
- `exact_values` is for output as JSON, CSV or a table. Infinity and durations are text, and nothing is
  rounded.

Fields are marked with DuckDB's types (`result_types`), which identify values that were sent as text.
"""

from __future__ import annotations

import base64
import datetime
import itertools
import json
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from etcray_storage.query.result_types import SQL_TYPE

_PER_SECOND: Final = {"s": 1, "ms": 1_000, "us": 1_000_000, "ns": 1_000_000_000}
_DAY_SECONDS: Final = 86_400
_EPOCH: Final = datetime.date(1970, 1, 1).toordinal()
_FIRST_DAY: Final = datetime.date.min.toordinal() - _EPOCH
_LAST_DAY: Final = datetime.date.max.toordinal() - _EPOCH
_CYCLE_DAYS: Final = 146_097
"""The calendar repeats after 400 years."""

_PLAIN_BYTES: Final = frozenset(range(0x20, 0x7F)) - frozenset(b"\\'\"")
"""The bytes that DuckDB writes as characters; the others become hex escapes."""
_BYTE_TEXTS: Final = [chr(byte) if byte in _PLAIN_BYTES else f"\\x{byte:02X}" for byte in range(256)]
_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


def python_values(column: pa.ChunkedArray, field: pa.Field) -> list[Any]:
    """The values as DuckDB's own client gives them."""
    return [value for chunk in column.chunks for value in _values(chunk, field, exact=False)]


def exact_values(column: pa.ChunkedArray, field: pa.Field) -> list[Any]:
    """The values for output, without rounding."""
    return [value for chunk in column.chunks for value in _values(chunk, field, exact=True)]


def sql_type(field: pa.Field) -> str:
    """DuckDB's name of the type; "" if the field has no mark."""
    name: bytes = (field.metadata or {}).get(SQL_TYPE, b"")
    return name.decode()


def is_sent_as_text(field: pa.Field) -> bool:
    """Whether the field's strings stand for values of another type."""
    return sql_type(field) in _READERS


def text_of(value: Any) -> str:
    """An exact value as text. Bytes are text if they are UTF-8, else as DuckDB writes them."""
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return value.decode("latin-1").translate(_BYTE_TEXTS)
    if isinstance(value, datetime.datetime):
        is_whole = value.microsecond % 1_000 == 0
        return value.isoformat(sep=" ", timespec="milliseconds" if is_whole else "microseconds")
    if isinstance(value, dict | list):
        return _to_json(json_value(value))
    return str(value)


def json_value(value: Any) -> Any:
    """An exact value for the command line's JSON: bytes in base64, times in ISO 8601, and numbers that JSON
    cannot hold as text."""
    match value:
        case bytes():
            return base64.b64encode(value).decode()
        case datetime.datetime() | datetime.date() | datetime.time():
            return value.isoformat()
        case float() if not math.isfinite(value):
            return str(value)
        case Decimal():
            return str(value)
        case dict():
            return {str(key): json_value(item) for key, item in value.items()}
        case list() | tuple():
            return [json_value(item) for item in value]
    return value


def unique_names(names: Iterable[str]) -> list[str]:
    """Make column names unique as DuckDB does: the second `a` becomes `a_1`."""
    given = list(names)
    taken, used = set(given), set[str]()
    for place, name in enumerate(given):
        if name in used:
            numbered = (f"{name}_{number}" for number in itertools.count(1))
            given[place] = next(candidate for candidate in numbered if candidate not in taken)
            taken.add(given[place])
        used.add(name)
    return given


class Nanoseconds(datetime.datetime):
    """A time with more precision than microseconds."""

    nanosecond = 0
    """The nanoseconds beyond the last whole microsecond, 0 to 999."""

    @classmethod
    def of(cls, moment: datetime.datetime, nanosecond: int) -> Nanoseconds:
        fine = cls.combine(moment, moment.timetz())
        fine.nanosecond = nanosecond
        return fine

    def isoformat(self, sep: str = "T", timespec: str = "auto") -> str:
        text = super().isoformat(sep, "microseconds")
        return f"{text[:26]}{self.nanosecond:03}{text[26:]}"


# --- nested values --------------------------------------------------------------------------------


def _values(array: pa.Array, field: pa.Field, *, exact: bool) -> list[Any]:
    kind = array.type
    if pa.types.is_fixed_size_list(kind):
        array = array.cast(pa.list_(kind.value_field))
    if pa.types.is_list(array.type):
        return _sliced(array, _values(array.values, kind.value_field, exact=exact))
    if pa.types.is_map(kind):
        keys = _values(array.keys, kind.key_field, exact=exact)
        return _sliced(
            array, list(zip(keys, _values(array.items, kind.item_field, exact=exact), strict=True))
        )
    if pa.types.is_struct(kind):
        columns = [_values(member, kind[place], exact=exact) for place, member in enumerate(array.flatten())]
        names = [member.name for member in kind]
        rows = zip(array.is_valid().to_pylist(), *columns, strict=True)
        return [dict(zip(names, row, strict=True)) if is_valid else None for is_valid, *row in rows]
    if pa.types.is_union(kind):
        places = range(kind.num_fields)
        columns = [_values(array.field(place), kind.field(place), exact=exact) for place in places]
        return [columns[scalar.type_code][row] for row, scalar in enumerate(array)]
    if pa.types.is_temporal(kind):
        return _durations(array, exact) if pa.types.is_interval(kind) else _times(array, exact)
    read = _READERS.get(sql_type(field))
    values: list[Any] = array.to_pylist()
    if read is None or (exact and read is _zoned_time):
        return values
    return [None if value is None else read(value) for value in values]


def _sliced(array: pa.Array, items: list[Any]) -> list[list[Any] | None]:
    """Split consecutive items into lists or maps."""
    bounds = itertools.pairwise(array.offsets.to_pylist())
    valid = array.is_valid().to_pylist()
    return [
        items[start:end] if is_valid else None for is_valid, (start, end) in zip(valid, bounds, strict=True)
    ]


# --- what DuckDB sent as text ---------------------------------------------------------------------


def _zoned_time(text: str) -> datetime.time | str:
    try:
        return datetime.time.fromisoformat(text)
    except ValueError:  # 24 o'clock
        return text


def _number(text: str) -> float | Decimal:
    """Parse a JSON number as a float, or as a Decimal if a float would lose digits."""
    number = float(text)
    return number if Decimal(repr(number)) == Decimal(text) else Decimal(text)


def _variant(text: str) -> Any:
    return json.loads(text, parse_float=_number)


_READERS: Final[dict[str, Callable[[str], Any]]] = {
    "UHUGEINT": Decimal,
    "TIME WITH TIME ZONE": _zoned_time,
    "VARIANT": _variant,
}


# --- times and durations --------------------------------------------------------------------------


def is_known_to_python(times: pa.Array) -> bool:
    """Whether Python has a value for each of these dates, times or timestamps."""
    return pc.all(_inside(times, _stored(times))).as_py() is not False


def is_finite(times: pa.Array) -> bool:
    """Whether there is no infinity among these dates or timestamps."""
    stored = _stored(times)
    infinity = 2 ** (stored.type.bit_width - 1) - 1
    return pc.any(pc.is_in(stored, pa.array([infinity, -infinity], stored.type))).as_py() is not True


def _times(array: pa.Array, exact: bool) -> list[Any]:
    stored = _stored(array)
    inside = _inside(array, stored)
    known = pc.if_else(inside, array, pa.scalar(None, array.type))
    is_fine = not pa.types.is_date(array.type) and array.type.unit == "ns"
    values: list[Any] = _fine_times(known, stored, exact) if is_fine else known.to_pylist()
    for place in pc.indices_nonzero(pc.invert(inside)).to_pylist():
        values[place] = _unknown(array.type, stored[place].as_py(), exact)
    return values


def _stored(array: pa.Array) -> pa.Array:
    return array.cast(pa.int32() if pa.types.is_date(array.type) else pa.int64())


def _inside(array: pa.Array, stored: pa.Array) -> pa.Array:
    """Return, for each value, whether Python can represent it."""
    first, last = _FIRST_DAY, _LAST_DAY
    if not pa.types.is_date(array.type):
        day = _DAY_SECONDS * _PER_SECOND[array.type.unit]
        first, last = (0, day - 1) if pa.types.is_time(array.type) else (first * day, (last + 1) * day - 1)
    infinity = 2 ** (stored.type.bit_width - 1) - 1
    first, last = max(first, 1 - infinity), min(last, infinity - 1)
    return pc.and_(pc.greater_equal(stored, first), pc.less_equal(stored, last))


def _unknown(kind: pa.DataType, stored: int, exact: bool) -> Any:
    """The text of a value that Python cannot represent."""
    if pa.types.is_time(kind):
        return _clock(stored, _PER_SECOND[kind.unit])
    if abs(stored) == 2 ** (kind.bit_width - 1) - 1:
        if exact:
            return "infinity" if stored > 0 else "-infinity"
        if pa.types.is_date(kind):
            return datetime.date.max if stored > 0 else datetime.date.min
        end = datetime.datetime.max if stored > 0 else datetime.datetime.min
        return end.replace(tzinfo=None if kind.tz is None else datetime.UTC)
    if pa.types.is_date(kind):
        return _calendar(stored)
    days, rest = divmod(stored, _DAY_SECONDS * _PER_SECOND[kind.unit])
    return f"{_calendar(days)} {_clock(rest, _PER_SECOND[kind.unit])}{'' if kind.tz is None else '+00'}"


def _calendar(days: int) -> str:
    """A day of any year, as DuckDB writes it."""
    cycles, day = divmod(days, _CYCLE_DAYS)
    date = datetime.date.fromordinal(_EPOCH + day)
    year = date.year + 400 * cycles
    return f"{year:04}-{date:%m-%d}" if year > 0 else f"{1 - year:04}-{date:%m-%d} (BC)"


def _clock(stored: int, per_second: int) -> str:
    """Format a time of day as DuckDB does. The hours may exceed 24."""
    seconds, fraction = divmod(stored, per_second)
    digits = f"{fraction:0{len(str(per_second)) - 1}}".rstrip("0") if fraction else ""
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{'.' if digits else ''}{digits}"


def _fine_times(array: pa.Array, stored: pa.Array, exact: bool) -> list[Any]:
    """Convert nanosecond values, which are finer than Python's."""
    if not exact:
        with suppress(ValueError):
            return list(array.to_pylist())  # of timestamps pandas makes its own, where it is installed
    rests = [0 if count is None else count % 1_000 for count in stored.to_pylist()]
    if pa.types.is_time(array.type):
        times = zip(array.to_pylist(), rests, stored.to_pylist(), strict=True)
        return [_clock(count, 1_000_000_000) if time and rest else time for time, rest, count in times]
    whole = pc.floor_temporal(array, unit="microsecond").cast(pa.timestamp("us", array.type.tz))
    return [
        Nanoseconds.of(moment, rest) if moment and rest else moment
        for moment, rest in zip(whole.to_pylist(), rests, strict=True)
    ]


def _durations(array: pa.Array, exact: bool) -> list[Any]:
    values = array.to_pylist()
    return [None if value is None else _duration(*value, exact=exact) for value in values]


def _duration(months: int, days: int, nanoseconds: int, *, exact: bool) -> datetime.timedelta | str:
    microseconds = nanoseconds // 1_000
    if not exact:
        with suppress(OverflowError):
            return datetime.timedelta(days=30 * months + days, microseconds=microseconds)
    years = int(months / 12)
    counts = ((years, "year"), (months - 12 * years, "month"), (days, "day"))
    parts = [f"{count} {unit}{'' if abs(count) == 1 else 's'}" for count, unit in counts if count]
    if microseconds or not parts:
        parts.append(f"{'-' if microseconds < 0 else ''}{_clock(abs(microseconds), 1_000_000)}")
    return " ".join(parts)
