"""The Parquet files of a job with `storage`.

A file is committed by its key in the store, with all of its rows, and is never changed. Only the driver
writes files, and it commits the rows of an item once. So the committed files hold each result exactly once.

To lose little in a crash, the driver commits small files often. It then replaces them by a large one, in one
transaction. A file without a key is never read, and the next run removes it.
"""

from __future__ import annotations

import io
import warnings
from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa
from pyarrow import parquet
from zlib_ng import zlib_ng

from etcray.client import Client, Delete, Put
from etcray.client.core import steps
from etcray.client.core.requests import Operation
from etcray.client.generated.object_base import run
from etcray.maps import columns, folders, records
from etcray.maps.columns import Layout, Rows
from etcray.maps.errors import MapError
from etcray.maps.folders import LostFileError
from etcray.maps.records import File, Job
from etcray_storage.limits import MIB

FILE_BYTES: Final = 32 * MIB
"""A file with less data is small. Small files of one layout are merged when they have so much together."""
SMALL_FILES_MAX: Final = 60
"""Small files are also merged once there are this many. The keys of one merge must fit a transaction."""
CACHE_BYTES_MAX: Final = 2 * FILE_BYTES
"""The rows of small files that stay in memory until they are merged."""
ROW_GROUP_BYTES: Final = 4 * MIB
WINDOW_BYTES: Final = 128 * MIB
"""The rows in memory while results are read in order."""

_LAYOUT_KEY: Final = b"etcray.layout"

Decode = Callable[[bytes, bytes], Any]


