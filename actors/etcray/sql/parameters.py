"""Parameters of a query, from Python values to the JSON of `POST /sql`, and from there to the sandbox.

JSON's own values stand for themselves, and an array is a list. An object is one of:

    {"base64": "AAE="}                                a BLOB
    {"type": "TIMESTAMPTZ", "value": "2026-03-02"}    a value of that SQL type, given as text
    {"struct": {"a": 1}}                              a STRUCT

The sandbox gets the same, with bytes in place of the first.
"""

from __future__ import annotations

import base64
import binascii
import datetime
import math
import sys
from collections.abc import Mapping, Sequence, Set
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

Parameter = Any
"""None, bool, int, float, str, bytes, a datetime, date, time or timedelta, a Decimal, a UUID, a scalar of
numpy, pandas or Arrow, or a list, array or dict of these."""
Parameters = Sequence[Parameter] | Mapping[str, Parameter]

NESTING_MAX: Final = 16
_DIGITS_MAX: Final = 38
_FINE_UNITS: Final = ("ns", "ps", "fs", "as")


def typed(kind: str, text: str) -> dict[str, str]:
    return {"type": kind, "value": text}


def to_json(parameters: Parameters | None) -> object:
    """Raises TypeError."""
    if parameters is None:
        return []
    if isinstance(parameters, str | bytes):
        raise TypeError("parameters must be a list (for ?) or a mapping (for $name), not a single string")
    if isinstance(parameters, Mapping):
        return {str(name): _json(value, 0) for name, value in parameters.items()}
    return [_json(value, 0) for value in parameters]


def _json(value: Any, depth: int) -> object:
    if depth > NESTING_MAX:
        raise TypeError(f"a parameter may be nested at most {NESTING_MAX} deep")
    value = _python_value(value)
    match value:
        case None | bool():
            return value
        case str():
            return str.__str__(value)
        case int():
            return _integer(int(value))
        case float():
            return float(value) if math.isfinite(value) else typed("DOUBLE", str(value))
        case bytes() | bytearray() | memoryview():
            return {"base64": base64.b64encode(value).decode()}
        case datetime.date() | datetime.time() | datetime.timedelta():
            return _temporal(value)
        case Decimal():
            return decimal_of(value)
        case UUID():
            return typed("UUID", str(value))
        case Mapping():
            return {"struct": {str(name): _json(item, depth + 1) for name, item in value.items()}}
        case Sequence() | Set():
            return [_json(item, depth + 1) for item in value]
    raise TypeError(
        "a parameter must be None, a bool, a number, str, bytes, a date or time, a UUID, or a list or dict "
        f"of these, not {type(value).__name__}"
    )


def _python_value(value: Any) -> Any:
    """Convert a numpy, pandas, polars or Arrow value to a Python value, without importing those libraries."""
    numpy, pandas = sys.modules.get("numpy"), sys.modules.get("pandas")
    if pandas is not None and (value is pandas.NA or value is pandas.NaT):
        return None
    if numpy is not None and isinstance(value, numpy.ndarray | numpy.generic):
        if value.ndim:
            return list(value)
        return _numpy_scalar(value[()] if isinstance(value, numpy.ndarray) else value, numpy)
    for method in ("as_py", "to_pylist", "tolist", "to_list"):
        if callable(getattr(value, method, None)) and not isinstance(value, memoryview):
            return getattr(value, method)()
    return value


def _numpy_scalar(value: Any, numpy: Any) -> Any:
    """Convert a numpy scalar to a Python value. Times need extra care, because `item` returns an integer for
    a time in nanoseconds."""
    if not isinstance(value, numpy.datetime64 | numpy.timedelta64):
        return value.item() if isinstance(value, numpy.generic) else value
    unit = numpy.datetime_data(value.dtype)[0]
    if isinstance(value, numpy.timedelta64):
        return value.astype("timedelta64[us]").item()
    moment = (value.astype("datetime64[us]") if unit in _FINE_UNITS else value).item()
    if isinstance(moment, int):
        raise TypeError(f"a parameter must be a time within the years 1 to 9999, not {value}")
    if moment is not None and unit in _FINE_UNITS:
        from etcray.sql.values import Nanoseconds

        nanosecond = int(value.astype("datetime64[ns]").astype("int64")) % 1_000
        return Nanoseconds.of(moment, nanosecond) if nanosecond else moment
    return moment


def _integer(value: int) -> object:
    if -(2**63) <= value < 2**63:
        return value
    return typed("HUGEINT" if abs(value) < 2**127 else "BIGNUM", str(value))


def decimal_of(value: Decimal) -> dict[str, str]:
    """A DECIMAL, or a DOUBLE if it has too many digits for one."""
    _, digits, exponent = value.as_tuple()
    if isinstance(exponent, int):
        scale = max(0, -exponent)
        width = max(len(digits) + max(0, exponent), scale, 1)
        if width <= _DIGITS_MAX:
            return typed(f"DECIMAL({width},{scale})", f"{value:f}")
    return typed("DOUBLE", str(value))


def _temporal(value: datetime.date | datetime.time | datetime.timedelta) -> dict[str, str]:
    if isinstance(value, datetime.timedelta):
        return typed(
            "INTERVAL", f"{value.days} days {value.seconds * 10**6 + value.microseconds} microseconds"
        )
    if isinstance(value, datetime.time):
        return typed("TIME" if value.utcoffset() is None else "TIMETZ", value.isoformat())
    if not isinstance(value, datetime.datetime):
        return typed("DATE", value.isoformat())
    if value.utcoffset() is not None:
        return typed("TIMESTAMPTZ", value.isoformat())
    return typed("TIMESTAMP_NS" if getattr(value, "nanosecond", 0) else "TIMESTAMP", value.isoformat())


def from_json(given: list[Any] | dict[str, Any]) -> list[Any] | dict[str, Any]:
    """Convert JSON parameters to the form that `QueryRequest` carries. Raises ValueError."""
    if isinstance(given, dict):
        return {name: _checked(value, 0) for name, value in given.items()}
    return [_checked(value, 0) for value in given]


def _checked(value: Any, depth: int) -> Any:
    if depth > NESTING_MAX:
        raise ValueError(f"a parameter may be nested at most {NESTING_MAX} deep")
    match value:
        case list():
            return [_checked(item, depth + 1) for item in value]
        case {"base64": str(text), **others} if not others:
            try:
                return base64.b64decode(text, validate=True)
            except binascii.Error as error:
                raise ValueError(f"a parameter is not valid base64: {error}") from error
        case {"type": str(), "value": str(), **others} if not others:
            return value
        case {"struct": dict(fields), **others} if not others:
            return {"struct": {name: _checked(item, depth + 1) for name, item in fields.items()}}
        case dict():
            raise ValueError(
                'a parameter that is an object must be {"base64": TEXT}, {"type": TEXT, "value": TEXT} or '
                '{"struct": OBJECT}'
            )
        case int() if not isinstance(value, bool):
            return _integer(value)
    return value
