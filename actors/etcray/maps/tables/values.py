"""A result to its type and a plain copy, and back. Part of format 5 of jobs.

A plain value has only None, numbers, strings, lists, dictionaries and NumPy arrays of numbers. A date is its
days since 1970, and any other time its nanoseconds. Nothing is left to Arrow's inference.
"""

from __future__ import annotations

import dataclasses
import datetime as dt
import decimal
import math
import sys
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import Any, Final

from etcray.client import CodecError
from etcray.client.objects import codecs, json_values
from etcray.maps import encoding
from etcray.maps.tables import json_cells, schemas
from etcray.maps.tables.json_cells import Encoded
from etcray.maps.tables.schemas import NEGATIVE, NO_FLOAT, NO_NANOSECONDS, NULL, Type

DEPTH_MAX: Final = 16
NUMBERS: Final = {"|b1", "|i1", "<i2", "<i4", "<i8", "|u1", "<u2", "<u4", "<u8", "<f2", "<f4", "<f8"}

_SCALARS: Final = {bool: Type("bool"), float: Type("number", "<f8"), str: Type("str"), bytes: Type("bytes")}
_NAN: Final = _SCALARS[float]._replace(is_missing=True)
_FLOATS: Final = Type("list", "", (_SCALARS[float],))
_EPOCH: Final = dt.datetime(1970, 1, 1)
_MICROSECOND: Final = dt.timedelta(microseconds=1)
_DIGITS: Final = decimal.Context(prec=schemas.DIGITS_MAX)

Cell = tuple[Type, Any]


class MisfitError(Exception):
    """No typed column holds a value."""

    def __init__(self, problem: str, field: str = "") -> None:
        super().__init__(problem, field)

    def __str__(self) -> str:
        problem, field = self.args
        return f"the field {field!r} {problem}" if field else f"the result {problem}"

    def below(self, name: str) -> MisfitError:
        problem, field = self.args
        return MisfitError(problem, f"{name}.{field}" if field else name)


