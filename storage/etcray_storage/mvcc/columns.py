# etcray: pure, compiled
"""Buffers rows for the `revisions` table in Arrow's columnar layout, from the moment they are created.

A column is plain memory: an array of numbers, or end offsets and concatenated bytes. A row is appended while
its data is still in the CPU cache. So a flush hands DuckDB a few large buffers, instead of visiting a hundred
thousand scattered objects.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Final, final

from librt.strings import BytesWriter, read_i32_le, read_i64_le, write_i32_le, write_i64_le
from mypy_extensions import i32, i64, u8

from etcray_storage.mvcc.rows import Point, RevisionRow
from etcray_storage.protocol.limits import MIB
from etcray_storage.support.gil import EVERY, yield_gil

CHUNK_ROWS: Final = 2_048
CHUNK_BYTES: Final = 1 * MIB
"""A chunk ends at this many rows, which is DuckDB's vector size, or at this many bytes."""
ROW_BYTES: Final = 57
"""The size of a row's numbers and offsets."""
REMEMBERED_ROWS_MIN: Final = 64
"""`Rows.find` goes through a revision of this many rows only once, however often it is called."""


@final
class _Texts:
    """A column of bytes that is being written."""

    def __init__(self) -> None:
        self._ends = BytesWriter()
        self._content = BytesWriter()
        self.size: i64 = 0
        write_i32_le(self._ends, 0)

    def add(self, text: bytes) -> None:
        self._content.write(text)
        self.size += len(text)
        write_i32_le(self._ends, i32(self.size))

    def buffers(self) -> tuple[bytes, bytes]:
        return self._ends.getvalue(), self._content.getvalue()

    def clear(self) -> None:
        self._ends.truncate(4)
        self._content.truncate(0)
        self.size = 0


@final
class RowWriter:
    """Accumulates rows in order of (main, sub), until `take`."""

    def __init__(self) -> None:
        self.count: i64 = 0
        self.size: i64 = 0
        """The size of the finished chunks."""
        self._chunks: list[Chunk] = []
        self._open: i64 = 0
        """The number of rows in the open chunk."""
        self._mains, self._subs, self._times = BytesWriter(), BytesWriter(), BytesWriter()
        self._creates, self._versions, self._leases = BytesWriter(), BytesWriter(), BytesWriter()
        self._tombstones = BytesWriter()
        self._keys, self._values, self._authors = _Texts(), _Texts(), _Texts()
        self._searched = Rows([])
        """The rows as `find` last copied them."""

    def add(
        self, main: i64, sub: i64, key: bytes, value: bytes, create_revision: i64, version: i64, lease: i64,
        time_ms: i64, author: str,
    ) -> None:  # fmt: skip
        """Append a row with the fields of a `RevisionRow`. A create revision of 0 makes it a tombstone."""
        write_i64_le(self._mains, main)
        write_i32_le(self._subs, i32(sub))
        self._keys.add(key)
        self._values.add(value)
        write_i64_le(self._creates, create_revision)
        write_i64_le(self._versions, version)
        write_i64_le(self._leases, lease)
        row = self._open
        if row & 7 == 0:
            self._tombstones.append(0)
        if create_revision == 0:
            self._tombstones[row >> 3] |= u8(1 << (row & 7))
        write_i64_le(self._times, time_ms)
        self._authors.add(author.encode() if author else b"")
        self.count += 1
        self._open += 1
        size = self._keys.size + self._values.size + self._authors.size
        if self._open >= CHUNK_ROWS or size >= CHUNK_BYTES:
            self._end_chunk()

    def so_far(self) -> Rows:
        """The rows so far, without taking them. The open chunk is copied and stays open, so that reads do not
        create many small chunks."""
        return Rows([*self._chunks, self._open_chunk()] if self._open else self._chunks.copy())

    def find(self, points: list[Point]) -> dict[Point, RevisionRow]:
        """This works like `Rows.find`. It copies the rows again only if the last copy lacks a point."""
        found = self._searched.find(points)
        if all(point in found for point in points):
            return found
        self._searched = self.so_far()
        return self._searched.find(points)

    def take(self) -> Rows:
        """All rows since the last call."""
        if self._open:
            self._end_chunk()
        rows = Rows(self._chunks)
        self._chunks, self.count, self.size = [], 0, 0
        self._searched = Rows([])
        return rows

    def _open_chunk(self) -> Chunk:
        columns: list[tuple[bytes, ...]] = [
            (self._mains.getvalue(),),
            (self._subs.getvalue(),),
            self._keys.buffers(),
            self._values.buffers(),
            (self._creates.getvalue(),),
            (self._versions.getvalue(),),
            (self._leases.getvalue(),),
            (self._tombstones.getvalue(),),
            (self._times.getvalue(),),
            self._authors.buffers(),
        ]
        return Chunk(self._open, columns)

    def _end_chunk(self) -> None:
        """Finish the open chunk. The writers keep their memory for the next one."""
        self._chunks.append(self._open_chunk())
        self.size += self._chunks[-1].bytes_before(self._open)
        self._open = 0
        for numbers in (self._mains, self._subs, self._times, self._creates, self._versions, self._leases):
            numbers.truncate(0)
        self._tombstones.truncate(0)
        for texts in (self._keys, self._values, self._authors):
            texts.clear()


