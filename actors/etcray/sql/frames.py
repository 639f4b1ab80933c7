"""SQL results for pandas, polars and Parquet, which have fewer types than Arrow.

Only columns that the target cannot hold are converted. Durations become `duration[us]`, with months of 30
days. Other such columns have a time outside Python's range, a union, or a duration above 292,000 years. They
become Python objects for pandas, and text for polars and Parquet.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from etcray.sql.values import (
    exact_values,
    is_finite,
    is_known_to_python,
    python_values,
    sql_type,
    text_of,
    unique_names,
)

Holds = Callable[[pa.Array, pa.Field], bool]
"""Whether the target can hold all values of a flat array unchanged."""

_OBJECTS: Final = frozenset({"UHUGEINT", "TIME WITH TIME ZONE", "VARIANT"})
_DIGITS_MAX: Final = 38


def pandas_frame(table: pa.Table, pandas: Any) -> Any:
    """A DataFrame of the module `pandas`."""
    names = unique_names(table.column_names)
    objects: dict[str, list[Any]] = {}
    columns = []
    for name, column, field in zip(names, table.columns, table.schema, strict=True):
        if pa.types.is_interval(field.type):
            column = _durations(column, field) or column
        if pa.types.is_dictionary(field.type):  # an ENUM: older pyarrow converts no unsigned indices
            column = column.cast(pa.dictionary(pa.int32(), field.type.value_type, field.type.ordered))
        if not _is_held(column, field, _pandas_holds):
            objects[name] = python_values(column, field)
            column = pa.nulls(len(column))
        columns.append(column)
    frame = pa.table(columns, names).to_pandas()
    for name, values in objects.items():
        frame[name] = pandas.Series(values, dtype=object)
    return frame


def polars_table(table: pa.Table) -> pa.Table:
    """Convert the columns that polars cannot represent."""
    return _held(table, _polars_holds)


def parquet_table(table: pa.Table) -> pa.Table:
    """A table that can be written as Parquet."""
    return _held(table, _parquet_holds)


def _held(table: pa.Table, holds: Holds) -> pa.Table:
    columns, fields = [], []
    for name, column, field in zip(
        unique_names(table.column_names), table.columns, table.schema, strict=True
    ):
        if not _is_held(column, field, holds):
            column = _durations(column, field) or _texts(column, field)
            field = pa.field(name, column.type)
        columns.append(column)
        fields.append(field.with_name(name))
    return pa.table(columns, schema=pa.schema(fields, table.schema.metadata))


# --- what each can hold ---------------------------------------------------------------------------


def _pandas_holds(array: pa.Array, field: pa.Field) -> bool:
    kind = array.type
    if pa.types.is_timestamp(kind) and kind.tz is None:
        return is_finite(array)
    if pa.types.is_date(kind) or pa.types.is_timestamp(kind):
        return is_known_to_python(array)
    return not (pa.types.is_time(kind) or pa.types.is_interval(kind) or sql_type(field) in _OBJECTS)


def _polars_holds(array: pa.Array, field: pa.Field) -> bool:
    kind = array.type
    if pa.types.is_decimal(kind):
        ends = pc.min_max(array).as_py().values()
        return all(end is None or abs(end) < 10 ** (_DIGITS_MAX - kind.scale) for end in ends)
    return not pa.types.is_interval(kind) and _is_plain(array, field)


def _parquet_holds(array: pa.Array, field: pa.Field) -> bool:
    kind = array.type
    if pa.types.is_timestamp(kind) and kind.unit == "s":  # written as milliseconds
        return is_finite(array)
    return not pa.types.is_interval(kind)


def _is_plain(array: pa.Array, field: pa.Field) -> bool:
    kind = array.type
    return not pa.types.is_temporal(kind) or pa.types.is_interval(kind) or is_known_to_python(array)


def _is_held(column: pa.ChunkedArray, field: pa.Field, holds: Holds) -> bool:
    return all(_all_held(chunk, field, holds) for chunk in column.chunks)


def _all_held(array: pa.Array, field: pa.Field, holds: Holds) -> bool:
    kind = array.type
    if pa.types.is_list(kind) or pa.types.is_fixed_size_list(kind):
        return _all_held(array.flatten(), kind.value_field, holds)
    if pa.types.is_map(kind):
        return _all_held(array.keys, kind.key_field, holds) and _all_held(array.items, kind.item_field, holds)
    if pa.types.is_struct(kind):
        return all(_all_held(member, kind[place], holds) for place, member in enumerate(array.flatten()))
    return not pa.types.is_union(kind) and holds(array, field)


# --- other ways to give a column ------------------------------------------------------------------


def _durations(column: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray | None:
    """Convert the column's durations to `duration[us]`. None if the column has no duration, has one that is
    too long, or also has a time outside Python's range."""
    kind = _with_durations(field.type)
    if kind == field.type or not _is_held(column, field, _is_plain):
        return None
    try:
        return pa.chunked_array([pa.array(python_values(column, field), kind)])
    except (pa.ArrowException, OverflowError):
        return None


def _with_durations(kind: pa.DataType) -> pa.DataType:
    def member(field: pa.Field) -> pa.Field:
        return field.with_type(_with_durations(field.type))

    if pa.types.is_interval(kind):
        return pa.duration("us")
    if pa.types.is_list(kind):
        return pa.list_(member(kind.value_field))
    if pa.types.is_fixed_size_list(kind):
        return pa.list_(member(kind.value_field), kind.list_size)
    if pa.types.is_map(kind):
        return pa.map_(member(kind.key_field), member(kind.item_field))
    return pa.struct([member(field) for field in kind]) if pa.types.is_struct(kind) else kind


def _texts(column: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray:
    values = exact_values(column, field)
    return pa.chunked_array(
        [pa.array([None if value is None else text_of(value) for value in values], pa.string())]
    )