class Converter:
    """Converts results to their types and plain forms. The job's codec encodes a field that has no type, or
    else the whole result. With pickle, none of the conversions of `_converted` is made."""

    def __init__(self, codec: codecs.Codec, classes: dict[str, bytes]) -> None:
        self.size = 0
        """The approximate size of the last result, in bytes."""
        self._codec: codecs.Codec = codec
        self._classes = classes

    def result(self, value: Any) -> Cell:
        """Raises MisfitError if only pickle would store the value, and CodecError if nothing would."""
        self.size = 0
        return self._or_encoded(value, 0)

    def _or_encoded(self, value: Any, depth: int) -> Cell:
        try:
            return self._cell(value, depth)
        except MisfitError as misfit:
            try:
                data = encoding.encode(value, self._codec, self._classes)
            except CodecError:
                encoding.encode(value, "pickle", {})
                raise misfit from None
        self.size += len(data)
        return Type(self._codec), Encoded(data)

    def _cell(self, value: Any, depth: int) -> Cell:
        kind = type(value)
        self.size += 8
        if value is None:
            return NULL, None
        if kind is float and value != value:
            return _NAN, value
        if kind in _SCALARS:
            self.size += _size_of(value) if kind in (str, bytes) else 0
            return _SCALARS[kind], value
        if kind is int:
            return _number("<i8" if value < 2**63 else "<u8", _flags(value, value)), value
        if depth >= DEPTH_MAX:
            raise MisfitError(f"contains itself, or has more than {DEPTH_MAX} levels")
        if kind is list:
            return self._list(value, depth)
        if kind in (dict, Counter) and all(type(name) is str for name in value):
            return self._dictionary(value, depth)
        return self._of_library(value, depth)

    def _of_library(self, value: Any, depth: int) -> Cell:
        kind = type(value)
        if (numpy := sys.modules.get("numpy")) and kind.__module__ == "numpy":
            with suppress(OverflowError):
                if kind is numpy.ndarray or isinstance(value, numpy.generic):
                    return self._array("array" if kind is numpy.ndarray else "scalar", value, depth)
        if kind is getattr(sys.modules.get("torch"), "Tensor", None) and not vars(value):
            with suppress(TypeError, RuntimeError, OverflowError):  # sparse, nested, quantized or complex
                if "bfloat16" in str(value.dtype):  # Parquet lacks it, and float32 holds it exactly
                    return self._array("bfloat16", value.float().numpy(force=True), depth)
                return self._array("tensor", value.numpy(force=True), depth)
        with suppress(OverflowError):
            if cell := _time_or_decimal(value):
                return cell
        with suppress(TypeError, ValueError, OverflowError):
            if self._codec == "json":
                converted = _converted(value)
                return self._cell(converted, depth + (type(converted) not in (list, dict)))
        raise MisfitError(f"has a {kind.__name__} that no column can hold: {value!r:.60}")

    def _list(self, values: list[Any], depth: int) -> Cell:
        if set(map(type, values)) == {float}:
            self.size += 8 * len(values)
            return _FLOATS, values.copy()
        cells = [self._cell(one, depth + 1) for one in values]
        return _container("list", [kind for kind, _ in cells]), [plain for _, plain in cells]

    def _dictionary(self, values: dict[str, Any], depth: int) -> Cell:
        types, plain, convert = [], {}, self._cell if depth else self._or_encoded
        for name, value in values.items():
            try:
                kind, plain[name] = convert(value, depth + 1)
            except MisfitError as error:
                raise error.below(name) from None
            types.append(kind)
        if type(values) is dict and schemas.can_be_columns(names := tuple(values)):
            return Type("struct", "", tuple(types), names), plain
        self.size += _size_of("".join(values))
        return _container("map", types)._replace(
            origin=None if type(values) is dict else ("Counter", "")
        ), plain

    def _array(self, origin: str, array: Any, depth: int) -> Cell:
        """Raises OverflowError if no column holds its dtype or its values."""
        dtype, shape = array.dtype, array.shape
        if depth + len(shape) > DEPTH_MAX or not (dtype.str in NUMBERS or dtype.kind in "Mm"):
            raise OverflowError
        self.size += array.nbytes
        if dtype.kind in "Mm":
            element, plain = _numpy_times(array)
            if plain is None and self._codec == "pickle":
                raise MisfitError("is NaT")
        else:
            flags = _flags(int(array.min()), int(array.max())) if dtype.kind in "iu" and array.size else 0
            element = _SCALARS[bool] if dtype.kind == "b" else _number(dtype.str, flags)
            plain = array.copy() if shape else array.item()
            if not array.size or (not shape and plain != plain):
                element = element._replace(is_missing=True)
        return array_type(element, (origin, dtype.str), len(shape), None if array.size else shape), plain


def _flags(low: int, high: int) -> int:
    if low < -(2**63) or high >= 2**64:
        raise MisfitError("has an integer of more than 64 bits")
    return NEGATIVE * (low < 0) | NO_FLOAT * (max(-low, high) > 2**53)


@lru_cache(schemas.TYPES_CACHED_MAX)
def _number(dtype: str, flags: int) -> Type:
    return Type("number", dtype, extent=flags)


@lru_cache(schemas.TYPES_CACHED_MAX)
def array_type(
    kind: Type, origin: tuple[str, str] | None, levels: int, empty: tuple[int, ...] | None
) -> Type:
    for _ in range(levels):
        kind = Type("list", "", (kind,))
    return kind._replace(origin=origin, empty_shape=empty)


def _container(kind: str, types: list[Type]) -> Type:
    distinct = dict.fromkeys(types)
    both = schemas.of_elements(map(schemas.as_column, distinct))
    are_alike = all(_reads_back_as(one, both) for one in distinct)
    return Type(kind, "", (both,), elements=() if are_alike else tuple(types))


