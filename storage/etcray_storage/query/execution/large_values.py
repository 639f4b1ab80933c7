"""Finds out whether a history has large values, and reads them for `views.value_lookup`.

Values are requested in the order of their keys, which is also the order within each part. So each row group
is read once, as long as the cache has room for one group of each part.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet

from etcray_storage.history.merge import row_sizes, spans
from etcray_storage.history.parts import HISTORY_ROW_GROUP_BYTES
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.lineage import DROPPED_VALUE
from etcray_storage.protocol.limits import HISTORY_ROW_GROUP_ROWS, MIB
from etcray_storage.query.changes.sources import Sources
from etcray_storage.query.messages import Run
from etcray_storage.query.views.value_lookup import VECTOR_ROWS

VECTORS_IN_MEMORY: Final = 64
"""A value is large if the query's memory cannot hold this many vectors of such values."""
HARMLESS_SHARE_MAX: Final = 1 / 256
"""Large values cannot be why a query ran out of memory if together they take at most this share of it."""
SPILLED_COPIES_MAX: Final = 4
"""The joins and sorts of a query are assumed to hold at most this many copies of a row."""
SLICE_SHARE_MAX: Final = 1 / 512
"""The size of a slice's values, as a share of the query's memory. Parsing JSON takes many times that size."""
CACHE_SHARE_MAX: Final = 1 / 2
"""The size of the cached row groups, as a share of the query's memory."""
MEASURED_PARTS_MAX: Final = 4_096
"""A worker remembers for this many parts how many bytes their large values have."""

_ROW_BYTES: Final = 250
"""An estimate for the size of a row in a join, without its value."""
_INDEX_ROW_BYTES: Final = 250
"""The size of the Python objects for one row of an `_Index`, without the key."""

_Index = dict[tuple[bytes, int], tuple[int, int]]
"""The place of each row in its row group and the size of its value, by key and revision."""


def has_large_values(run: Run, tail: pa.Table) -> bool:
    """Raises the errors of Arrow if a part cannot be read."""
    return _sizes(run, tail)[0] > run.memory_mib * MIB * HARMLESS_SHARE_MAX


def spill_for_joins(run: Run, tail: pa.Table) -> int:
    """How much a query may spill while DuckDB joins its values. Spilling large values is slower than looking
    them up. So if they exceed the memory, there is room only for the others."""
    large, other = _sizes(run, tail)
    is_limited = large > run.memory_mib * MIB
    return min(run.spill_bytes, SPILLED_COPIES_MAX * other) if is_limited else run.spill_bytes


def _sizes(run: Run, tail: pa.Table) -> tuple[int, int]:
    """The bytes of the large values, and of everything else."""
    limit = run.memory_mib * MIB // (VECTORS_IN_MEMORY * VECTOR_ROWS)
    found = [_sizes_of_part(path, os.stat(path).st_mtime_ns, limit) for path in run.parts]
    found.append(_split(compute.binary_length(tail["value"]), limit))
    return sum(large for large, _ in found), sum(other for _, other in found)


@lru_cache(MEASURED_PARTS_MAX)
def _sizes_of_part(path: str, _modified: int, limit: int) -> tuple[int, int]:
    """A part of an earlier release has no sizes, so its row groups count by their average."""
    with parquet.ParquetFile(path, pre_buffer=False) as file:
        if "size" in file.schema_arrow.names:
            return _split(file.read(["size"], use_threads=False)["size"], limit)
        large, other = 0, file.metadata.num_rows * _ROW_BYTES
        for group in map(file.metadata.row_group, range(file.num_row_groups)):
            size = group.column(ROWS_SCHEMA.get_field_index("value")).total_uncompressed_size
            if size > limit * group.num_rows:
                large += size
            else:
                other += size
        return large, other


def _split(sizes: pa.ChunkedArray, limit: int) -> tuple[int, int]:
    large = _sum_above(sizes, limit)
    return large, compute.sum(sizes, min_count=0).as_py() - large + len(sizes) * _ROW_BYTES


def _sum_above(sizes: pa.ChunkedArray, limit: int) -> int:
    return int(compute.sum(sizes.filter(compute.greater(sizes, limit)), min_count=0).as_py())


def in_small_batches(tail: pa.Table) -> pa.Table:
    """Divide the tail like a part, so that DuckDB does not scan all its values as one vector."""
    groups = spans(row_sizes(tail), HISTORY_ROW_GROUP_ROWS, HISTORY_ROW_GROUP_BYTES)
    return pa.concat_tables([tail.slice(start, count) for start, count in groups] or [tail])


