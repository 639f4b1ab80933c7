"""Results as Arrow tables, and back. This is part of format 3 of jobs.

A result is a row. A dictionary with string keys has a column for each key, and any other result has the one
column `result`. A value has a typed column only if its exact type is listed in `_typed`; all others are
stored by the job's codec. So nothing is left to Arrow's inference, and a row reads back as its result.

Results with the same columns and types share a `Layout`, and only they can share a file.
"""

from __future__ import annotations

import datetime
import json
import math
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import pyarrow as pa

from etcray.client import CodecError
from etcray.client.objects import codecs, json_values
from etcray.maps import encoding, records
from etcray_storage.errors import Code
from etcray_storage.limits import MIB

INDEX_COLUMN: Final = "item_index"
KEY_COLUMN: Final = "item_key"
RESULT_COLUMN: Final = "result"
FIELDS_MAX: Final = 1_024
DEPTH_MAX: Final = 8
LAYOUTS_MAX: Final = 16
"""The most layouts of one run. After that, a result that fits none of them is stored whole, by the codec."""
RESULT_BYTES_MAX: Final = 1_024 * MIB
"""A page of Parquet, and a column of Arrow, holds less than 2 GiB."""
ROWS_PER_DECODE: Final = 1_000
ARRAY_TYPES_MAX: Final = 256
"""Shapes whose types a process remembers."""

_PLAIN: Final = {bool: "bool", int: "int", float: "float", str: "str", bytes: "bytes"}
_ARRAYS: Final = ("scalar", "array", "tensor", "bfloat16")
_DTYPES: Final = {"|b1", "|i1", "<i2", "<i4", "<i8", "|u1", "<u2", "<u4", "<u8", "<f2", "<f4", "<f8"}
_ARROW_TYPES: Final = {
    "null": pa.null(),
    "bool": pa.bool_(),
    "int": pa.int64(),
    "float": pa.float64(),
    "str": pa.string(),
    "bytes": pa.binary(),
    "date": pa.date32(),
    "datetime": pa.timestamp("us"),
    "utc": pa.timestamp("us", "UTC"),
    "json": pa.string(),
    "pickle": pa.binary(),
}


class Type(NamedTuple):
    """The type of a column. Any column can also hold None."""

    kind: str
    """A key of `_ARROW_TYPES`, or one of `_ARRAYS`."""
    depth: int = 0
    """The levels of lists, or the dimensions of an array."""
    dtype: str = ""
    empty_shape: tuple[int, ...] | None = None
    """The shape of the arrays without elements, which nested lists do not keep."""


class Layout(NamedTuple):
    fields: tuple[str, ...] | None
    """The dictionary keys of the results; None if the results are not dictionaries."""
    types: tuple[Type, ...]


class Rows(NamedTuple):
    layout: Layout
    table: Any
    """The items' indexes or keys, and then a column for each type."""


_NULL: Final = Type("null")


# --- types --------------------------------------------------------------------------------------


def _common_type(one: Type, other: Type) -> Type | None:
    if one == other:
        return one
    for blank, full in ((one, other), (other, one)):
        if blank.kind == "null":
            is_list = full.kind not in _ARRAYS and full.depth >= blank.depth
            if blank.depth == 0 or is_list or full.kind in ("json", "pickle"):
                return full
        elif blank.kind in _ARRAYS and blank == full._replace(empty_shape=None):
            return full
    return None


def common(one: Layout, other: Layout) -> Layout | None:
    """The layout that holds the results of both, if there is one."""
    if one == other:
        return one
    if one.fields != other.fields:
        return None
    types = tuple(filter(None, map(_common_type, one.types, other.types)))
    return Layout(one.fields, types) if len(types) == len(one.types) else None


def place(layouts: list[Layout], layout: Layout) -> int:
    """Widen the first of `layouts` that can also hold `layout`, or else append it. Returns its position."""
    for at, known in enumerate(layouts):
        if (both := common(known, layout)) is not None:
            layouts[at] = both
            return at
    layouts.append(layout)
    return len(layouts) - 1


