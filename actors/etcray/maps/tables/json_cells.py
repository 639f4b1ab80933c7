"""The plain form of a value as JSON text, and back. Part of format 5 of jobs.

Bytes are in Base64, decimals as strings, dates and times as in ISO 8601, and durations in nanoseconds.
The value's own type says how to read the text, so a value reads back as it would from any other column.
"""

from __future__ import annotations

import base64
import datetime as dt
import decimal
import json
from collections.abc import Callable
from typing import Any, Final

from etcray.maps.tables.schemas import Type

_EPOCH: Final = dt.datetime(1970, 1, 1)
_SECOND: Final = dt.timedelta(seconds=1)
_TIMES: Final = ("date", "time", "timestamp", "utc")
_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class Encoded(bytes):
    """The plain form of a value that is stored as JSON text or as a pickle."""


def encode(kind: Type, plain: Any) -> Encoded:
    """`plain` must contain no pickle."""
    return Encoded(_dumps(_mapped(kind, plain, _to_json)).encode())


def decode(kind: Type, text: bytes) -> Any:
    return _mapped(kind, json.loads(text), _from_json)


def _mapped(kind: Type, value: Any, convert: Callable[[Type, Any], Any]) -> Any:
    """A copy of the value, with `convert` applied to each scalar."""
    if value is None:
        return None
    if type(value) is Encoded:
        return json.loads(value)
    if kind.kind == "struct":
        return {name: _mapped(own, value.get(name), convert) for name, own in kind.fields.items()}
    if kind.kind == "map":
        return {name: _mapped(own, value[name], convert) for own, name in kind.with_types(value)}
    if kind.kind == "list":
        elements = value.tolist() if hasattr(value, "shape") else value
        return [_mapped(own, one, convert) for own, one in kind.with_types(elements)]
    return convert(kind, value)


def _to_json(kind: Type, plain: Any) -> Any:
    if kind.kind == "number":
        return float(plain) if "f" in kind.unit else int(plain)
    if kind.kind == "bytes":
        return base64.b64encode(plain).decode()
    if kind.kind == "decimal":
        return f"{decimal.Decimal(plain):.{kind.unit}f}"
    try:
        return _time_text(kind.kind, plain) if kind.kind in _TIMES else plain
    except OverflowError:  # NumPy has years that Python lacks
        return plain


def _time_text(kind: str, plain: int) -> str:
    if kind == "date":
        return (_EPOCH.date() + dt.timedelta(plain)).isoformat()
    seconds, nanoseconds = divmod(plain, 10**9)
    text = (_EPOCH + seconds * _SECOND).isoformat() + f".{nanoseconds:09d}".rstrip("0.")
    if kind == "time":
        return text.partition("T")[2]
    return f"{text}Z" if kind == "utc" else text


def _from_json(kind: Type, data: Any) -> Any:
    if kind.kind == "json":
        return Encoded(_dumps(data).encode())
    if kind.kind == "bytes":
        return base64.b64decode(data)
    if kind.kind not in _TIMES or not isinstance(data, str):
        return data
    whole, _, fraction = data.removesuffix("Z").partition(".")
    span = dt.datetime.fromisoformat(f"1970-01-01T{whole}" if kind.kind == "time" else whole) - _EPOCH
    return span.days if kind.kind == "date" else span // _SECOND * 10**9 + int(fraction.ljust(9, "0"))
