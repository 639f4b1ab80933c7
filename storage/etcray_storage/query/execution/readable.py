"""Filters the history to the keys that a user may read, before DuckDB sees it.

A condition in a view is not enough. DuckDB reorders conditions, so a user's condition may run first and raise
an error that quotes a hidden row, and query plans reveal Parquet statistics. So for a restricted user DuckDB
opens no file: Arrow reads the files and passes on only the permitted rows.

DuckDB still pushes columns and comparisons down to Arrow. These cannot raise errors, and they skip row groups
as usual.

Timing is not hidden. Permitted keys share row groups with their neighbours, so a query's duration may reveal
how much is written nearby. Without ORDER BY, rows arrive part by part, which reveals the total volume.
Revision numbers and times count all users' writes, as in etcd.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from functools import cache
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.dataset as dataset
from pyarrow import fs

from etcray_storage.history.parts import PART_SCHEMA
from etcray_storage.history.rows import HIDDEN

Intervals = Sequence[tuple[bytes, bytes]]
"""Key ranges as (start, end). The end is exclusive; empty means unbounded."""

_SCHEMA: Final = pa.schema([field for field in PART_SCHEMA if field.name != HIDDEN])
_BOUNDS: Final = pa.list_(pa.binary())
COMPARISONS_MAX: Final = 64
"""Up to this many intervals become comparisons. With more, each key is looked up."""
_READ_AHEAD: Final = {"batch_readahead": 0, "fragment_readahead": 0}
"""Without these options, Arrow would read hundreds of MiB ahead."""


class _Parts(dataset.FileSystemDataset):  # type: ignore[misc]
    """Parts that are read one row group after the other. DuckDB makes the scanner, with Arrow's defaults."""

    def _scanner_options(self, options: dict[str, Any]) -> dict[str, Any]:
        return {**super()._scanner_options(options), **_READ_AHEAD}


def readable_parts(paths: Sequence[str], intervals: Intervals, through: int) -> dataset.Dataset:
    """The rows of these keys in part files, up to a revision."""
    options = dataset.ParquetFragmentScanOptions(pre_buffer=False, use_buffered_stream=True)
    file_format = dataset.ParquetFileFormat(default_fragment_scan_options=options)
    files = fs.LocalFileSystem()
    fragments = [file_format.make_fragment(path, files) for path in paths]
    return _Parts(fragments, _SCHEMA, file_format, files).filter(_condition(intervals, through))


def readable_rows(rows: pa.Table, intervals: Intervals, through: int) -> dataset.Dataset:
    """This works like `readable_parts`, for an in-memory table."""
    return dataset.InMemoryDataset(rows.drop_columns(HIDDEN)).filter(_condition(intervals, through))


def _condition(intervals: Intervals, through: int) -> compute.Expression:
    """A filter for keys in the intervals. Comparisons let Arrow skip row groups, but each costs time. So with
    many intervals, neighbours share one comparison, and each key is then looked up."""
    key = compute.field("key")
    ordered = sorted(intervals)
    size = -(-len(ordered) // COMPARISONS_MAX) or 1
    is_near = compute.scalar(False)
    for first in range(0, len(ordered), size):
        start, end = ordered[first][0], ordered[min(first + size, len(ordered)) - 1][1]
        is_near |= (key >= start) & (key < end) if end else key >= start
    if size > 1:
        bounds = compute.scalar(pa.scalar([bound for pair in ordered for bound in pair], _BOUNDS))
        is_near &= compute.Expression._call(_is_between(), [key, bounds])
    return is_near & (compute.field("main") <= through)


@cache
def _is_between() -> str:
    """Register the Arrow function that looks keys up in sorted, disjoint intervals. Returns its name."""

    def look_up(_: object, keys: pa.Array, bounds: pa.ListScalar) -> pa.Array:
        ordered = bounds.values.to_pylist()
        if not ordered[-1]:
            del ordered[-1]  # no key is behind it
        return pa.array([bisect_right(ordered, key) % 2 == 1 for key in keys.to_pylist()], pa.bool_())

    name = "etcray_is_between"
    about = {"summary": "whether a key is in an interval", "description": "the bounds are in order"}
    types = {"key": pa.binary(), "bounds": _BOUNDS}
    compute.register_scalar_function(look_up, name, about, types, pa.bool_())
    return name