def _arrow_type(kind: Type) -> Any:
    arrow = pa.from_numpy_dtype(kind.dtype) if kind.dtype else _ARROW_TYPES[kind.kind]
    for _ in range(kind.depth):
        arrow = pa.list_(arrow)
    return arrow


# --- results to rows ----------------------------------------------------------------------------

_Cell = tuple[Type, Any, int]
"""A type, a copy of a value that its owner cannot change, and about its bytes."""


def _plain(value: Any, level: int = 0) -> _Cell | None:
    """Convert None, a scalar of `_PLAIN`, or a list whose elements have a common type."""
    kind = type(value)
    if value is None:
        return _NULL, None, 1
    if kind is str:
        try:
            return Type("str"), value, len(value if value.isascii() else value.encode()) + 4
        except UnicodeEncodeError:
            return None
    if kind in _PLAIN:
        fits = kind is not int or -(2**63) <= value < 2**63
        return (Type(_PLAIN[kind]), value, len(value) + 4 if kind is bytes else 8) if fits else None
    if kind is not list or level >= DEPTH_MAX:
        return None
    if set(map(type, value)) == {float}:
        return Type("float", 1), value.copy(), 8 * len(value)
    inner, copies, size = _NULL, [], 4
    for element in value:
        cell = _plain(element, level + 1)
        if cell is None or (both := _common_type(inner, cell[0])) is None:
            return None
        inner, size = both, size + cell[2]
        copies.append(cell[1])
    return Type(inner.kind, inner.depth + 1), copies, size


@lru_cache(ARRAY_TYPES_MAX)
def _array_type(kind: str, dtype: Any, shape: tuple[int, ...]) -> Type | None:
    fits = dtype.str in _DTYPES and len(shape) <= DEPTH_MAX
    return Type(kind, len(shape), dtype.str, None if math.prod(shape) else shape) if fits else None


def _array(kind: str, array: Any) -> _Cell | None:
    shape = array.shape
    found = _array_type(kind, array.dtype, shape)
    return found and (found, (shape, array.tobytes()), array.nbytes)


def _typed(value: Any) -> _Cell | None:
    kind, numpy, torch = type(value), sys.modules.get("numpy"), sys.modules.get("torch")
    if numpy is not None and kind is numpy.ndarray:
        return _array("array", value)
    if numpy is not None and isinstance(value, numpy.generic) and kind.__module__ == "numpy":
        return _array("scalar", value)
    if torch is not None and kind is torch.Tensor and not vars(value):
        try:
            if value.dtype == torch.bfloat16:  # Parquet lacks it, and float32 holds it exactly
                return _array("bfloat16", value.float().numpy(force=True))
            return _array("tensor", value.numpy(force=True))
        except (TypeError, RuntimeError):  # sparse, nested or quantized
            return None
    if kind is datetime.date:
        return Type("date"), value, 4
    if kind is datetime.datetime and not value.fold and (value.tzinfo or datetime.UTC) is datetime.UTC:
        return Type("utc" if value.tzinfo else "datetime"), value, 8
    return _plain(value)


@lru_cache(LAYOUTS_MAX)
def _are_column_names(names: tuple[str, ...]) -> bool:
    """SQL ignores the case of a name."""
    distinct = {name.casefold() for name in names if name and name.isprintable()}
    return len(distinct - {INDEX_COLUMN, KEY_COLUMN}) == len(names)


