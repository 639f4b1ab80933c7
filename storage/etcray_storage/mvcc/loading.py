# etcray: compiled
"""From changed keys to the columns of the `revisions` table, in one loop, and from there to the pairs again.

Arrow's columns are plain memory: numbers side by side; for bytes, the offsets at which each ends, and all of
them joined. So they are written as such here. To have Arrow make them from Python's objects, a column at a
time, costs ten times as much, because each number has to be an object first.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import final

import pyarrow as pa
from librt.strings import BytesWriter, read_i32_le, read_i64_le, write_i32_le, write_i64_le
from mypy_extensions import i32, i64

from etcray_storage import wire
from etcray_storage.giving_way import EVERY, give_way
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.change import Change
from etcray_storage.mvcc.rows import SUPERSEDED, LoadedRows


def columns_of(changes: list[Change]) -> list[list[bytes | bytearray]]:
    """The columns of their rows, each as Arrow's buffers: offsets, if it has some, and content."""
    mains, subs, times = BytesWriter(), BytesWriter(), BytesWriter()
    creates, versions, leases = BytesWriter(), BytesWriter(), BytesWriter()
    keys: list[bytes] = []
    key_ends = BytesWriter()
    key_end: i64 = 0
    values: list[bytes] = []
    value_ends = BytesWriter()
    value_end: i64 = 0
    write_i32_le(key_ends, 0)
    write_i32_le(value_ends, 0)
    tombstones = bytearray((len(changes) + 7) >> 3)
    for row, change in enumerate(changes):
        write_i64_le(mains, change.main)
        write_i32_le(subs, i32(change.sub))
        write_i64_le(times, change.time_ms)
        keys.append(change.key)
        key_end += len(change.key)
        write_i32_le(key_ends, i32(key_end))
        create: i64 = 0
        version: i64 = 0
        lease: i64 = 0
        pair = change.pair
        if pair:
            create, version, lease = pairs.create_revision(pair), pairs.version(pair), pairs.lease(pair)
            start, end = pairs.value_place(pair)
            values.append(pair[start:end])
            value_end += end - start
        else:
            tombstones[row >> 3] |= 1 << (row & 7)
        write_i64_le(creates, create)
        write_i64_le(versions, version)
        write_i64_le(leases, lease)
        write_i32_le(value_ends, i32(value_end))
        if row % EVERY == EVERY - 1:
            give_way()
    return [
        [mains.getvalue()],
        [subs.getvalue()],
        [key_ends.getvalue(), b"".join(keys)],
        [value_ends.getvalue(), b"".join(values)],
        [creates.getvalue()],
        [versions.getvalue()],
        [leases.getvalue()],
        [tombstones],
        [times.getvalue()],
        _authors(changes),
    ]


def _authors(changes: list[Change]) -> list[bytes | bytearray]:
    """As a rule there is none."""
    names: list[bytes] = []
    ends = BytesWriter()
    end: i64 = 0
    write_i32_le(ends, 0)
    for change in changes:
        if change.author:
            name = change.author.encode()
            names.append(name)
            end += len(name)
        write_i32_le(ends, i32(end))
    return [ends.getvalue(), b"".join(names)]


@final
class NewestValues:
    """Of each key's newest row, one after the other."""

    def __init__(self, batches: Iterator[pa.RecordBatch]) -> None:
        """Of `schema.newest_rows`."""
        self._batches = batches
        self._rows: i64 = 0
        self._mains = self._subs = self._ends = self._values = b""
        self._position: i64 = -1
        self.main: i64 = 0
        """Where the next value is; 0 behind the last one."""
        self.sub: i64 = 0
        self._go_on()

    def take(self) -> bytes:
        """The next value."""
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
    """Of `schema.WITHOUT_VALUES`."""
    mains, subs = _numbers(batch.column(0), 8), _numbers(batch.column(1), 4)
    ends, content = _texts(batch.column(2))
    creates, versions = _numbers(batch.column(3), 8), _numbers(batch.column(4), 8)
    leases = _numbers(batch.column(5), 8)
    loaded = LoadedRows([], [], [])
    rows: i64 = batch.num_rows
    for row in range(rows):
        main, create = read_i64_le(mains, row * 8), read_i64_le(creates, row * 8)
        key = content[read_i32_le(ends, row * 4) : read_i32_le(ends, row * 4 + 4)]
        pair = SUPERSEDED if create else b""
        if newest.main == main and newest.sub == i64(read_i32_le(subs, row * 4)):
            version, lease = read_i64_le(versions, row * 8), read_i64_le(leases, row * 8)
            pair = wire.key_value(key, create, main, version, newest.take(), lease)
        loaded.mains.append(main)
        loaded.keys.append(key)
        loaded.pairs.append(pair)
    return loaded


def _numbers(column: pa.Array, size: int) -> bytes:
    """They take so many bytes each."""
    begin = column.offset * size
    return bytes(memoryview(column.buffers()[1])[begin : begin + len(column) * size])


def _texts(column: pa.Array) -> tuple[bytes, bytes]:
    """Where each begins, and where the last one ends, in four bytes each; all of them joined."""
    _, ends, content = column.buffers()
    begin = column.offset * 4
    return bytes(memoryview(ends)[begin : begin + len(column) * 4 + 4]), bytes(content or b"")
