"""Writes parts again with other content, for erasure and retention."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count, takewhile
from operator import methodcaller
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.errors import StorageCorruptError
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.parts import row_groups, why_damaged, write_part
from etcray_storage.history.rows import ROWS_SCHEMA

_as_py = methodcaller("as_py")


def rewritten(
    directory: Path,
    sources: Sequence[Part],
    change: Callable[[Iterator[pa.Table]], Iterable[pa.Table]],
    is_cancelled: Callable[[], bool],
) -> Part | None:
    """Write what `change` makes of the row groups of consecutive parts as one part, which no manifest lists
    yet. The result is None if it has no rows, or was cancelled. Raises StorageCorruptError or
    StorageFullError."""
    for part in sources:  # a new checksum would hide the damage
        check_intact(directory, part)
    first, last, folder = sources[0].first_revision, sources[-1].last_revision, directory / PARTS
    numbers = count(max(int(part.name[:8]) for part in sources) + 1)
    names = (f"{number:08}-{first}-{last}.parquet" for number in numbers)
    name = next(name for name in names if not (folder / name).exists())
    groups = (rows for part in sources for rows in row_groups(folder / part.name, ROWS_SCHEMA.names))
    tables = change(takewhile(lambda _: not is_cancelled(), groups))
    new = write_part(tables, directory, name, first, last, sources[0].base)
    if is_cancelled():
        (folder / name).unlink(missing_ok=True)
        return None
    return new


def check_intact(directory: Path, part: Part) -> None:
    if why := why_damaged(directory, part, thorough=True):
        raise StorageCorruptError(why)


def between_keys(ordered: pa.Table, first: bytes, last: bytes) -> pa.Table:
    """The rows from one key to another, both included, of a table that is ordered by key."""
    start = bisect_left(ordered["key"], first, key=_as_py)
    return ordered.slice(start, bisect_right(ordered["key"], last, key=_as_py) - start)


def mains_for(rows: pa.Table, ordered: pa.Table) -> pa.ChunkedArray:
    """For each row, the `main` that its key has in a table that is ordered by key; null if it has none."""
    near = between_keys(ordered, *compute.min_max(rows["key"]).as_py().values())
    return near["main"].take(compute.index_in(rows["key"], near["key"].combine_chunks()))
