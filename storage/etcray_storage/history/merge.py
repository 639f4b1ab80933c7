"""The newest row of each key out of many parts, in the order of a part, whatever their size.

Parts are ordered by key. So they are read side by side, a piece of each at a time, and what comes before the
smallest key with which a piece ends is complete: no part has any more of it. Memory holds one piece of each
part. DuckDB would find the same by a join, and hold one side of it: which one, and whether with all values,
is its own choice.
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

from etcray_storage.engine import translated
from etcray_storage.errors import StorageCorruptError
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.limits import HISTORY_MERGE_BYTES, HISTORY_MERGE_PARTS, HISTORY_ROW_GROUP_ROWS, KIB, MIB

HISTORY_PIECE_BYTES: Final = 1 * MIB
"""Rows of one part that are taken up at once, about."""


KEYS_SCHEMA: Final = pa.schema([ROWS_SCHEMA.field(name) for name in ("key", "main", "tombstone")])
"""What has to be known of a key to say whether it was there."""

NARROW_BYTES_MAX: Final = 1024 * MIB
"""Larger tables are sorted with 64-bit offsets: an array of Arrow's plain binary type ends at 2 GiB."""

_WIDE: Final = {pa.binary(): pa.large_binary(), pa.string(): pa.large_string()}
_BUFFER_BYTES: Final = 256 * KIB


def side_by_side(paths: Sequence[Path]) -> int:
    """How many of these parts, from the first on, `newest_rows` may be given: two at least."""
    size = 0
    with _damage_is_told():
        for count, path in enumerate(paths[:HISTORY_MERGE_PARTS]):
            metadata = parquet.read_metadata(path)
            size += max(metadata.row_group(n).total_byte_size for n in range(metadata.num_row_groups))
            if count >= 2 and size > HISTORY_MERGE_BYTES:
                return count
    return min(len(paths), HISTORY_MERGE_PARTS)


def newest_rows(paths: Sequence[Path], schema: pa.Schema = ROWS_SCHEMA) -> Iterator[pa.Table]:
    """Each key's newest row, deletions included; with the columns of a schema that has `key` and `main`.
    Raises StorageCorruptError for what cannot be read."""
    assert len(paths) <= HISTORY_MERGE_PARTS, f"{len(paths)} parts side by side"
    with _damage_is_told(), ExitStack() as files:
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
def _damage_is_told() -> Iterator[None]:
    """Arrow says the same of a damaged file and of many other things."""
    try:
        yield
    except (pa.ArrowException, OSError) as e:
        raise StorageCorruptError(f"a part cannot be read: {e}") from e


class _Reader:
    """One part, with the piece of it that is in memory. Of each key only the newest row is kept, so a piece
    has more than one key once it is read, unless the part ends."""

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
        """The rows of smaller keys than this one; None: all."""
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
    """All rows, in the order that a part has. For tables that may be huge, see `in_groups_by_key`."""
    rows = pa.concat_tables(tables).combine_chunks()
    return rows.take(compute.sort_indices(rows, [("key", "ascending"), ("main", "ascending")]))


def in_groups_by_key(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """The same of rows that come in the order of their revisions, a row group at a time: so they are not in
    memory once more."""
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
    """Start and length of consecutive groups of rows. A row that is larger has one for itself."""
    ends = compute.cumulative_sum(sizes)
    start, before = 0, 0
    while start < len(ends):
        end = bisect_right(ends, before + bytes_max, lo=start, key=methodcaller("as_py"))
        end = max(start + 1, min(end, start + rows_max))
        yield start, end - start
        start, before = end, ends[end - 1].as_py()


def newest_of_each(rows: pa.Table) -> pa.Table:
    """The last row of each key in rows that are in order."""
    if rows.num_rows < 2:
        return rows
    rows = rows.combine_chunks()
    keys = rows["key"].chunk(0)
    is_last = compute.not_equal(keys.slice(0, len(keys) - 1), keys.slice(1))
    return rows.filter(pa.concat_arrays([is_last, pa.array([True])]))


def without_deletions(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Of newest rows, those of keys that are there."""
    for table in tables:
        yield table.filter(compute.invert(table["tombstone"]))


def write_keys(path: Path, tables: Iterable[pa.Table]) -> None:
    """A file for `newest_rows`, of rows in KEYS_SCHEMA that are in order. Not durable: it is soon removed."""
    with translated(f"write {path}"), parquet.ParquetWriter(path, KEYS_SCHEMA, compression="zstd") as writer:
        for table in tables:
            writer.write_table(table, HISTORY_ROW_GROUP_ROWS)
