"""Divides what a function returns for a batch into the results of its items.

A result of the wrong shape is a mistake in the function, and cannot be blamed on an item. So it raises
MapError."""

from __future__ import annotations

import datetime
from collections.abc import Mapping, MutableSequence, Sequence
from typing import Any

import pyarrow as pa

from etcray.maps.errors import MapError


def results_of(batch: Any, count: int) -> Sequence[Any]:
    """The elements of a list or array. Of a dictionary of columns, a DataFrame or an Arrow table, each row
    as a dictionary."""
    if isinstance(batch, Mapping):
        columns = list(batch.items())
    elif hasattr(batch, "columns") and hasattr(batch, "iloc"):
        columns = [(name, _from_pandas(column, count)) for name, column in batch.items()]
    elif hasattr(batch, "columns") and hasattr(batch, "__arrow_c_stream__"):
        table = pa.table(batch)
        columns = list(zip(table.column_names, table.columns, strict=True))
    else:
        return _elements(batch, count, "the function must return a list, an array or a table", "results")
    names = [name for name, _ in columns]
    if not names or len(set(names)) < len(names) or not all(isinstance(name, str) for name in names):
        raise MapError(f"the columns of a batch need distinct strings as names, and have {names!r:.200}")
    values = [
        _elements(_from_column(one, count), count, f"the column {name!r} must be a list or an array", name)
        for name, one in columns
    ]
    return [dict(zip(names, row, strict=True)) for row in zip(*values, strict=True)]


def may_be_transposed(batch: Any, count: int) -> bool:
    """Whether the batch would have the right shape also with rows and columns exchanged, as
    `[labels, scores]` for two items. `results_of` must have accepted it."""
    if hasattr(batch, "columns") or len(batch) != count:
        return False
    parts = batch.values() if isinstance(batch, Mapping) else batch
    return all((_is_sequence(part) or isinstance(part, tuple)) and len(part) == count for part in parts)


def _is_sequence(values: Any) -> bool:
    kind = type(values)
    is_list = isinstance(values, MutableSequence | range) and not isinstance(values, bytearray)
    is_array = hasattr(kind, "__array__") and hasattr(kind, "__len__") and getattr(values, "ndim", 1) > 0
    return (is_list or is_array) and not hasattr(values, "columns")


def _elements(values: Any, count: int, rule: str, what: str) -> Sequence[Any]:
    if not _is_sequence(values):
        advice = ': for (labels, scores), return {"label": labels, "score": scores}'
        kind = type(values).__name__
        raise MapError(f"with batch_size, {rule}, not {kind}{advice if isinstance(values, tuple) else ''}")
    if len(values) != count:
        what = what if what == "results" else f"values of {what!r}"
        raise MapError(
            f"the function returned {len(values)} {what} for a batch of {count} items: return a list with a "
            'result for each item, or columns such as {"label": labels, "score": scores}'
        )
    if hasattr(values, "iloc"):
        _check_index(values, count)
    return _from_arrow(values) if isinstance(values, pa.Array | pa.ChunkedArray) else list(values)


def _check_index(series: Any, count: int) -> None:
    if len(series) == count and list(series.index) != list(range(count)):
        raise MapError(
            "the function returned a Series or DataFrame whose index is not the items' positions: return "
            "the rows in the order of the items, after reset_index(drop=True)"
        )


def _from_column(column: Any, count: int) -> Any:
    if hasattr(column, "iloc") and not hasattr(column, "columns"):
        return _from_pandas(column, count)
    if type(column) is tuple:
        return list(column)
    return column.tolist() if getattr(getattr(column, "dtype", None), "kind", "") in ("U", "S") else column


def _from_pandas(series: Any, count: int) -> Any:
    """Numbers keep their dtype. In a column of another dtype than `object`, a missing value is None."""
    _check_index(series, count)
    if type(series.dtype).__module__.startswith("numpy") and series.dtype.kind in "biufcO":
        return series.to_numpy()
    if type(series.dtype).__name__ == "TensorDtype":  # of Ray Data
        return list(series.array.to_numpy())
    return [None if is_missing else _time(one) for one, is_missing in zip(series, series.isna(), strict=True)]


def _from_arrow(column: Any) -> list[Any]:
    """As in Ray Data, numbers keep their dtype, and lists of numbers and tensors are NumPy arrays."""
    array = column.combine_chunks() if isinstance(column, pa.ChunkedArray) else column
    kind, present = array.type, array.drop_null() if array.null_count else array
    is_list = pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind)
    if hasattr(present, "to_numpy_ndarray") and len(present):
        values = iter(present.to_numpy_ndarray())
    elif _is_number(kind) or (is_list and _is_number(kind.value_type) and not present.flatten().null_count):
        values = iter(present.to_numpy(zero_copy_only=False))
    else:
        values = map(dict if pa.types.is_map(kind) else _time, present.to_pylist())
    return [next(values) if is_valid else None for is_valid in array.is_valid().to_pylist()]


def _is_number(kind: Any) -> bool:
    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind))


def _time(value: Any) -> Any:
    """A time of pandas or Arrow as a `datetime`, in UTC if it has a zone. Nanoseconds are not dropped."""
    if not isinstance(value, datetime.datetime) or getattr(value, "nanosecond", 0) > 0:
        return value
    time = value.to_pydatetime() if hasattr(value, "to_pydatetime") else value
    return time.astimezone(datetime.UTC) if time.tzinfo else time