def _encoded(rows: Rows) -> Any:
    """Encode rows outside Arrow's buffers, whose allocator would keep the memory of every intermediate
    size."""
    table = rows.table.replace_schema_metadata({_LAYOUT_KEY: msgspec.json.encode(rows.layout)})
    sink, group_rows = io.BytesIO(), max(1, len(table) * ROW_GROUP_BYTES // max(table.nbytes, 1))
    scalars = [field.name for field in table.schema if not field.type.num_fields]
    parquet.write_table(table, sink, group_rows, use_dictionary=False, write_statistics=scalars)
    return pa.py_buffer(sink.getbuffer())


def _decoded(source: Any, *, only_ids: bool = False) -> Rows:
    file = parquet.ParquetFile(source)
    layout = msgspec.json.decode((file.schema_arrow.metadata or {}).get(_LAYOUT_KEY, b""), type=Layout)
    table = file.read(file.schema_arrow.names[:1] if only_ids else None, use_threads=False)
    return Rows(layout, table.replace_schema_metadata())


def _outline_crc32(layout: Layout, ids: Iterable[bytes]) -> int:
    return zlib_ng.crc32(b"\0".join([msgspec.json.encode(layout), *ids]))


def load(name: str, file: File) -> Rows:
    """Raises LostFileError."""
    return _decoded(pa.BufferReader(folders.read(file.folder, name, file.crc32)))


class _Outline(NamedTuple):
    layout: Layout
    ids: list[bytes]


def _outline(name: str, file: File) -> _Outline:
    """Reads only the first column, unless that fails. Raises LostFileError."""
    try:
        with folders.reading(file.folder, name) as source:
            layout, table = _decoded(source, only_ids=True)
        ids = columns.ids_of(table.column(0))
        if _outline_crc32(layout, ids) == file.outline_crc32:
            return _Outline(layout, ids)
    except LostFileError:
        raise
    except (MapError, pa.ArrowException, TypeError, IndexError):
        pass  # the checksum of the whole file tells damage from a failed request
    layout, table = load(name, file)
    return _Outline(layout, columns.ids_of(table.column(0)))


class Catalog:
    """Finds results in some committed files. It holds their ids, and the file that it has read last."""

    def __init__(self) -> None:
        self.files: dict[str, File] = {}
        self.outlines: dict[str, _Outline] = {}
        self._names: list[str] = []
        self._ids: list[bytes] = []
        self._places = array("q")
        """For each of the sorted ids: the position in `_names`, and in the low 32 bits the row."""
        self._last: tuple[str, Rows] | None = None

    def update(self, files: Mapping[str, File]) -> list[LostFileError]:
        """Use these files from now on, except the lost ones."""
        known, self.outlines, lost = self.outlines, {}, []
        for name, file in files.items():
            try:
                self.outlines[name] = known.get(name) or _outline(name, file)
            except LostFileError as error:
                lost.append(error)
        self._names = list(self.outlines)
        self.files = {name: files[name] for name in self._names}
        ids: list[bytes] = []
        places = array("q")
        for number, outline in enumerate(self.outlines.values()):
            ids += outline.ids
            places.extend(range(number << 32, (number << 32) + len(outline.ids)))
        order = sorted(range(len(ids)), key=ids.__getitem__)
        self._ids, self._places = [ids[at] for at in order], array("q", map(places.__getitem__, order))
        return lost

    def find(self, item_id: bytes) -> tuple[str, int] | None:
        """The name of the file and the row."""
        at = bisect_left(self._ids, item_id)
        return self._place(at) if at < len(self._ids) and self._ids[at] == item_id else None

    def _place(self, at: int) -> tuple[str, int]:
        number, row = divmod(self._places[at], 1 << 32)
        return self._names[number], row

    def rows(self, name: str, positions: Sequence[int]) -> Rows:
        """Raises LostFileError."""
        if self._last is None or self._last[0] != name:
            self._last = None  # free it first
            self._last = name, load(name, self.files[name])
        layout, table = self._last[1]
        return Rows(layout, table.take(pa.array(positions, pa.int64())))

    def in_order(self, after: bytes | None, decode: Decode) -> Iterator[tuple[bytes, Any]]:
        """Yield the ids after `after`, with their results. Raises LostFileError."""
        at = 0 if after is None else bisect_right(self._ids, after)
        while at < len(self._ids):
            names, wanted, size = [], defaultdict[str, list[int]](list), 0
            while at < len(self._ids) and size < WINDOW_BYTES:
                name, row = self._place(at)
                names.append(name)
                wanted[name].append(row)
                at, size = at + 1, size + self.files[name].data_bytes // self.files[name].rows
            results = {name: columns.results_of(self.rows(name, wanted[name]), decode) for name in wanted}
            yield from (next(results[name]) for name in names)


class _Small(NamedTuple):
    file: File
    layout: Layout
    table: Any = None


class Writer:
    """Changes the committed files for one run. Use it from one thread at a time, and not after a commit has
    failed, since that may still take effect."""

    def __init__(self, client: Client, job: Job, folder: str) -> None:
        self._client = client
        self._job = job
        self._folder = folder
        self._revision = job.revision
        """The revision of the last commit."""
        self._small: dict[str, _Small] = {}
        self._stored_classes: set[str] = set()

    def _key(self, name: str) -> bytes:
        return self._job.prefix + b"files/" + name.encode()

    def _commit(self, *operations: Operation) -> None:
        change = records.change_files(self._client._objects, self._job, self._revision, operations)
        self._revision = run(self._client, change)

    def _write(self, rows: Rows, old: Mapping[str, File], *others: Operation) -> tuple[str, File, Rows]:
        """Commit a file in place of the `old` ones. New rows are returned as its bytes read back."""
        data = _encoded(rows)
        rows = rows if old else _decoded(pa.BufferReader(data))
        outline = _outline_crc32(rows.layout, columns.ids_of(rows.table.column(0)))
        file = File(self._folder, len(rows.table), rows.table.nbytes, zlib_ng.crc32(data), outline)
        name = folders.write(self._folder, data)
        deletes = [Delete(self._key(one)) for one in old]
        try:
            self._commit(Put(self._key(name), msgspec.json.encode(file)), *deletes, *others)
        except MapError:  # the job is no longer this run's, and may have no next run that cleans up
            if run(self._client, steps.get(self._client._objects, self._key(name))) is None:
                folders.remove(self._folder, [name])
            raise
        _remove(old)
        return name, file, rows

    def _note(self, name: str, file: File, rows: Rows) -> Rows:
        if file.data_bytes < FILE_BYTES:
            cached = sum(one.file.data_bytes for one in self._small.values() if one.table is not None)
            fits = cached + file.data_bytes <= CACHE_BYTES_MAX
            self._small[name] = _Small(file, rows.layout, rows.table if fits else None)
        return rows

    def add(self, parts: Sequence[Rows], classes: Mapping[str, bytes], *others: Operation) -> list[Rows]:
        """Commit new results, and the `others` with their first file. Returns the rows as they read back."""
        new = {name: data for name, data in classes.items() if name not in self._stored_classes}
        run(self._client, records.commit_classes(self._client._objects, self._job, new))
        self._stored_classes.update(new)
        return [
            self._note(*self._write(rows, {}, *(() if at else others)))
            for at, rows in enumerate(columns.joined(parts))
        ]

    def merge(self, earlier: Catalog | None = None) -> None:
        """Merge this run's small files where there are enough. At the end of a run, pass the files of
        `earlier` runs, and all small files are merged. Raises LostFileError."""
        if earlier is not None:
            for name, file in earlier.files.items():
                if file.data_bytes < FILE_BYTES:
                    self._small[name] = _Small(file, earlier.outlines[name].layout)
        while names := self._next_group(is_last=earlier is not None):
            old = {name: self._small[name].file for name in names}
            (rows,) = columns.joined([self._take(name) for name in names])
            self._note(*self._write(rows, old))

    def _take(self, name: str) -> Rows:
        file, layout, table = self._small.pop(name)
        return load(name, file) if table is None else Rows(layout, table)

    def _next_group(self, *, is_last: bool) -> list[str]:
        layouts: list[Layout] = []
        groups: defaultdict[int, dict[str, int]] = defaultdict(dict)
        for name, small in self._small.items():
            group = groups[columns.place(layouts, small.layout)]
            group[name] = small.file.data_bytes
            if len(group) == SMALL_FILES_MAX or sum(group.values()) >= FILE_BYTES:
                return list(group)
        return next((list(group) for group in groups.values() if is_last and len(group) > 1), [])

    def forget(self, lost: Sequence[LostFileError]) -> None:
        """Delete the keys of lost files, so that their items have no result."""
        warn_of(self._job.name, lost)
        self._delete_keys(error.name for error in lost)

    def _delete_keys(self, names: Iterable[str]) -> None:
        for some in steps.batches(names, len):
            self._commit(*(Delete(self._key(name)) for name in some))

    def discard_from(self, start: int, catalog: Catalog) -> None:
        """Delete the catalog's results from this index on."""
        first, kept, whole = records.index_id(start), {}, {}
        for name, file in catalog.files.items():
            earlier = [row for row, item_id in enumerate(catalog.outlines[name].ids) if item_id < first]
            if not earlier:
                whole[name] = file
            elif len(earlier) == file.rows:
                kept[name] = file
            else:
                try:
                    rows = catalog.rows(name, earlier)
                except LostFileError as error:
                    self.forget([error])
                    continue
                new_name, new_file, _ = self._write(rows, {name: file})
                kept[new_name] = new_file
        self._delete_keys(whole)
        _remove(whole)
        self.forget(catalog.update(kept))

    def clean_up(self) -> None:
        """Remove the files that are not committed.

        The folders are listed first. If the job is still this run's after that, no listed file can be
        committed any more."""
        context = self._client._objects
        listed = {
            one: folders.names_in(one) for one in run(self._client, records.folders(context, self._job))
        }
        files = run(self._client, records.read_files(context, self._job))
        for folder, names in listed.items():
            folders.remove(folder, (name for name in names if name not in files))


def _remove(files: Mapping[str, File]) -> None:
    for name, file in files.items():
        folders.remove(file.folder, [name])


def warn_of(job: str, lost: Sequence[LostFileError]) -> None:
    if lost:
        warnings.warn(
            f"the job {job!r} has lost {len(lost):,} files, whose items will be computed again: {lost[0]}",
            RuntimeWarning,
            stacklevel=2,
        )