class Builder:
    """Collects results. Adds the classes that their pickles need to `classes`."""

    def __init__(self, codec: codecs.Codec, classes: dict[str, bytes], known: Iterable[Layout] = ()) -> None:
        self._codec = codec
        self._classes = classes
        self._layouts = list(known)
        self._rows: defaultdict[int, list[tuple[bytes, list[_Cell]]]] = defaultdict(list)
        """Ids and cells, by the position of their layout."""

    def add(self, item_id: bytes, value: Any) -> int:
        """Returns about the result's bytes. Raises CodecError for one that would not read back."""
        fields = None
        if type(value) is dict and 0 < len(value) <= FIELDS_MAX and set(map(type, value)) == {str}:
            fields = tuple(value) if _are_column_names(tuple(value)) else None
        cells = list(map(self._cell, value.values())) if fields else [self._cell(value)]
        types, _, sizes = zip(*cells, strict=True)
        is_known = (fields, types) in self._layouts
        if not is_known and self._has_no_room_for(Layout(fields, types)):
            cells = [self._encoded(value)]
            fields, types, sizes = None, (cells[0][0],), (cells[0][2],)
        size: int = len(item_id) + sum(sizes)
        if size > RESULT_BYTES_MAX:
            raise CodecError(
                Code.INVALID_ARGUMENT,
                f"the result is {size:,} bytes, and the limit is {RESULT_BYTES_MAX:,}: write it to a file, "
                "and return the path",
            )
        layouts: list[Any] = self._layouts
        at = layouts.index((fields, types)) if is_known else place(layouts, Layout(fields, types))
        self._rows[at].append((item_id, cells))
        return size

    def _has_no_room_for(self, layout: Layout) -> bool:
        return len(self._layouts) >= LAYOUTS_MAX and not any(common(one, layout) for one in self._layouts)

    def _cell(self, value: Any) -> _Cell:
        if (cell := _typed(value)) is not None:
            return cell
        encoded = self._encoded(value)
        # What JSON converts, such as a tuple of floats, may have a type now.
        return (_plain(json_values.exact(value)) if self._codec == "json" else None) or encoded

    def _encoded(self, value: Any) -> _Cell:
        data = encoding.encode(value, self._codec, self._classes)
        return Type(self._codec), data, len(data) + 4

    def take(self, *, has_keys: bool) -> list[Rows]:
        """The results that were added since the last call."""
        taken, self._rows = self._rows, defaultdict(list)
        return [_rows(self._layouts[at], rows, has_keys) for at, rows in taken.items()]


def _rows(layout: Layout, rows: Sequence[tuple[bytes, list[_Cell]]], has_keys: bool) -> Rows:
    ids = [item_id if has_keys else int(item_id) for item_id, _ in rows]
    arrays = [pa.array(ids, pa.string() if has_keys else pa.int64())]
    for at, kind in enumerate(layout.types):
        cells = [row[at] for _, row in rows]
        if kind.kind in _ARRAYS:
            arrays.append(_array_column(kind, [value for _, value, _ in cells]))
        else:
            values = [value if own.kind != "null" else _blank_as(kind, value) for own, value, _ in cells]
            arrays.append(pa.array(values, _arrow_type(kind)))
    names = [KEY_COLUMN if has_keys else INDEX_COLUMN, *(layout.fields or [RESULT_COLUMN])]
    return Rows(layout, pa.table(arrays, names))


def _blank_as(kind: Type, blank: Any) -> Any:
    """Convert None, or lists that hold only None, to a value of a wider column. The pickle codec also reads
    JSON."""
    return json.dumps(blank).encode() if blank is not None and kind.kind in ("json", "pickle") else blank


def _array_column(kind: Type, cells: Sequence[tuple[tuple[int, ...], bytes] | None]) -> Any:
    import numpy

    is_null = numpy.array([cell is None for cell in cells])
    nothing = (0,) * kind.depth, b"" if kind.depth else bytes(numpy.dtype(kind.dtype).itemsize)
    shapes, pieces = zip(*(cell or nothing for cell in cells), strict=True)
    elements = numpy.frombuffer(b"".join(pieces), kind.dtype)
    column = pa.array(elements, mask=None if kind.depth else is_null)
    sizes = numpy.array(shapes, "int64")
    for level in reversed(range(kind.depth)):
        lengths: Any = numpy.repeat(sizes[:, level], sizes[:, :level].prod(axis=1))
        offsets = pa.array(numpy.concatenate([[0], lengths.cumsum()]), pa.int32())
        column = pa.ListArray.from_arrays(offsets, column, mask=None if level else pa.array(is_null))
    return column


