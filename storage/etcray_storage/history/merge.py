"""Finds the newest row of each key in many parts, in key order and in bounded memory.

This is a k-way merge that holds one piece of each part. Keys below the smallest last key of all pieces are
complete, and are emitted. A DuckDB join would hold one whole side in memory, possibly with all values.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from operator import methodcaller
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.engine import translated
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.protocol.limits import (
    HISTORY_MERGE_PARTS,
    HISTORY_ROW_GROUP_ROWS,
    KIB,
    MIB,
)

HISTORY_PIECE_BYTES: Final = 1 * MIB
"""The approximate size of one piece of a part."""


KEYS_SCHEMA: Final = pa.schema([ROWS_SCHEMA.field(name) for name in ("key", "main", "tombstone")])
"""The columns that decide whether a key exists."""

NARROW_BYTES_MAX: Final = 1024 * MIB
"""Larger tables are sorted with 64-bit offsets: an array of Arrow's plain binary type ends at 2 GiB."""

_WIDE: Final = {pa.binary(): pa.large_binary(), pa.string(): pa.large_string()}
_BUFFER_BYTES: Final = 256 * KIB


def uncompressed_bytes(path: Path) -> int:
    """Raises StorageCorruptError."""
    with _reporting_damage():
        metadata = parquet.read_metadata(path)
    return sum(metadata.row_group(number).total_byte_size for number in range(metadata.num_row_groups))


def newest_rows(paths: Sequence[Path], schema: pa.Schema = ROWS_SCHEMA) -> Iterator[pa.Table]:
    """Each key's newest row, deletions included; with the columns of a schema that has `key` and `main`.
    Raises StorageCorruptError for what cannot be read."""
    assert len(paths) <= HISTORY_MERGE_PARTS, f"{len(paths)} parts side by side"
    with _reporting_damage(), ExitStack() as files:
        readers = [_Reader(path, schema, files) for path in paths]
        while True:
            unfinished = [reader for reader in readers if not reader.has_ended]
            first_to_end = min(unfinished, key=_Reader.last_key, default=None)
            bound = None if first_to_end is None else first_to_end.last_key()
            yield newest_of_each(sorted_by_key([reader.take_before(bound) for reader in readers]))
            if first_to_end is None:
                return
            first_to_end.read_on()


@contextmanager
def _reporting_damage() -> Iterator[None]:
    """Arrow raises the same errors for a damaged file as for other failures."""
    try:
        yield
    except (pa.ArrowException, OSError) as e:
        raise StorageCorruptError(f"a part cannot be read: {e}") from e


class _Reader:
    """A part and its current piece. Only each key's newest row is kept, and a piece has more than one key
    unless the part has ended."""

    def __init__(self, path: Path, schema: pa.Schema, files: ExitStack) -> None:
        file = parquet.ParquetFile(path, buffer_size=_BUFFER_BYTES, pre_buffer=False)
        files.callback(file.close)
        self._pieces = file.iter_batches(
            _rows_in_a_piece(file.metadata, schema), columns=schema.names, use_threads=False
        )
        self._schema = schema
        self._rows: pa.Table = schema.empty_table()
        self.has_ended = False
        self.read_on()

    def read_on(self) -> None:
        while not self.has_ended and self._rows.num_rows < 2:
            batch = next(self._pieces, None)
            if batch is None:
                self.has_ended = True
            else:
                piece = pa.Table.from_batches([batch]).select(self._schema.names).cast(self._schema)
                self._rows = newest_of_each(pa.concat_tables([self._rows, piece]))

    def last_key(self) -> bytes:
        key: bytes = self._rows["key"][-1].as_py()
        return key

    def take_before(self, bound: bytes | None) -> pa.Table:
        """Take the rows with keys below this one, or with None all."""
        count = self._rows.num_rows
        if bound is not None:
            count = bisect_left(self._rows["key"], bound, key=methodcaller("as_py"))
        taken, self._rows = self._rows.slice(0, count), self._rows.slice(count)
        return taken


def _rows_in_a_piece(metadata: parquet.FileMetaData, schema: pa.Schema) -> int:
    row_bytes = 1
    for number in range(metadata.num_row_groups):
        group = metadata.row_group(number)
        columns = [group.column(place) for place in range(group.num_columns)]
        size = sum(c.total_uncompressed_size for c in columns if c.path_in_schema in schema.names)
        row_bytes = max(row_bytes, size // max(group.num_rows, 1))
    return min(HISTORY_ROW_GROUP_ROWS, max(1, HISTORY_PIECE_BYTES // row_bytes))


def sorted_by_key(tables: Iterable[pa.Table]) -> pa.Table:
    """Sort by key and revision. For huge tables, use `in_groups_by_key`."""
    rows = pa.concat_tables(tables).combine_chunks()
    return rows.take(compute.sort_indices(rows, [("key", "ascending"), ("main", "ascending")]))


def in_groups_by_key(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Sort rows that are in revision order by key, yielding one row group at a time to avoid a second
    copy."""
    rows = pa.concat_tables(tables)
    schema = rows.schema
    if rows.nbytes > NARROW_BYTES_MAX:
        rows = rows.cast(pa.schema([(one.name, _WIDE.get(one.type, one.type)) for one in schema]))
    rows = rows.combine_chunks()
    order = compute.sort_indices(rows["key"])  # which is stable
    for start, count in spans(row_sizes(rows).take(order), HISTORY_ROW_GROUP_ROWS, HISTORY_PIECE_BYTES * 4):
        yield rows.take(order.slice(start, count)).cast(schema)


def row_sizes(rows: pa.Table | pa.RecordBatch) -> pa.Array | pa.ChunkedArray:
    """Bytes of key and value. An erased value is null."""
    keys = compute.binary_length(rows["key"]).cast(pa.int64())
    if "value" not in rows.schema.names:
        return keys
    return compute.add(keys, compute.binary_length(rows["value"]).fill_null(0))


def spans(sizes: pa.Array | pa.ChunkedArray, rows_max: int, bytes_max: int) -> Iterator[tuple[int, int]]:
    """The start and length of consecutive groups of rows. An oversized row gets its own group."""
    ends = compute.cumulative_sum(sizes)
    start, before = 0, 0
    while start < len(ends):
        end = bisect_right(ends, before + bytes_max, lo=start, key=methodcaller("as_py"))
        end = max(start + 1, min(end, start + rows_max))
        yield start, end - start
        start, before = end, ends[end - 1].as_py()


def newest_of_each(rows: pa.Table) -> pa.Table:
    """The last row of each key, from sorted rows."""
    if rows.num_rows < 2:
        return rows
    rows = rows.combine_chunks()
    keys = rows["key"].chunk(0)
    is_last = compute.not_equal(keys.slice(0, len(keys) - 1), keys.slice(1))
    return rows.filter(pa.concat_arrays([is_last, pa.array([True])]))


def without_deletions(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    for table in tables:
        yield table.filter(compute.invert(table["tombstone"]))


def write_keys(path: Path, tables: Iterable[pa.Table]) -> None:
    """Write sorted rows in KEYS_SCHEMA to a temporary file for `newest_rows`. It is not synced."""
    with translated(f"write {path}"), parquet.ParquetWriter(path, KEYS_SCHEMA, compression="zstd") as writer:
        for table in tables:
            writer.write_table(table, HISTORY_ROW_GROUP_ROWS)