class ValueLookup:
    """The two SQL functions of `views.value_lookup`, for one DuckDB instance with one thread."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._memory = sources.run.memory_mib * MIB
        self._cache: OrderedDict[tuple[object, int, int], tuple[Any, int]] = OrderedDict()
        """What was read from each row group, and its size. The least recently used comes first."""
        self._cached_bytes = 0

    def slices(self, keys: pa.ChunkedArray, *revisions: pa.ChunkedArray) -> pa.Array:
        """Return the number of each row's slice. An oversized row gets its own."""
        names = keys.to_pylist()
        sizes = [0] * len(names)
        for column in revisions:
            for rows in self._find(names, column.to_pylist()).values():
                for row, _, size in rows:
                    sizes[row] += size
        assert len(sizes) <= VECTOR_ROWS, f"a vector has {len(sizes)} rows"
        slices = spans(pa.array(sizes, pa.int64()), VECTOR_ROWS, int(self._memory * SLICE_SHARE_MAX))
        numbers = [number for number, (_, count) in enumerate(slices) for _ in range(count)]
        return pa.array(numbers, pa.int64())

    def values(self, keys: pa.ChunkedArray, revisions: pa.ChunkedArray) -> pa.Array:
        """A value is null if its revision is, or if it was erased, redacted or dropped."""
        taken, count = [pa.nulls(0, pa.binary())], 0
        order: list[int | None] = [None] * len(keys)
        for (source, group), rows in self._find(keys.to_pylist(), revisions.to_pylist()).items():
            values = self._cached(_read_values, source, group)
            for row, place, size in rows:
                if size != len(DROPPED_VALUE) or values[place].as_py() != DROPPED_VALUE:
                    order[row] = count
                count += 1
            taken += values.take([place for _, place, _ in rows]).chunks
        return pa.concat_arrays(taken).take(pa.array(order, pa.int64()))

    def _find(
        self, keys: Sequence[bytes], revisions: Sequence[int | None]
    ) -> dict[tuple[int, int], list[tuple[int, int, int]]]:
        """By source and row group: the number of each requested row, its place in the group, and its size."""
        wanted: dict[int, dict[tuple[bytes, int], list[int]]] = {}
        for row, (key, revision) in enumerate(zip(keys, revisions, strict=True)):
            if revision is not None:
                assert self._sources.may_read(key), "a view has a row that the user may not read"
                of_source = wanted.setdefault(self._sources.source_of(revision), {})
                of_source.setdefault((key, revision), []).append(row)
        found = {}
        for source, missing in wanted.items():
            for group in self._sources.groups_with(source, sorted(key for key, _ in missing)):
                index: _Index = self._cached(_read_index, source, group)
                if names := missing.keys() & index.keys():
                    found[source, group] = [
                        (row, *index[name]) for name in names for row in missing.pop(name)
                    ]
            assert not missing, f"source {source} lacks {len(missing)} rows of its revisions"
        return found

    def _cached(self, read: Callable[[Sources, int, int], tuple[Any, int]], source: int, group: int) -> Any:
        name = read, source, group
        if name in self._cache:
            self._cache.move_to_end(name)
            return self._cache[name][0]
        content, size = self._cache[name] = read(self._sources, source, group)
        self._cached_bytes += size
        while self._cached_bytes > self._memory * CACHE_SHARE_MAX:
            _, (_, size) = self._cache.popitem(last=False)
            self._cached_bytes -= size
        return content


def _read_values(sources: Sources, source: int, group: int) -> tuple[pa.ChunkedArray, int]:
    values = sources.column(source, "value", [group])
    return values, values.nbytes


def _read_index(sources: Sources, source: int, group: int) -> tuple[_Index, int]:
    keys, revisions = (sources.column(source, name, [group]) for name in ("key", "main"))
    if sources.footer(source).has_digests:
        sizes = sources.column(source, "size", [group])
    else:
        sizes = compute.binary_length(sources.column(source, "value", [group]))
    names = zip(keys.to_pylist(), revisions.to_pylist(), strict=True)
    index = dict(zip(names, enumerate(sizes.fill_null(0).to_pylist()), strict=True))
    return index, keys.nbytes + len(keys) * _INDEX_ROW_BYTES