def joined(parts: Sequence[Rows]) -> list[Rows]:
    """The same results, in one table for each layout."""
    layouts: list[Layout] = []
    places = [place(layouts, part.layout) for part in parts]
    tables: list[list[Any]] = [[] for _ in layouts]
    for at, part in zip(places, parts, strict=True):
        tables[at].append(_widened(part, layouts[at]))
    return [Rows(layout, pa.concat_tables(some)) for layout, some in zip(layouts, tables, strict=True)]


def _widened(rows: Rows, layout: Layout) -> Any:
    table = rows.table
    for at, (own, kind) in enumerate(zip(rows.layout.types, layout.types, strict=True), 1):
        if own.kind == "null" and own != kind:
            values = [_blank_as(kind, blank) for blank in table.column(at).to_pylist()]
            table = table.set_column(at, table.column_names[at], pa.array(values, _arrow_type(kind)))
    return table


def packed(rows: Rows) -> tuple[Layout, bytes]:
    """Serialize rows for the driver. Ray would import Ray Data to send a table."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.table.schema) as writer:
        writer.write_table(rows.table)
    return rows.layout, sink.getvalue().to_pybytes()


def unpacked(layout: Layout, data: bytes) -> Rows:
    return Rows(layout, pa.ipc.open_stream(data).read_all())


# --- rows to results ----------------------------------------------------------------------------


def ids_of(column: Any) -> list[bytes]:
    if pa.types.is_integer(column.type):
        return list(map(records.index_id, column.to_pylist()))
    keys: list[bytes] = column.cast(pa.binary()).to_pylist()
    return keys


def results_of(rows: Rows, decode: Callable[[bytes, bytes], Any]) -> Iterator[tuple[bytes, Any]]:
    """Yield each row's id and result. `decode(id, data)` loads what the codec has stored."""
    fields, types = rows.layout
    for batch in rows.table.to_batches(ROWS_PER_DECODE):
        ids = ids_of(batch.column(0))
        columns = [_values(kind, batch.column(at), ids, decode) for at, kind in enumerate(types, 1)]
        for item_id, *values in zip(ids, *columns, strict=True):
            yield item_id, dict(zip(fields, values, strict=True)) if fields else values[0]


def _values(
    kind: Type, column: Any, ids: Sequence[bytes], decode: Callable[[bytes, bytes], Any]
) -> Iterable[Any]:
    if kind.kind in _ARRAYS:
        present = _arrays(kind, column.drop_null() if column.null_count else column)
        return (next(present) if is_valid else None for is_valid in column.is_valid().to_pylist())
    if kind.kind in ("json", "pickle"):
        pairs = zip(ids, column.cast(pa.binary()).to_pylist(), strict=True)
        return (None if data is None else decode(item_id, data) for item_id, data in pairs)
    if kind.kind == "utc":
        times = column.cast(pa.timestamp("us")).to_pylist()
        return (time and time.replace(tzinfo=datetime.UTC) for time in times)
    values: list[Any] = column.to_pylist()
    return values


def _arrays(kind: Type, column: Any) -> Iterator[Any]:
    """Yield each value as a copied array, so that one result does not keep a whole file in memory."""
    count, levels = len(column), []
    for _ in range(kind.depth):
        offsets = column.offsets.to_numpy()
        levels.append((offsets - offsets[0]).item)
        column = column.flatten()
    elements = column.to_numpy(zero_copy_only=False)
    for row in range(count):
        start, end, shape = row, row + 1, []
        for offset in levels:
            shape.append((offset(end) - offset(start)) // max(end - start, 1))
            start, end = offset(start), offset(end)
        array = elements[start:end].reshape(shape if math.prod(shape) else kind.empty_shape).copy()
        yield array if kind.kind == "array" else array[()] if kind.kind == "scalar" else _tensor(kind, array)


def _tensor(kind: Type, array: Any) -> Any:
    import torch  # type: ignore[import-not-found, unused-ignore]

    tensor = torch.from_numpy(array)
    return tensor.bfloat16() if kind.kind == "bfloat16" else tensor
