# etcray: compiled
"""Rebuilds the pairs from the `revisions` table at start-up.

Arrow's buffers are read directly (see `columns`); converting them to Python objects costs ten times as much.

Only the most recently written values are read, as many as the cache holds. All other keys get references.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, final

import pyarrow as pa
from librt.strings import BytesWriter, read_i32_le, read_i64_le
from mypy_extensions import i64

from etcray_storage.files.engine import Engine
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.columns import CHUNK_ROWS
from etcray_storage.mvcc.memory.cache import ENTRY_BYTES
from etcray_storage.mvcc.rows import SUPERSEDED, LoadedRows
from etcray_storage.mvcc.tables.layout import row_ranges
from etcray_storage.mvcc.tables.schema import is_newest
from etcray_storage.protocol import wire

_GROUP_ROWS: Final = 16
"""The cache is filled in groups of so many rows."""


def newest_rows(engine: Engine, revision: int, cache_bytes: int) -> Iterator[pa.RecordBatch]:
    """Main, sub and value of each existing key's newest row, in order. The value is empty in all but the last
    rows, whose values fit into `cache_bytes`."""
    newest = is_newest(engine, revision)
    ((first_cached,),) = engine.query(
        f"""SELECT coalesce(max(part) + 1, 0) * {_GROUP_ROWS} FROM (
                SELECT part, sum(bytes) OVER (ORDER BY part DESC) AS total FROM (
                    SELECT rowid // {_GROUP_ROWS} AS part, sum(size + {ENTRY_BYTES}) AS bytes
                    FROM value_sizes WHERE size > 0 AND {newest} GROUP BY part))
            WHERE total > {cache_bytes}"""
    )
    sql = f"SELECT main, sub, ''::BLOB FROM revisions WHERE rowid < {first_cached} AND {newest}"
    yield from engine.stream(sql, CHUNK_ROWS)
    for among in row_ranges(engine, first_cached):
        yield from engine.stream(
            f"SELECT main, sub, value FROM revisions WHERE {among} AND {newest}", CHUNK_ROWS
        )


@final
class NewestValues:
    """A cursor over the values of each key's newest row."""

    def __init__(self, batches: Iterator[pa.RecordBatch]) -> None:
        """`batches` come from `newest_rows`."""
        self._batches = batches
        self._rows: i64 = 0
        self._mains = self._subs = self._ends = self._values = b""
        self._position: i64 = -1
        self.main: i64 = 0
        """The main revision of the next value; 0 after the last one."""
        self.sub: i64 = 0
        self._go_on()

    def take(self) -> bytes:
        place = self._position * 4
        value = self._values[read_i32_le(self._ends, place) : read_i32_le(self._ends, place + 4)]
        self._go_on()
        return value

    def _go_on(self) -> None:
        self._position += 1
        while self._position >= self._rows:
            batch = next(self._batches, None)
            if batch is None:
                self.main = 0
                return
            self._rows = batch.num_rows
            self._mains, self._subs = _numbers(batch.column(0), 8), _numbers(batch.column(1), 4)
            self._ends, self._values = _texts(batch.column(2))
            self._position = 0
        self.main = read_i64_le(self._mains, self._position * 8)
        self.sub = i64(read_i32_le(self._subs, self._position * 4))


def loaded_rows(batch: pa.RecordBatch, newest: NewestValues) -> LoadedRows:
    """Convert a batch of `schema.WITHOUT_VALUES` to pairs."""
    mains, subs = _numbers(batch.column(0), 8), _numbers(batch.column(1), 4)
    ends, content = _texts(batch.column(2))
    creates, versions = _numbers(batch.column(3), 8), _numbers(batch.column(4), 8)
    leases, sizes = _numbers(batch.column(5), 8), _numbers(batch.column(6), 4)
    loaded = LoadedRows([], [], [], [])
    all_mains, keys, found, all_sizes = loaded
    writer = BytesWriter()
    rows: i64 = batch.num_rows
    for row in range(rows):
        main, create = read_i64_le(mains, row * 8), read_i64_le(creates, row * 8)
        key = content[read_i32_le(ends, row * 4) : read_i32_le(ends, row * 4 + 4)]
        size = i64(read_i32_le(sizes, row * 4))
        pair = SUPERSEDED if create else b""
        if newest.main == main and newest.sub == i64(read_i32_le(subs, row * 4)):
            version, lease = read_i64_le(versions, row * 8), read_i64_le(leases, row * 8)
            value = newest.take()
            if value:
                pair = wire.write_key_value(writer, key, create, main, version, value, lease)
            else:
                pair = pairs.write_reference(writer, key, create, main, version, size, lease)
        all_mains.append(main)
        keys.append(key)
        found.append(pair)
        all_sizes.append(size)
    return loaded


def _numbers(column: pa.Array, size: int) -> bytes:
    """The buffer of a column of `size`-byte integers."""
    begin = column.offset * size
    return bytes(memoryview(column.buffers()[1])[begin : begin + len(column) * size])


def _texts(column: pa.Array) -> tuple[bytes, bytes]:
    """The buffers of a binary column: its 4-byte offsets, and its content."""
    _, ends, content = column.buffers()
    begin = column.offset * 4
    return bytes(memoryview(ends)[begin : begin + len(column) * 4 + 4]), bytes(content or b"")
