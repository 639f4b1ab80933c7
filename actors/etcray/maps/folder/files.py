"""The Parquet files of a job with `storage`, and where each result is in them. Part of format 5 of jobs.

A file is never changed, and describes itself. Between its last row group and its footer, where Parquet's
readers do not look, it has its `Head`, then for each row the item's id, the result's own type and the item's
hash, and then the length and the checksum of both. The checksum of the whole file is in its name.

If several files have a result for an item, the one with the last name counts. That is the newest file of the
latest run, so a run that has been replaced cannot change what its successor has returned.
"""

from __future__ import annotations

import io
import struct
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from itertools import accumulate
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa
from pyarrow import compute, parquet
from zlib_ng import zlib_ng

from etcray.maps.encoding import Decoder
from etcray.maps.errors import MapError
from etcray.maps.folder import folders
from etcray.maps.folder.folders import LostFileError
from etcray.maps.records import FILES_FORMAT, Definition
from etcray.maps.tables import columns
from etcray.maps.tables.columns import Rows
from etcray.maps.tables.schemas import Type
from etcray_storage.protocol.limits import MIB

ROW_GROUP_BYTES: Final = 4 * MIB
WINDOW_BYTES: Final = 128 * MIB
"""The rows in memory while results are read in order."""
LISTINGS_MAX: Final = 100

_END: Final = struct.Struct("<I4s")
"""The end of a Parquet file: the footer's length, and the magic bytes."""
_TRAILER: Final = struct.Struct("<III")
"""The lengths of the head and of the rows' part, and their checksum."""


class Head(msgspec.Struct, frozen=True):
    definition: Definition
    count: int | None
    """The number of items, if it was known and they have no keys."""
    schema: Type
    data_bytes: int
    """The size of the rows in memory."""
    classes: dict[str, bytes]


class File(NamedTuple):
    name: str
    head: Head
    ids: Any
    digests: Any
    load: Callable[[], Rows]
    """Raises LostFileError."""


