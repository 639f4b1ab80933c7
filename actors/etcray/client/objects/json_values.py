"""Which Python values JSON can hold, and the conversions on the way."""

from __future__ import annotations

import dataclasses
import datetime as dt
import json
import math
import sys
from collections import Counter, OrderedDict, defaultdict
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, Final
from uuid import UUID

import msgspec

DEPTH_MAX: Final = 200
"""Far enough below Python's recursion limit that any reader can decode the value."""

_SCALARS: Final = frozenset({type(None), bool, int, float, str})
_DICTIONARIES: Final = frozenset({dict, Counter, OrderedDict, defaultdict})


def exact(value: Any, depth: int = 0) -> Any:
    """The value as JSON will read it back. Raises TypeError or ValueError if that would lose more than this:
    a tuple becomes a list, a key a string, a dictionary of `collections` a plain one, and others what
    `converted` makes of them."""
    kind = type(value)
    if kind in _SCALARS:
        return value
    if depth >= DEPTH_MAX:
        raise ValueError(f"it contains itself, or has more than {DEPTH_MAX} levels")
    if kind in (list, tuple):
        if _SCALARS.issuperset(map(type, value)):
            return list(value)
        return [exact(one, depth + 1) for one in value]
    if kind in _DICTIONARIES:
        plain = {_key(key): exact(one, depth + 1) for key, one in value.items()}
        if len(plain) < len(value):
            raise ValueError("two keys of a dictionary are the same as strings")
        return plain
    return exact(converted(value), depth + 1)


def _key(key: Any) -> str:
    plain = exact(key)
    if type(plain) not in _SCALARS:
        raise TypeError(f"a key of type {type(key).__name__} is not JSON serializable")
    return plain if isinstance(plain, str) else json.dumps(plain)


def converted(value: Any) -> Any:
    """One step towards JSON, for a value of a type that JSON lacks. The parts of the result may need further
    steps. Raises TypeError or ValueError if there is no conversion, or if it would drop data."""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, UUID | Decimal):
        return msgspec.to_builtins(value)
    if isinstance(value, dt.date | dt.time | dt.timedelta):
        return msgspec.to_builtins(_plain_time(value))
    if dataclasses.is_dataclass(type(value)):
        return _fields(value)
    model_type: Any = getattr(sys.modules.get("pydantic"), "BaseModel", ())
    if isinstance(value, model_type):
        _check_dump(value.model_dump())
        return value.model_dump(mode="json", by_alias=True)
    return from_array(value)


def _plain_time(value: Any) -> Any:
    kind = type(value)
    if kind.__module__.startswith("pandas") and kind.__name__ in ("Timestamp", "Timedelta"):
        is_span = isinstance(value, dt.timedelta)
        if value.nanoseconds if is_span else value.nanosecond:
            raise ValueError(f"{value!r} would lose its nanoseconds")
        value = value.to_pytimedelta() if is_span else value.to_pydatetime()
    elif kind not in (dt.datetime, dt.date, dt.time, dt.timedelta):
        raise TypeError(f"Object of type {kind.__name__} is not JSON serializable")
    if getattr(value, "tzinfo", None) is not None:
        offset = value.utcoffset()
        if offset is None or offset % dt.timedelta(minutes=1):
            raise ValueError(f"{value!r} has no offset from UTC in whole minutes")
    return value


def _fields(value: Any) -> dict[str, Any]:
    """msgspec would convert the fields' values too, also those that the codec refuses, such as sets."""
    kind = type(value)
    fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    for name in getattr(value, "__dict__", ()):
        is_derived = name.startswith("_") or isinstance(getattr(kind, name, None), cached_property)
        if name not in fields and not is_derived:
            raise ValueError(f"{kind.__name__}.{name} would be lost, because it is no field of the dataclass")
    return fields


def _check_dump(value: Any) -> None:
    """Refuse what pydantic's JSON would mask, turn into null, round, or put into an arbitrary order."""
    if isinstance(value, dict | list | tuple):
        for one in value.values() if isinstance(value, dict) else value:
            _check_dump(one)
    elif isinstance(value, set | frozenset) or hasattr(value, "get_secret_value"):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    elif isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"a pydantic model has the float {value}")
    elif isinstance(value, dt.date | dt.time | dt.timedelta):
        _plain_time(value)


def from_array(value: Any) -> Any:
    """The elements of a NumPy scalar, an array or a tensor. Raises TypeError for anything else that has
    `tolist`: that would drop the labels of a Series, the mask of an array, or the unit of a time."""
    kind = type(value)
    if any(base.__module__ == "numpy" and base.__name__ in ("ndarray", "generic") for base in kind.__mro__):
        dtype = value.dtype
        is_plain = kind.__module__ == "numpy" and kind.__name__ != "matrix"
        if is_plain and (dtype.kind in "biuUTO" or (dtype.kind == "f" and dtype.itemsize <= 8)):
            return value.tolist()
        raise TypeError(f"Object of type {kind.__name__} with dtype {dtype} is not JSON serializable")
    if hasattr(kind, "__dlpack__") and hasattr(kind, "tolist"):
        return value.tolist()
    raise TypeError(f"Object of type {kind.__name__} is not JSON serializable")
