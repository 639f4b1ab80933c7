"""A job's folder in `storage`, and the bytes of its files. All functions raise MapError.

In an object store, every request stays below the prefix of `storage`, and no directory is created.
"""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any, Final

import msgspec
from zlib_ng import zlib_ng

from etcray.maps.errors import MapError
from etcray_storage import urls

FOLDERS_MAX: Final = 16
"""Folders whose file systems a process keeps open."""
REFERENCE_MARK: Final = b"@"
"""In format 2, the first byte of a result that is in a file of its own, and of no JSON text or pickle."""

_FOLDER_NAME: Final = re.compile(r"etcray-map-[0-9a-f]{16}")
_FILE_NAME: Final = re.compile(r"[0-9a-f]{32}\.(parquet|result)")
_OBJECT_STORES: Final = ("s3", "gcs", "abfs")


class LostFileError(MapError):
    """A committed file is missing or damaged."""

    def __init__(self, message: str, folder: str = "", name: str = "") -> None:
        super().__init__(message)
        self.folder, self.name = folder, name


class _Reference(msgspec.Struct, frozen=True):
    folder: str
    file: str
    crc32: int


def folder_in(storage: str | os.PathLike[str], job_id: str) -> str:
    """The path or URL of a job's own folder."""
    place = os.fspath(storage)
    if "://" not in place and urls.scheme_of(place):
        raise MapError(f"cannot use storage={urls.shown(place)!r}: pass a URL as a str, not as a Path")
    base = place if "://" in place else os.path.abspath(os.path.expanduser(place))
    name = f"etcray-map-{job_id}"
    return urls.joined(base, name) if "://" in place else os.path.join(base, name)


@lru_cache(FOLDERS_MAX)
def _opened(folder: str) -> tuple[Any, str]:
    """The folder's file system and path. The name is checked, because it may come from the store."""
    from pyarrow import fs

    from etcray_storage.object_store import open_file_system

    system, path = open_file_system(folder) if "://" in folder else (fs.LocalFileSystem(), folder)
    if not _FOLDER_NAME.fullmatch(path.rpartition("/")[2]):
        raise ValueError(f"{folder} is not the folder of a job")
    return system, path


def _file(folder: str, name: str) -> tuple[Any, str]:
    if not _FILE_NAME.fullmatch(name):
        raise ValueError(f"{name} is not a file of results")
    system, path = _opened(folder)
    return system, f"{path}/{name}"


@contextmanager
def _using(folder: str, failure: str, advice: str = "") -> Iterator[None]:
    """Raises MapError, without the secrets of the folder's URL."""
    try:
        yield
    except (OSError, ValueError) as error:
        raise MapError(f"{failure}: {urls.scrubbed(str(error), folder)}{advice}") from None


def location(folder: str, name: str) -> str:
    """A file's path, or its URL without options and credentials."""
    with _using(folder, f"cannot use {urls.shown(folder)}"):
        if urls.scheme_of(folder) in ("", "file"):
            return _file(folder, name)[1]
    base = urls.shown(folder).partition("?")[0]
    return re.sub(r"(?<=://)(\*\*\*|anonymous)@|:\*\*\*(?=@)", "", base) + "/" + name


def check(storage: str | os.PathLike[str]) -> None:
    """Make sure that files can be written there, before a job changes or computes anything."""
    from etcray_storage.object_store import write_object

    folder = folder_in(storage, "0" * 16)
    with _using(folder, f"cannot use storage={urls.shown(os.fspath(storage))!r}"):
        system, path = _opened(folder)
        if system.type_name not in _OBJECT_STORES:
            system.create_dir(os.path.dirname(path))
        probe = f"{os.path.dirname(path)}/.etcray-map-probe-{secrets.token_hex(8)}"
        write_object(system, probe, [b"etcray"])
    with suppress(OSError):  # a job that may not delete fails later, with the name of its file
        system.delete_file(probe)


