"""Converts whole columns to text with Arrow's kernels, which are fast and release the GIL.

Each format defines its bytes by a function of one value. The functions here are shortcuts for common values.
They return *cells*: an array of `BYTES` with a null for each value that they leave to that function.

Arrays and scalars are made from buffers, because Arrow imports pandas when it converts a Python object.
"""

from __future__ import annotations

import binascii
import itertools
import json
from array import array as packed
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from etcray.sql.values import is_sent_as_text
from etcray_storage.protocol.limits import MIB

BYTES: Final = pa.large_binary()
BATCH_ROWS: Final = 8_192
BATCH_BYTES: Final = 4 * MIB
KERNEL_ROWS_MIN: Final = 48
"""Fewer values are converted one by one, which costs less than calling the kernels."""
KERNEL_TEXT_BYTES_MAX: Final = 200
"""So are JSON strings that are longer on average, because each kind of escape takes a pass over them all."""

_USUAL_DAYS: Final = (-719_162, 2_932_897)
"""The days from 1970 to the beginning of the year 1 and of the year 10000."""
_JSON_ESCAPES: Final = {byte: json.dumps(chr(byte))[1:-1].encode() for byte in (*b'\\"', *range(32))}
"""The backslash must be replaced first."""
_JSON_PLAIN: Final = bytes(byte for byte in range(256) if byte not in _JSON_ESCAPES)