def encoded(rows: Rows, definition: Definition, count: int | None) -> Any:
    """Encode rows outside Arrow's buffers, whose allocator would keep the memory of every intermediate
    size."""
    last = rows.table.num_columns - 2
    table, own = rows.table.select(range(last)), rows.table.select([0, last, last + 1]).combine_chunks()
    sink, group_rows = io.BytesIO(), max(1, len(table) * ROW_GROUP_BYTES // max(table.nbytes, 1))
    scalars = [field.name for field in table.schema if not field.type.num_fields]
    parquet.write_table(table, sink, group_rows, use_dictionary=False, write_statistics=scalars)
    sink.seek(-_END.size, io.SEEK_END)
    start = sink.seek(-_END.unpack(sink.read())[0] - _END.size, io.SEEK_END)
    footer = sink.read()
    head = msgspec.json.encode(Head(definition, count, rows.schema, rows.table.nbytes, dict(rows.classes)))
    block = head + columns.serialized(own, "zstd")
    sink.seek(start)
    sink.writelines([block, _TRAILER.pack(len(head), len(block) - len(head), zlib_ng.crc32(block)), footer])
    return pa.py_buffer(sink.getbuffer())


def _block(source: Any, damaged: LostFileError) -> tuple[Head, Any]:
    def before(end: int, size: int) -> bytes:
        if size > end:
            raise damaged
        return bytes(source.read_at(size, end - size))

    end = source.size() - _END.size - _END.unpack(before(source.size(), _END.size))[0]
    head_size, rows_size, crc32 = _TRAILER.unpack(before(end, _TRAILER.size))
    block = before(end - _TRAILER.size, head_size + rows_size)
    if not head_size or zlib_ng.crc32(block) != crc32:
        raise damaged
    if (found := msgspec.json.decode(block[:head_size])["definition"]["format"]) > FILES_FORMAT:
        raise MapError(f"the file {damaged.name} has format {found}, which needs a newer etcray")
    own = pa.ipc.open_stream(block[head_size:], options=pa.ipc.IpcReadOptions(use_threads=False)).read_all()
    return msgspec.json.decode(block[:head_size], type=Head), own


def decoded(data: Any) -> Rows:
    head, own = _block(pa.BufferReader(data), LostFileError("a file does not read back"))
    table = parquet.ParquetFile(pa.BufferReader(data)).read(use_threads=False)
    table = pa.table([*table.columns, *own.columns[1:]], [*table.column_names, *own.column_names[1:]])
    return Rows(head.schema, table, head.classes)


def described(folder: str, name: str, source: Any) -> File:
    """Reads only the file's end. Raises LostFileError."""
    head, own = _block(source, folders.damaged(folder, name))
    read = partial(folders.read, folder, name, int(name.removesuffix(".parquet")[-8:], 16))
    return File(name, head, own[0].combine_chunks(), own[2].combine_chunks(), lambda: decoded(read()))


def types_in(folder: str, name: str) -> Iterator[Type]:
    """The types that the results in a file have. Reads only the file's end. Raises LostFileError."""
    _, own = folders.parsed(folder, name, partial(_block, damaged=folders.damaged(folder, name)))
    used = own[1].combine_chunks().unique().dictionary_decode()
    return (msgspec.msgpack.decode(one.as_py(), type=Type) for one in used)


class Listing(NamedTuple):
    files: list[File]
    """The files, in descending order of their names."""
    lost: list[LostFileError]
    unfinished: list[str]
    """What interrupted writes have left."""


def read_folder(folder: str, known: Iterable[File]) -> Listing:
    """A listing may miss both sides of a merge, so it is repeated until it stays the same."""
    read, sizes = {file.name: file for file in known}, folders.listing(folder)
    for _ in range(LISTINGS_MAX):
        names = sorted((name for name in sizes if "/" not in name), reverse=True)
        found = Listing([], [], [name for name in names if name.startswith(".") or not sizes[name]])
        for name in (name for name in names if name not in found.unfinished):
            try:
                if name not in read:
                    read[name] = folders.parsed(folder, name, partial(described, folder, name))
                found.files.append(read[name])
            except LostFileError as error:
                found.lost.append(error)
        if sizes == (sizes := folders.listing(folder)):
            return found
    raise MapError(f"the files in {folders.location(folder, '')} changed in {LISTINGS_MAX} listings")


def _integers(array: Any) -> Sequence[int]:
    return memoryview(array.buffers()[1]).cast("B").cast("q")[array.offset :][: len(array)]


class Catalog:
    """Finds results in some files, of which an earlier one outranks a later one. It holds their ids, and the
    file that it has read last."""

    def __init__(self, files: Iterable[File]) -> None:
        self.files: Final = list(files)
        self._starts = list(accumulate((len(file.ids) for file in self.files), initial=0))
        ids = pa.concat_arrays([file.ids for file in self.files] or [pa.array([], pa.int64())])
        order = compute.sort_indices(ids)  # stable
        ids = ids.take(order)
        is_first = pa.concat_arrays([pa.array([True])[: len(ids)], compute.not_equal(ids[1:], ids[:-1])])
        self.ids, self._order = ids.filter(is_first), order.filter(is_first)
        self.repeated = ids.filter(compute.invert(is_first))
        """The ids that several files have."""
        self._last: tuple[File, Rows] | None = None

    def __len__(self) -> int:
        return len(self.ids)

    @cached_property
    def _index(self) -> tuple[Sequence[Any], Sequence[int], Callable[[bytes], Any]]:
        """Return the IDs and their positions as sequences that Python searches quickly, and a function that
        converts an ID to the type of those in the first sequence."""
        if not len(self.ids):
            return [], [], bytes
        if pa.types.is_integer(self.ids.type):
            return _integers(self.ids), _integers(self._order), int
        return columns.ids_of(self.ids), _integers(self._order), bytes

    def find(self, item_id: bytes) -> tuple[int, int] | None:
        """The file's position in `files`, and the row."""
        ids, _, convert = self._index
        at = bisect_left(ids, wanted := convert(item_id))
        return self._place(at) if at < len(ids) and ids[at] == wanted else None

    def _place(self, at: int) -> tuple[int, int]:
        place = self._index[1][at]
        number = bisect_right(self._starts, place) - 1
        return number, place - self._starts[number]

    def count_from(self, index: int) -> int:
        return len(self) - bisect_left(self._index[0], index)

    def digests(self, start: int, end: int) -> Iterator[tuple[int, bytes]]:
        """The indexes in this range that have a result, each with the hash of its item."""
        first, last = (bisect_left(self._index[0], index) for index in (start, end))
        for at in range(first, last, columns.ROWS_PER_DECODE):
            some = slice(at, min(at + columns.ROWS_PER_DECODE, last))
            yield from zip(
                self._index[0][some], self._digests.take(self._order[some]).to_pylist(), strict=True
            )

    @cached_property
    def _digests(self) -> Any:
        return pa.concat_arrays([file.digests for file in self.files])

    def rows(self, number: int, positions: Sequence[int]) -> Rows:
        """Raises LostFileError."""
        if self._last is None or self._last[0] is not self.files[number]:
            self._last = None  # free it first
            self._last = self.files[number], self.files[number].load()
        return self._last[1].take(positions)

    def counting_rows(self, number: int) -> list[int]:
        """The rows of a file that no other one outranks."""
        ids = columns.ids_of(self.files[number].ids)
        return [row for row, one in enumerate(ids) if self.find(one) == (number, row)]

    def in_order(self, after: bytes | None, decoder: Decoder) -> Iterator[tuple[bytes, Any]]:
        """Yield the ids after `after`, with their results. Raises LostFileError."""
        ids, _, convert = self._index
        at = 0 if after is None else bisect_right(ids, convert(after))
        while at < len(ids):
            numbers, wanted, size = [], defaultdict[int, list[int]](list), 0
            while at < len(ids) and size < WINDOW_BYTES:
                number, row = self._place(at)
                numbers.append(number)
                wanted[number].append(row)
                at, size = at + 1, size + self.files[number].head.data_bytes // len(self.files[number].ids)
            results = {one: columns.results_of(self.rows(one, wanted[one]), decoder) for one in wanted}
            yield from (next(results[number]) for number in numbers)

    def without_repetitions(self) -> list[File]:
        """Files that hold each result once. Those left out are what a merge has replaced, or what a replaced
        run has written and never returned."""
        chosen: list[File] = []
        taken: set[Any] = set()
        for file in self.files:
            shared = file.ids.filter(compute.is_in(file.ids, self.repeated)).to_pylist()
            if taken.isdisjoint(shared):
                chosen.append(file)
                taken.update(shared)
        return chosen[::-1]


def catalog_in(folder: str, job_id: str = "", known: Iterable[File] = ()) -> Catalog:
    """The files of one job. By default that is the job which the folder holds: that of its newest file."""
    found = read_folder(folder, known).files
    return Catalog(one for one in found if one.head.definition.id == (job_id or found[0].head.definition.id))