def create(folder: str) -> None:
    with _using(folder, f"cannot create {urls.shown(folder)}"):
        system, path = _opened(folder)
        if system.type_name not in _OBJECT_STORES:
            system.create_dir(path)
            _sync(system, os.path.dirname(path))


def _sync(system: Any, *paths: str) -> None:
    """Sync local files. An object store needs no sync: a closed file is durable."""
    for path in paths if system.type_name == "local" else ():
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def write(folder: str, data: Any) -> str:
    """Write a durable file, and return its name. That is new, so no attempt can damage another's file."""
    from etcray_storage.object_store import write_object

    name = secrets.token_hex(16) + ".parquet"
    with _using(folder, f"cannot write to {urls.shown(folder)}"):
        system, path = _file(folder, name)
        write_object(system, path, [data])
        _sync(system, path, os.path.dirname(path))
    return name


def damaged(folder: str, name: str) -> LostFileError:
    return LostFileError(f"{location(folder, name)} is damaged", folder, name)


@contextmanager
def reading(folder: str, name: str, *, is_whole: bool = False) -> Iterator[Any]:
    """The file, open for random access. Raises LostFileError if it does not exist."""
    import pyarrow as pa

    with _using(folder, f"cannot read {location(folder, name)}"):
        system, path = _file(folder, name)
        try:
            # Arrow's random access to GCS sends requests while it holds the GIL.
            if is_whole or system.type_name == "gcs":
                with system.open_input_stream(path, compression=None) as stream:
                    yield pa.BufferReader(stream.read())
            else:
                with system.open_input_file(path) as file:
                    yield file
        except FileNotFoundError:
            raise LostFileError(f"{location(folder, name)} is missing", folder, name) from None


def read(folder: str, name: str, crc32: int) -> Any:
    """The file as an Arrow buffer. Raises LostFileError."""
    with reading(folder, name, is_whole=True) as file:
        data = file.read_buffer()
    if zlib_ng.crc32(data) != crc32:
        raise damaged(folder, name)
    return data


def read_reference(stored: bytes) -> bytes:
    with _using("", "cannot read a result"):
        reference = msgspec.json.decode(stored.removeprefix(REFERENCE_MARK), type=_Reference)
    try:
        return bytes(read(reference.folder, reference.file, reference.crc32))
    except LostFileError as error:
        error.add_note("Put the file back, or run the job with storage= to compute all lost results again.")
        raise


def _entries(folder: str) -> tuple[list[str], int]:
    """The names of the files of results, and the number of all entries."""
    from pyarrow import fs

    system, path = _opened(folder)
    # Only a recursive listing shows all directories on GCS.
    entries = system.get_file_info(fs.FileSelector(path, allow_not_found=True, recursive=True))
    files = (one.path[len(path) + 1 :] for one in entries if one.is_file)
    return list(filter(_FILE_NAME.fullmatch, files)), len(entries)


def names_in(folder: str) -> list[str]:
    """The files that jobs have written, committed or not."""
    with _using(folder, f"cannot list {urls.shown(folder)}"):
        return _entries(folder)[0]


def remove(folder: str, names: Iterable[str]) -> None:
    with _using(folder, f"cannot remove files in {urls.shown(folder)}"):
        for name in names:
            system, path = _file(folder, name)
            with suppress(FileNotFoundError):
                system.delete_file(path)


def remove_all(folder: str, key: str) -> None:
    """Remove the result files, and the folder if it holds nothing else. `key` is the one that names it."""
    advice = f". Try again, or delete the key {key} to leave them"
    with _using(folder, f"cannot remove the files in {urls.shown(folder)}", advice):
        (system, path), (names, entries) = _opened(folder), _entries(folder)
        for name in names:
            with suppress(FileNotFoundError):
                system.delete_file(f"{path}/{name}")
    if len(names) == entries:
        with suppress(OSError):  # it holds no data, and may be gone already
            system.delete_dir(path)