def _reads_back_as(kind: Type, wider: Type) -> bool:
    if kind == wider:
        return True
    if kind == NULL:
        return not wider.is_missing
    if (kind.kind, wider.kind) == ("struct", "map"):
        return all(_reads_back_as(one, wider.items[0]) for one in kind.items)
    own, other = (one._replace(items=(), extent=0, is_missing=False) for one in (kind, wider))
    return own == other and all(map(_reads_back_as, kind.items, wider.items))


def _size_of(text: str | bytes) -> int:
    try:
        return len(text.encode() if isinstance(text, str) else text)
    except UnicodeEncodeError:
        raise MisfitError("has a string that is not valid Unicode") from None


def _time(kind: str, unit: str, nanoseconds: int) -> Type:
    if abs(nanoseconds) >= 2**63 * (1 if unit == "ns" else 1_000):
        raise OverflowError
    return Type(kind, unit, extent=NO_NANOSECONDS * (abs(nanoseconds) >= 2**63))


def _numpy_times(array: Any) -> Cell:
    """NaT becomes None."""
    import numpy

    letter, unit = array.dtype.kind, numpy.datetime_data(array.dtype)[0]
    is_date = letter == "M" and unit in "YMWD"
    unit = "D" if is_date else "ns" if unit in ("ns", "ps", "fs", "as") else "us"
    times, is_missing = numpy.asarray(array).astype(f"{letter}8[{unit}]"), numpy.isnat(array)
    is_safe = numpy.can_cast(array.dtype, times.dtype, "same_kind")
    if not is_safe or not ((times.astype(array.dtype) == array) | is_missing).all():
        raise OverflowError
    counts = numpy.where(is_missing, 0, times.view("i8")).astype(object) * (1_000 if unit == "us" else 1)
    largest = max(map(abs, numpy.ravel(counts).tolist()), default=0)
    if is_date and largest >= 2**31:
        raise OverflowError
    kind = Type("date") if is_date else _time("timestamp" if letter == "M" else "duration", unit, largest)
    return kind, numpy.where(is_missing, None, numpy.array(counts, object)).tolist()  # type: ignore[call-overload]


def _time_or_decimal(value: Any) -> Cell | None:
    kind = type(value)
    if kind is dt.date:
        return Type("date"), (value - _EPOCH.date()).days
    if kind is decimal.Decimal and value.is_finite():
        places, digits = max(0, -value.as_tuple().exponent), max(0, value.adjusted() + 1)
        fits = places + digits <= schemas.DIGITS_MAX
        return (Type("decimal", str(places), extent=digits), value) if fits else None
    if getattr(value, "tzinfo", None) not in (None, dt.UTC) or getattr(value, "fold", 0) == 1:
        return None
    if kind is dt.time and value.tzinfo is None:
        return Type("time", "us"), (dt.datetime.combine(_EPOCH, value) - _EPOCH) // _MICROSECOND * 1_000
    if not isinstance(value, dt.datetime | dt.timedelta):
        return None
    name = "duration" if isinstance(value, dt.timedelta) else "utc" if value.tzinfo else "timestamp"
    if kind.__module__.startswith("pandas") and kind.__name__ in ("Timestamp", "Timedelta"):
        own, plain = _numpy_times(array := value.asm8)  # type: ignore[union-attr]
        return own._replace(kind=name, origin=("pandas", array.dtype.str)), plain
    span = value if isinstance(value, dt.timedelta) else value.replace(tzinfo=None) - _EPOCH
    plain = span // _MICROSECOND * 1_000
    return (_time(name, "us", plain), plain) if kind in (dt.datetime, dt.timedelta) else None


def _converted(value: Any) -> Any:
    """One step of the conversions that the manual lists. Raises TypeError if there is none."""
    kind = type(value)
    if isinstance(value, Enum):
        return value.value
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, tuple) and (kind is tuple or hasattr(kind, "_fields")):
        return list(value) if kind is tuple else dict(zip(kind._fields, value, strict=True))
    if kind in (dict, Counter, OrderedDict, defaultdict):
        names = json_values.exact(dict.fromkeys(value))
        return (Counter if kind is Counter else dict)(dict(zip(names, value.values(), strict=True)))
    if kind.__module__.startswith("pandas") and kind.__name__ in ("NaTType", "NAType"):
        return None
    if isinstance(value, dt.datetime) and (value.fold or value.tzinfo not in (None, dt.UTC)):
        return (value.astimezone(dt.UTC) if value.tzinfo else value).replace(fold=0)
    return json_values.converted(value)


