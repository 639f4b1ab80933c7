"""Changes a job's folder for one run. The store has no part in this.

A run first writes its name into the folder, and then reads the files. After each file that it writes, it
looks for a later run's name. A listing shows every finished write, so either the later run finds the file, or
this one stops without having returned its results.

To lose little in a crash, a run writes small files often, and later replaces them by a large one. A file is
removed only if files with later names hold all its results, or on the user's request. So the last file with a
result always stays, whichever runs are at work.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import pyarrow as pa
from msgspec.structs import replace
from pyarrow import compute
from zlib_ng import zlib_ng

from etcray.client import CodecError
from etcray.maps import records
from etcray.maps.errors import MapError, warn
from etcray.maps.folder import files, folders
from etcray.maps.folder.files import Catalog, File
from etcray.maps.folder.folders import LostFileError
from etcray.maps.records import Definition
from etcray.maps.tables import columns, schemas
from etcray.maps.tables.columns import Rows
from etcray_storage.protocol.limits import MIB

FILE_BYTES: Final = 32 * MIB
"""A file with less data than this counts as small. Small files are merged once their total reaches this
size."""
SMALL_FILES_MAX: Final = 60
"""Small files are also merged once there are this many."""
CACHE_BYTES_MAX: Final = 2 * FILE_BYTES
"""The rows of small files that stay in memory until they are merged."""
ROUNDS_MAX: Final = 100
"""How often a step starts again because files were lost, or a replaced run has changed them."""


class Writer:
    """Only reads until `take_over`. Use it from one thread at a time. All methods raise MapError."""

    def __init__(self, folder: str, name: str) -> None:
        self.folder: Final = folder
        self._name = name
        folders.check_storage(folder)
        self._run, self._written = "", 0
        self.catalog = files.catalog_in(folder)
        """The files as they were at the last listing."""
        self.files = {file.name: file for file in self.catalog.files}
        self.schema = schemas.NULL
        self._may_narrow = False
        self._small: dict[str, Rows | None] = {}
        """The small files that were written since that listing, with their rows if those fit the cache."""

    def take_over(self, definition: Definition, count: int | None, *, discards: bool) -> None:
        """Stop any other run, also one that uses another store. `discards` is the user's request."""
        earlier = folders.listing(self.folder)
        began = max((int(one.rpartition("/")[2].lstrip(".").partition("-")[0]) for one in earlier), default=0)
        self._run = f"{max(began + 1, time.time_ns() // 10**6):013d}-{secrets.token_hex(4)}"
        folders.write(self.folder, f"{folders.RUNS}/{self._run}", b"")
        seen, now = (
            [file.head.definition for file in some[:1]] for some in (self.catalog.files, self._read().files)
        )
        if now not in ([], seen):  # the caller has decided by the job that the folder held before
            raise MapError(f"another run of the job {self._name!r} has just begun: call it again")
        folders.remove(self.folder, (one for one in earlier if one.startswith(folders.RUNS)))
        self.describe(definition, count)
        if discards and self.files:
            names = {name for name in (*earlier, *self.files) if not name.startswith(folders.RUNS)}
            folders.remove(self.folder, sorted(names))  # the newest last: it says which job the folder holds
        self.settle()

    def describe(self, definition: Definition, count: int | None) -> None:
        """Set what the next files say about the job."""
        self._definition = replace(definition, format=records.FILES_FORMAT, nonce="", folder="")
        self._count = None if definition.has_keys else count

    def _is_replaced(self) -> bool:
        return max(folders.listing(self.folder, folders.RUNS), default="") != f"{folders.RUNS}/{self._run}"

    def _read(self) -> files.Listing:
        found = files.read_folder(self.folder, self.files.values())
        if self._is_replaced():  # after the listing, so that it has no file of a later run
            raise records.replaced(self._name)
        self.files = {file.name: file for file in found.files}
        return found

    def _write(self, parts: Sequence[Rows]) -> tuple[File, Rows, Any]:
        codec: Any = self._definition.codec
        for rows in parts:
            self._widen(rows.schema)
        rows = columns.Builder(codec, {}, self.schema).joined(parts)
        data = files.encoded(rows, self._definition, self._count)
        self._written += 1
        name = f"{self._run}-{self._written:07d}-{zlib_ng.crc32(data):08x}.parquet"
        folders.write(self.folder, name, data)
        self.files[name] = files.described(self.folder, name, pa.BufferReader(data))
        return self.files[name], rows, data

    def _widen(self, other: schemas.Type) -> None:
        before, self.schema = self.schema, schemas.widened(self.schema, other)
        if before == self.schema:
            return
        for field in sorted(schemas.json_fields(self.schema) - schemas.json_fields(before)):
            warn(
                f"in the job {self._name!r}, the values of {field or columns.RESULT_COLUMN!r} fit no single "
                "Parquet type, so the files hold them as JSON text. The returned values are not affected"
            )
        if before.names and self.schema.kind == "map":
            warn(f"the keys of the job {self._name!r} cannot all be columns, so they are in the map `result`")

    def commit(self, parts: Sequence[Rows], old: Sequence[File] = ()) -> Rows:
        """Write a file in place of the `old` ones. New rows are returned as its bytes read back."""
        file, rows, data = self._write(parts)
        if self._is_replaced():
            with suppress(MapError):  # the next run does the same
                self._withdraw(file)
            raise records.replaced(self._name)
        self._remove(old)
        rows = rows if old else files.decoded(data)
        if file.head.data_bytes < FILE_BYTES:
            cached = sum(self.files[one].head.data_bytes for one, kept in self._small.items() if kept)
            self._small[file.name] = rows if cached + file.head.data_bytes <= CACHE_BYTES_MAX else None
        return rows

    def _remove(self, old: Iterable[File]) -> None:
        for file in old:
            folders.remove(self.folder, [file.name])
            self.files.pop(file.name, None)
            self._small.pop(file.name, None)

    def _withdraw(self, late: File) -> None:
        """Remove the duplicate results in a file that this run wrote after another run replaced it. The other
        run may already have ended, so it cannot be relied on to do that."""
        catalog = files.catalog_in(self.folder, known=self.files.values())
        if not folders.listing(self.folder, folders.RUNS):  # the job was deleted
            self._remove([late])
        elif all(file.name != late.name for file in catalog.files):
            folders.set_aside(self.folder, late.name)
        else:
            self._remove_repetitions(catalog, late.name, self._write)

    def _remove_repetitions(self, catalog: Catalog, last: str, write: Callable[..., object]) -> None:
        """Remove duplicate results from the files whose names sort up to `last`. Raises LostFileError."""
        sharing = [
            (number, file)
            for number, file in enumerate(catalog.files)
            if compute.any(compute.is_in(file.ids, catalog.repeated)).as_py()
        ]
        for _, file in sharing:
            file.load()  # a damaged file replaces no other
        for number, file in sharing:
            if file.name <= last and len(kept := catalog.counting_rows(number)) < len(file.ids):
                if kept:
                    write([catalog.rows(number, kept)])
                self._remove([file])

    def settle(self, lost: LostFileError | None = None, change: Callable[[], bool] = lambda: False) -> None:
        """Read the folder again, and leave only intact files of this job in it, with each result once. Then
        call `change`, and start again if it returns True or raises LostFileError."""
        for _ in range(ROUNDS_MAX):
            self._keep_usable(lost)
            try:
                if len(self.catalog.repeated):
                    self._remove_repetitions(self.catalog, max(self.files), self.commit)
                elif not change():
                    return
                lost = None
            except LostFileError as error:
                lost = error
        raise MapError(f"another process keeps changing the files of the job {self._name!r}")

    def _keep_usable(self, lost: LostFileError | None) -> None:
        self._small.clear()
        found = self._read()
        folders.remove(self.folder, found.unfinished)
        unusable = {error.name: str(error) for error in found.lost}
        for file in found.files:
            if file.head.definition.id != self._definition.id:
                unusable[file.name] = f"{folders.location(self.folder, file.name)} belongs to other code"
            elif lost and lost.name == file.name:
                unusable[file.name] = str(lost)
            else:
                self.schema = schemas.widened(self.schema, file.head.schema)
        for name, reason in unusable.items():
            warn(f"{reason}: it moves to {folders.SET_ASIDE}, and its results do not count")
            folders.set_aside(self.folder, name)
            self.files.pop(name, None)
        self.catalog = Catalog(self.files.values())

    def merge(self) -> None:
        """Merge this run's small files, if there are enough."""
        if _fill_a_file(small := [self.files[name] for name in self._small]):
            self._replace(small)

    def _replace(self, old: Sequence[File]) -> None:
        self.commit([self._small.get(file.name) or file.load() for file in old], old)
        pa.default_memory_pool().release_unused()  # its allocator keeps the merged rows' memory otherwise

    def finish(self) -> None:
        """Merge all small files, and give every file the schema that the present results need."""
        self._may_narrow = True
        self.settle(change=partial(self._unify, len(Catalog(self.files.values()))))

    def _narrow(self) -> bool:
        """Rewrite the files if results that are gone have widened the schema. Raises LostFileError."""
        old = sorted(self.files.values(), key=lambda file: file.name)
        types = (kind for file in old for kind in files.types_in(self.folder, file.name))
        before, self.schema = self.schema, schemas.narrowed(self.schema, types)
        codec: Any = self._definition.codec
        is_narrower = self.schema != before
        try:
            for file in old if is_narrower else ():
                if schemas.stored_as(file.head.schema) != schemas.stored_as(self.schema):
                    self.commit(list(columns.Builder(codec, {}, self.schema).rebuilt(file.load())), [file])
        except CodecError as error:
            warn(f"the columns of the job {self._name!r} stay wider than its results need: {error}")
        self._may_narrow = False
        return is_narrower

    def _require(self, expected: int) -> None:
        if len(self.catalog) < expected:
            raise MapError(
                f"the job {self._name!r} has lost files: the same call computes their results again"
            )

    def _unify(self, expected: int) -> bool:
        self._require(expected)
        if self._may_narrow and self._narrow():
            return True
        by_size, wanted = sorted(self.files.values(), key=_size), schemas.stored_as(self.schema)
        small = [file for file in by_size if _size(file) < FILE_BYTES]
        old = small if len(small) > 1 else []
        old += [file for file in by_size[len(old) :] if schemas.stored_as(file.head.schema) != wanted]
        head = self.catalog.files[0].head if by_size else None
        if not old and head and (head.definition, head.count) != (self._definition, self._count):
            old = by_size[:1]
        group: list[File] = []
        for file in old:
            group.append(file)
            if file is old[-1] or _fill_a_file(group):
                self._replace(group)
                group = []
        return bool(old)

    def keep_only(self, is_kept: Callable[[bytes], bool]) -> None:
        """Delete the results of all other ids, at the user's request."""
        expected = sum(map(is_kept, columns.ids_of(Catalog(self.files.values()).ids)))
        self.settle(change=partial(self._cut, is_kept))
        self._require(expected)

    def _cut(self, is_kept: Callable[[bytes], bool]) -> bool:
        is_changed = False
        for number, file in enumerate(self.catalog.files):
            kept = [row for row, item_id in enumerate(columns.ids_of(file.ids)) if is_kept(item_id)]
            if not kept:
                self._remove([file])
            elif len(kept) < len(file.ids):
                self.commit([self.catalog.rows(number, kept)], [file])
            is_changed |= len(kept) < len(file.ids)
        return is_changed


def _size(file: File) -> int:
    return file.head.data_bytes


def _fill_a_file(small: Sequence[File]) -> bool:
    return len(small) >= SMALL_FILES_MAX or sum(map(_size, small)) >= FILE_BYTES
