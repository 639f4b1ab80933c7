"""Shortcuts for `results` that encode whole columns of the common types. See `etcray.sql.columns`."""

from __future__ import annotations

import binascii
import sys
from array import array as packed
from collections.abc import Callable, Sequence
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from etcray.addons.postgres.messages import UINT16
from etcray.sql import columns
from etcray.sql.columns import BYTES, constant, joined, only
from etcray_storage.addons.postgres import types
from etcray_storage.addons.postgres.types import PostgresType

OffsetAt = Callable[[int], tuple[int, str]]
"""Gives the offset of the session's zone at a time, in microseconds and as text."""

_HOUR: Final = 3_600 * 10**6
_YEAR_2000: Final = 946_684_800 * 10**6
_INTEGERS: Final = {types.INT2: pa.int16(), types.INT4: pa.int32(), types.INT8: pa.int64()}


def data_rows(cells: Sequence[pa.Array]) -> bytes:
    """One DataRow message for each row of these columns."""
    values, count = pa.concat_arrays(cells), len(cells[0])
    sizes = pc.coalesce(pc.binary_length(values), constant(-1))
    fields = joined(_big_endian(sizes.cast(pa.int32())), columns.filled(values, b""))
    bodies = joined(
        UINT16.pack(len(cells)), *(fields.slice(at, count) for at in range(0, len(fields), count))
    )
    lengths = pc.add(pc.binary_length(bodies), constant(4))
    return columns.content(joined(b"D", _big_endian(lengths.cast(pa.int32())), bodies))


def text(kind: PostgresType, offset_at: OffsetAt, array: pa.Array) -> pa.Array | None:
    """Cells in the text format, or None."""
    arrow = array.type
    if kind in (types.TEXT, types.UUID):
        return array.cast(BYTES) if pa.types.is_string(arrow) else None
    if kind is types.BYTEA and pa.types.is_binary(arrow):
        return _hex(array)
    if pa.types.is_boolean(arrow):
        return columns.booleans(array, b"t", b"f")
    if pa.types.is_floating(arrow):
        return columns.short_floats(array)
    if pa.types.is_date32(arrow):
        return columns.times(array)
    if columns.is_moment(arrow):
        return _zoned(array, offset_at) if kind is types.TIMESTAMPTZ else _timestamps(array)
    return columns.numbers(array)


def binary(kind: PostgresType, array: pa.Array) -> pa.Array | None:
    """Cells in the binary format, or None."""
    arrow = array.type
    if kind is types.BYTEA and pa.types.is_binary(arrow):
        return array.cast(BYTES)
    if pa.types.is_boolean(arrow):
        return columns.booleans(array, b"\1", b"\0")
    if pa.types.is_floating(arrow):
        return _big_endian(only(array, pc.is_finite(array)))
    if kind in _INTEGERS and pa.types.is_integer(arrow):
        return _big_endian(array.cast(_INTEGERS[kind]))
    if columns.is_moment(arrow):
        known = columns.in_usual_years(array).cast(pa.int64())
        return _big_endian(pc.subtract(known, constant(_YEAR_2000)))
    return None


def _big_endian(array: pa.Array) -> pa.Array:
    size = array.type.byte_width
    numbers = packed({2: "h", 4: "i", 8: "q"}[size])
    numbers.frombytes(array.buffers()[1].slice(size * array.offset, size * len(array)).to_pybytes())
    if sys.byteorder == "little":
        numbers.byteswap()
    cells = pa.Array.from_buffers(pa.binary(size), len(array), [None, pa.py_buffer(numbers)]).cast(BYTES)
    return only(cells, array.is_valid()) if array.null_count else cells


def _hex(array: pa.Array) -> pa.Array:
    cells = array.cast(BYTES)
    ends = pa.Array.from_buffers(pa.int64(), len(cells) + 1, [None, cells.buffers()[1]], offset=cells.offset)
    doubled = pc.multiply(pc.subtract(ends, ends[0]), constant(2)).buffers()[1]
    digits = pa.py_buffer(binascii.hexlify(columns.content(cells)))
    return only(
        joined(b"\\x", pa.Array.from_buffers(BYTES, len(cells), [None, doubled, digits])), array.is_valid()
    )


def _timestamps(array: pa.Array) -> pa.Array:
    cells = columns.times(array).view(pa.large_string())
    return pc.ascii_rtrim(pc.ascii_rtrim(cells, "0"), ".").cast(BYTES)


def _zoned(array: pa.Array, offset_at: OffsetAt) -> pa.Array:
    """Ask the zone about each hour, and leave out the hours in which its offset changes. Arrow's own zone
    tables may differ from Python's."""
    known = columns.in_usual_years(array).cast(pa.timestamp("us"))
    hours = pc.floor_temporal(known, unit="hour").cast(pa.int64()).dictionary_encode()
    offsets = [(offset_at(start), offset_at(start + _HOUR - 1)) for start in hours.dictionary.to_pylist()]
    shifts = columns.integers(first[0] for first, _ in offsets).take(hours.indices)
    suffixes = columns.cells_of([first[1].encode() if first == last else None for first, last in offsets])
    local = pc.add(known.cast(pa.int64()), shifts).cast(pa.timestamp("us"))
    return joined(_timestamps(local), suffixes.take(hours.indices))