def restored(kind: Type, plain: Any, decode: Callable[[bytes], Any]) -> Any:
    """The value of this type. `plain` may come from a column of a wider one."""
    if kind.is_missing:
        plain = math.nan
    if kind.kind == "null" or plain is None:
        return None
    if type(plain) is Encoded:
        if kind.kind in schemas.ENCODED or codecs.is_pickle(plain):
            return decode(plain)
        return restored(kind, json_cells.decode(kind, plain), decode)
    if kind.origin and kind.origin[0] != "Counter":
        return _from_numpy(kind, plain)
    if kind.kind in ("struct", "map", "list"):
        return _restored_container(kind, plain, decode)
    return _restored_scalar(kind, plain)


def _restored_container(kind: Type, plain: Any, decode: Callable[[bytes], Any]) -> Any:
    if kind.kind == "struct":
        pairs = zip(kind.names, kind.items, strict=True)
        return {name: restored(own, plain.get(name), decode) for name, own in pairs}
    if kind.kind == "map":
        values = {name: restored(own, plain[name], decode) for own, name in kind.with_types(plain)}
        return Counter(values) if kind.origin else values
    if kind == _FLOATS and set(map(type, plain)) == {float}:
        return list(plain)
    return [restored(own, one, decode) for own, one in kind.with_types(plain)]


def _restored_scalar(kind: Type, plain: Any) -> Any:
    match kind.kind:
        case "number":
            return float(plain) if "f" in kind.unit else int(plain)
        case "decimal":
            return decimal.Decimal(plain).quantize(decimal.Decimal(f"1e-{kind.unit}"), context=_DIGITS)
        case "date":
            return _EPOCH.date() + dt.timedelta(plain)
        case _ if kind.unit == "ns":  # in format 4, in a list of mixed classes
            dtype = "<m8[ns]" if kind.kind == "duration" else "<M8[ns]"
            return _from_numpy(kind._replace(origin=("pandas", dtype)), plain)
        case "duration":
            return plain // 1_000 * _MICROSECOND
        case "time" | "timestamp" | "utc":
            epoch = _EPOCH.replace(tzinfo=dt.UTC) if kind.kind == "utc" else _EPOCH
            time = epoch + plain // 1_000 * _MICROSECOND
            return time.time() if kind.kind == "time" else time
    return bool(plain) if kind.kind == "bool" else plain


def _from_numpy(kind: Type, plain: Any) -> Any:
    import numpy

    assert kind.origin is not None
    (origin, dtype), element = kind.origin, kind
    if dtype not in NUMBERS:
        while element.items:
            (element,) = element.items
        scale = 1_000 if element.unit == "us" else 1
        counts = numpy.vectorize(lambda one: -(2**63) if one is None else one // scale, ["i8"])(
            numpy.array(plain, object)
        )
        plain = numpy.asarray(counts).view(f"{dtype[1]}8[{element.unit or 'D'}]")
    array = numpy.asarray(plain, dtype)
    array = array if array.size or kind.empty_shape is None else array.reshape(kind.empty_shape)
    if origin == "pandas":
        import pandas  # type: ignore[import-untyped, unused-ignore]

        zone = {"tz": dt.UTC} if kind.kind == "utc" else {}
        return (pandas.Timedelta if kind.kind == "duration" else pandas.Timestamp)(array[()], **zone)
    if origin in ("array", "scalar"):
        return array if origin == "array" else array[()]
    import torch  # type: ignore[import-not-found, unused-ignore]

    return torch.from_numpy(array).bfloat16() if origin == "bfloat16" else torch.from_numpy(array)