@final
class Chunk:
    """An immutable, non-empty group of rows."""

    def __init__(self, count: i64, columns: list[tuple[bytes, ...]]) -> None:
        self.count = count
        self.columns = columns
        """The columns are in the order of a `RevisionRow`. Each is a tuple of Arrow buffers: its offsets, if
        it has any, and its content."""

    def main(self, row: i64) -> i64:
        return read_i64_le(self.columns[0][0], row * 8)

    def key(self, row: i64) -> bytes:
        return _text(self.columns[2], row)

    def row(self, row: i64) -> RevisionRow:
        mains, subs, keys, values, creates, versions, leases, tombstones, times, authors = self.columns
        at = row * 8
        return RevisionRow(
            read_i64_le(mains[0], at), read_i32_le(subs[0], row * 4), _text(keys, row), _text(values, row),
            read_i64_le(creates[0], at), read_i64_le(versions[0], at), read_i64_le(leases[0], at),
            tombstones[0][row >> 3] >> (row & 7) & 1 == 1, read_i64_le(times[0], at),
            _text(authors, row).decode(),
        )  # fmt: skip

    def bytes_before(self, row: i64) -> i64:
        """The approximate size of the rows before this one."""
        keys, values = self.columns[2][0], self.columns[3][0]
        return i64(read_i32_le(keys, row * 4)) + i64(read_i32_le(values, row * 4)) + row * ROW_BYTES


def _text(column: tuple[bytes, ...], row: i64) -> bytes:
    ends = column[0]
    return column[1][read_i32_le(ends, row * 4) : read_i32_le(ends, row * 4 + 4)]


@final
class Rows:
    """Rows in order of (main, sub). Immutable, so any thread may read them. A *place* is a row's position."""

    def __init__(self, chunks: list[Chunk]) -> None:
        self.chunks = chunks
        self._places = [0]
        self._bytes = [0]
        """The rows and bytes before each chunk; the last items are the totals."""
        for chunk in chunks:
            self._places.append(self._places[-1] + chunk.count)
            self._bytes.append(self._bytes[-1] + chunk.bytes_before(chunk.count))
        self.size: int = self._bytes[-1]
        """The approximate size in memory, and in DuckDB's WAL."""
        self._remembered: dict[int, dict[bytes, int]] = {}

    def __len__(self) -> int:
        return self._places[-1]

    def __iter__(self) -> Iterator[RevisionRow]:
        return self.between(0, len(self))

    def between(self, begin: int, end: int) -> Iterator[RevisionRow]:
        """The rows from one place to another."""
        for place in range(begin, end):
            chunk, row = self._locate(place)
            yield chunk.row(row)

    def main(self, place: int) -> int:
        """The main revision of the row there."""
        chunk, row = self._locate(place)
        return chunk.main(row)

    def place(self, main: int) -> int:
        """How many rows are of earlier revisions."""
        return bisect_left(range(len(self)), main, key=self.main)

    def bytes_before(self, place: int) -> int:
        """The approximate size of the rows before this place."""
        if place == len(self):
            return self.size
        number = bisect_right(self._places, place) - 1
        return self._bytes[number] + self.chunks[number].bytes_before(place - self._places[number])

    def end_of_piece(self, begin: int, last: int, bytes_max: int) -> int:
        """The end of the whole revisions from `begin` on, up to revision `last` or until `bytes_max` is
        reached."""
        end = bisect_left(range(len(self)), self.bytes_before(begin) + bytes_max, key=self.bytes_before)
        if end <= begin:
            return begin
        return max(begin, self.place(min(last, self.main(end - 1)) + 1))

    def find(self, points: Iterable[Point]) -> dict[Point, RevisionRow]:
        """The rows that exist at these points."""
        found: dict[Point, RevisionRow] = {}
        count = len(self)
        if not count:
            return found
        first, last = self.main(0), self.main(count - 1)
        wanted: dict[int, list[Point]] = {}
        for point in points:
            if first <= point.main <= last:
                wanted.setdefault(point.main, []).append(point)
        for main, of_revision in wanted.items():
            places = self._places_by_key(main)
            for point in of_revision:
                place = places.get(point.key)
                if place is not None:
                    chunk, row = self._locate(place)
                    found[point] = chunk.row(row)
                    if len(found) % (EVERY // 8) == 0:
                        yield_gil()
        return found

    def _places_by_key(self, main: int) -> dict[bytes, int]:
        remembered = self._remembered.get(main)
        if remembered is not None:
            return remembered
        places: dict[bytes, int] = {}
        for place in range(self.place(main), len(self)):
            chunk, row = self._locate(place)
            if chunk.main(row) != main:
                break
            places[chunk.key(row)] = place
            if len(places) % (EVERY // 8) == 0:
                yield_gil()
        if len(places) >= REMEMBERED_ROWS_MIN:
            self._remembered[main] = places
        return places

    def _locate(self, place: int) -> tuple[Chunk, i64]:
        number = bisect_right(self._places, place) - 1
        return self.chunks[number], place - self._places[number]