def batches(table: pa.Table) -> Iterator[pa.RecordBatch]:
    """Split the table, to bound both the memory for its text and the time that one call holds the GIL."""
    waiting = table.to_batches(BATCH_ROWS)[::-1]
    while waiting:
        batch = waiting.pop()
        if batch.num_rows > 1 and batch.nbytes > BATCH_BYTES:
            waiting += [batch.slice(batch.num_rows // 2), batch.slice(0, batch.num_rows // 2)]
        elif batch.num_rows:
            yield batch


def converted(
    array: pa.Array,
    field: pa.Field,
    whole: Callable[[pa.Array], pa.Array | None],
    each: Callable[[pa.Array], Sequence[bytes | None]],
) -> pa.Array:
    """The cells that `whole` makes, completed by `each`. `whole` returns None for a type that it does not
    know. Only NULL remains null."""
    cells = None
    if len(array) >= KERNEL_ROWS_MIN and not is_sent_as_text(field):
        cells = whole(array.dictionary_decode() if pa.types.is_dictionary(array.type) else array)
    if cells is None:
        # Copy the slice: a nested array's slice keeps all child items, and all would be converted.
        return cells_of(each(pa.concat_arrays([array]) if pa.types.is_nested(array.type) else array))
    if cells.null_count == array.null_count:
        return cells
    left = pc.and_(array.is_valid(), cells.is_null())
    return pc.replace_with_mask(cells, left, cells_of(each(array.filter(left))))


# --- building blocks ------------------------------------------------------------------------------


def cells_of(values: Sequence[bytes | None]) -> pa.Array:
    present = [value or b"" for value in values]
    ends = packed("q", itertools.accumulate(map(len, present), initial=0))
    buffers = [None, pa.py_buffer(ends), pa.py_buffer(b"".join(present))]
    cells = pa.Array.from_buffers(BYTES, len(values), buffers)
    if None not in values:
        return cells
    flags = pa.py_buffer(bytes(value is not None for value in values))
    return only(cells, pa.Array.from_buffers(pa.uint8(), len(values), [None, flags]).cast(pa.bool_()))


def integers(values: Iterable[int]) -> pa.Array:
    numbers = packed("q", values)
    return pa.Array.from_buffers(pa.int64(), len(numbers), [None, pa.py_buffer(numbers)])


@lru_cache(maxsize=256, typed=True)
def constant(value: bytes | int | float) -> pa.Scalar:
    if isinstance(value, float):
        return pa.Array.from_buffers(pa.float64(), 1, [None, pa.py_buffer(packed("d", [value]))])[0]
    return (cells_of([value]) if isinstance(value, bytes) else integers([value]))[0]


def only(array: pa.Array, condition: pa.Array) -> pa.Array:
    """The array with nulls where the condition does not hold."""
    if condition.true_count == len(array):
        return array
    return pc.if_else(condition, array, pa.nulls(1, array.type)[0])


def joined(*parts: pa.Array | bytes, separator: bytes = b"") -> pa.Array:
    """Concatenate the parts of each row. A null part makes the row null."""
    arguments = (constant(part) if isinstance(part, bytes) else part for part in (*parts, separator))
    return pc.binary_join_element_wise(*arguments)


def filled(cells: pa.Array, null: bytes) -> pa.Array:
    return pc.coalesce(cells, constant(null)) if cells.null_count else cells


def content(cells: pa.Array) -> bytes:
    """The bytes of all cells, one after the other."""
    _, offsets, data = cells.buffers()
    ends = memoryview(offsets)[: 8 * (cells.offset + len(cells) + 1)].cast("B").cast("q")
    return bytes(memoryview(data)[ends[cells.offset] : ends[-1]])


# --- values ---------------------------------------------------------------------------------------


def as_text(array: pa.Array) -> pa.Array:
    """The values as Arrow writes them."""
    return array.cast(pa.large_string()).cast(BYTES)


def booleans(array: pa.Array, true: bytes, false: bytes) -> pa.Array:
    return pc.if_else(array, constant(true), constant(false))


def short_floats(array: pa.Array) -> pa.Array:
    """The fewest digits that identify each float, if neither Arrow nor Python would write an exponent."""
    size = pc.abs(array).cast(pa.float64())
    is_usual = pc.and_(pc.greater_equal(size, constant(1e-4)), pc.less(size, constant(1e10)))
    return as_text(only(array, pc.or_(is_usual, pc.equal(size, constant(0)))))


def numbers(array: pa.Array) -> pa.Array | None:
    """Integers, floats and decimals as Python's `str` writes them. None for other types."""
    if pa.types.is_integer(array.type):
        return as_text(array)
    if pa.types.is_floating(array.type):
        cells = short_floats(array.cast(pa.float64()))
        return joined(cells, booleans(pc.match_substring(cells, b"."), b"", b".0"))
    if pa.types.is_decimal(array.type):
        cells = as_text(array)
        return only(cells, pc.invert(pc.match_substring(cells, b"E")))
    return None


def is_moment(kind: pa.DataType) -> bool:
    """Whether this is TIMESTAMP or TIMESTAMP WITH TIME ZONE."""
    return bool(pa.types.is_timestamp(kind) and kind.unit == "us" and kind.tz in (None, "UTC"))


def in_usual_years(array: pa.Array) -> pa.Array:
    """The dates or moments of the years 1 to 9999, and nulls for the others."""
    stored, day = (pa.int32(), 1) if pa.types.is_date(array.type) else (pa.int64(), 86_400 * 10**6)
    counts, (first, end) = array.cast(stored), (constant(days * day) for days in _USUAL_DAYS)
    return only(array, pc.and_(pc.greater_equal(counts, first), pc.less(counts, end)))


def times(array: pa.Array) -> pa.Array:
    """Dates as 2026-01-02 and moments as 2026-01-02 03:04:05.000000, in the years 1 to 9999."""
    known = in_usual_years(array)
    return as_text(known if pa.types.is_date(array.type) else known.cast(pa.timestamp("us")))


def is_long_text(array: pa.Array) -> bool:
    return bool(pa.types.is_string(array.type) and array.nbytes > KERNEL_TEXT_BYTES_MAX * len(array))


def json_strings(array: pa.Array, utc: bytes) -> pa.Array | None:
    """Text, blobs in base64, and times in ISO 8601, as JSON strings. None for other types and long text."""
    if pa.types.is_string(array.type):
        if is_long_text(array):
            return None
        cells = array.cast(BYTES)
        special = content(cells).translate(None, _JSON_PLAIN)
        for byte, escape in _JSON_ESCAPES.items():
            if byte in special:
                cells = pc.replace_substring(cells, bytes([byte]), escape)
    elif pa.types.is_binary(array.type):
        cells = cells_of([blob and binascii.b2a_base64(blob, newline=False) for blob in array.to_pylist()])
    elif pa.types.is_date32(array.type):
        cells = times(array)
    elif is_moment(array.type):
        cells = pc.replace_substring(pc.binary_replace_slice(times(array), 10, 11, b"T"), b".000000", b"")
        return joined(b'"', cells, utc + b'"' if array.type.tz else b'"')
    else:
        return None
    return joined(b'"', cells, b'"')
