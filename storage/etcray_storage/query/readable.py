"""What a user may read of the history, taken out of it before DuckDB sees anything.

A condition in a view would not do. DuckDB moves conditions about, so that one of the user's may run first and
raise an error that quotes a row; and its plans tell what Parquet files say of their rows. So for a user who
may not read every key, DuckDB opens no file. Arrow reads them, and hands over the rows of his keys: whatever
SQL finds out, it finds out about those.

What is wanted of them is left to DuckDB, which passes columns and comparisons on to Arrow. These raise no
errors, and rule out row groups as they do elsewhere.

What this does not hide is how long an answer takes. His keys share row groups with their neighbours, so time
may tell how much is written near them, not what. Without an ORDER BY, rows come part after part, and tell so
how much was written in all. And the numbers and times of revisions count everybody's writes, as in etcd.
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
"""Of keys: from the first of each up to the second, which does not belong to it; an empty one is the end."""

_SCHEMA: Final = pa.schema([field for field in PART_SCHEMA if field.name != HIDDEN])
_BOUNDS: Final = pa.list_(pa.binary())
COMPARISONS_MAX: Final = 64
"""So many intervals are compared with; of more, each key is looked up."""
_READ_AHEAD: Final = {"batch_readahead": 0, "fragment_readahead": 0}
"""Arrow would hold some hundred MiB of rows that are not asked for yet."""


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
    """The same of a table."""
    return dataset.InMemoryDataset(rows.drop_columns(HIDDEN)).filter(_condition(intervals, through))


def _condition(intervals: Intervals, through: int) -> compute.Expression:
    """That a key is in one of them. Arrow rules out row groups by comparisons, but its time for them grows
    with their number. So of many intervals neighbours are compared as one, and then each key looked up."""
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
    """The name by which Arrow knows what looks keys up, in intervals that are ordered and apart."""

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
