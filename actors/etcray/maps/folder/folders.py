"""A job's folder in `storage`, and the bytes of its files. All functions raise MapError.

    RUN-NUMBER-CRC32.parquet   results. RUN is the time at which a run began, and a random part
    _runs/RUN                  empty: the run with the last name may write
    _set_aside/FILE.bin        a file that is damaged, or that belongs to other code

Readers of Parquet skip the last two. Nothing with another name is ever removed. In an object store, every
request stays below the prefix of `storage`, and no directory is created.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any, Final, TypeVar

from zlib_ng import zlib_ng

from etcray.errors import OptionsError
from etcray.maps.errors import MapError
from etcray.support import job_paths
from etcray_storage.files import urls

T = TypeVar("T")

FOLDERS_MAX: Final = 16
"""Folders whose file systems a process keeps open."""
RUNS: Final = "_runs"
SET_ASIDE: Final = "_set_aside"
UNFINISHED: Final = ".unfinished"

_RUN: Final = r"\d{13,}-[0-9a-f]{8}"
_FILE: Final = rf"{_RUN}-\d{{7,}}-[0-9a-f]{{8}}\.parquet"
_OWN_NAME: Final = re.compile(rf"{_FILE}|\.{_FILE}{UNFINISHED}|{RUNS}/{_RUN}|{SET_ASIDE}/{_FILE}\.bin")
_OLDER_PATH: Final = re.compile(r".*/etcray-map-[0-9a-f]{16}/[0-9a-f]{32}\.(parquet|result)", re.DOTALL)
"""The files of formats 2 and 3."""


class LostFileError(MapError):
    """A file of results is missing or damaged."""

    def __init__(self, message: str, name: str = "") -> None:
        super().__init__(message)
        self.name = name


def folder_in(storage: str | os.PathLike[str], name: str) -> str:
    """The path or URL of a job's own folder. It has the job's name, as far as that is safe in a URL."""
    if not re.fullmatch(r"[A-Za-z0-9][\w.-]{0,99}(?<!\.)", name, re.ASCII):
        readable = re.sub(r"[^A-Za-z0-9]+", "-", name)[:80].strip("-") or "job"
        name = f"{readable}-{hashlib.sha256(name.encode()).hexdigest()[:16]}"
    if urls.scheme_of(place := os.fspath(storage)) not in ("", "file"):
        if "://" not in place:
            raise MapError(f"cannot use storage={urls.shown(place)!r}: pass a URL as a str, not as a Path")
        with _using(place, "use storage="):
            return urls.joined(place, name)
    try:
        return os.path.join(os.path.abspath(job_paths.persistent_path(place)), name)
    except OptionsError as error:
        raise MapError(f"cannot use storage={place!r}: {error}") from None


def storage_of(folder: str) -> str:
    base, separator, options = folder.partition("?") if "://" in folder else (folder, "", "")
    return (base.rpartition("/")[0] or "/") + separator + options


def check_storage(folder: str) -> None:
    if listing(storage := storage_of(folder), RUNS):
        raise MapError(f"storage={urls.shown(storage)!r} is the folder of a job: pass its parent")


@lru_cache(FOLDERS_MAX)
def _opened(folder: str) -> tuple[Any, str]:
    from pyarrow import fs

    from etcray_storage.files.object_store import open_file_system

    return open_file_system(folder) if "://" in folder else (fs.LocalFileSystem(), folder)


def _is_own(path: str, name: str) -> bool:
    return bool(_OWN_NAME.fullmatch(name) or _OLDER_PATH.fullmatch(f"{path}/{name}"))


@contextmanager
def _using(folder: str, verb: str, name: str = "") -> Iterator[tuple[Any, str]]:
    """Yields the file system, and the path of the folder or of its file. Errors lack the URL's secrets."""
    try:
        system, path = _opened(folder)
        if name and not _is_own(path, name):  # it may come from the store
            raise ValueError(f"{name} is not a file of results")
        yield system, f"{path}/{name}" if name else path
    except (OSError, ValueError) as error:
        raise MapError(f"cannot {verb}{urls.shown(folder)}: {urls.scrubbed(str(error), folder)}") from None


def location(folder: str, name: str) -> str:
    """A file's path, or its URL without options and credentials."""
    if urls.scheme_of(folder) in ("", "file"):
        return str(job_paths.local(folder) / name)
    base = urls.shown(folder).partition("?")[0]
    return re.sub(r"(?<=://)(\*\*\*|anonymous)@|:\*\*\*(?=@)", "", base) + "/" + name


def _entries(system: Any, path: str, below: str = "") -> dict[str, Any]:
    from pyarrow import fs

    # Only a recursive listing shows all directories on GCS.
    selector = fs.FileSelector(f"{path}/{below}" if below else path, allow_not_found=True, recursive=True)
    return {one.path[len(path) + 1 :]: one for one in system.get_file_info(selector)}


def listing(folder: str, below: str = "") -> dict[str, int]:
    """The sizes of the files that jobs have written, by their paths in the folder."""
    with _using(folder, "list ") as (system, path):
        entries = _entries(system, path, below)
    return {name: one.size for name, one in entries.items() if one.is_file and _is_own(path, name)}


def _sync(*paths: str) -> None:
    for path in paths:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def write(folder: str, name: str, data: Any) -> None:
    """Write a new, durable file. In an object store, an interruption may leave it empty or truncated."""
    from etcray_storage.files.object_store import write_object

    with _using(folder, "write to ", name) as (system, path):
        if system.type_name != "local":
            write_object(system, path, [data])
            return
        directory = os.path.dirname(path)
        if "/" in name:
            system.create_dir(directory)
            _sync(os.path.dirname(directory), os.path.dirname(os.path.dirname(directory)))
        temporary = path if "/" in name else f"{directory}/.{name}{UNFINISHED}"
        write_object(system, temporary, [data])
        _sync(temporary)
        os.rename(temporary, path)
        _sync(directory)


def damaged(folder: str, name: str) -> LostFileError:
    return LostFileError(f"{location(folder, name)} is damaged", name)


def parsed(folder: str, name: str, parse: Callable[[Any], T], *, is_whole: bool = False) -> T:
    """Call `parse` with the file, open for random access. Raises LostFileError if it does not exist."""
    import pyarrow as pa

    from etcray_storage.files.object_store import retried_read

    def attempt() -> T:
        # Arrow's random access to GCS sends requests while it holds the GIL.
        if is_whole or system.type_name == "gcs":
            with system.open_input_stream(path, compression=None) as stream:
                return parse(pa.BufferReader(stream.read()))
        with system.open_input_file(path) as file:
            return parse(file)

    with _using(folder, f"read {name} in ", name) as (system, path):
        try:
            return retried_read(attempt)
        except FileNotFoundError:
            raise LostFileError(f"{location(folder, name)} is missing", name) from None


def read(folder: str, name: str, crc32: int | None) -> Any:
    """The file as an Arrow buffer. Raises LostFileError."""
    data = parsed(folder, name, lambda file: file.read_buffer(), is_whole=True)
    if crc32 is not None and zlib_ng.crc32(data) != crc32:
        raise damaged(folder, name)
    return data


def remove(folder: str, names: Iterable[str]) -> None:
    for name in names:
        with _using(folder, f"remove {name} in ", name) as (system, path), suppress(FileNotFoundError):
            system.delete_file(path)


def set_aside(folder: str, name: str) -> None:
    """Move a file out of the readers' way, unless it is missing."""
    with suppress(LostFileError):
        write(folder, f"{SET_ASIDE}/{name}.bin", read(folder, name, None))
        remove(folder, [name])


def remove_all(folder: str) -> None:
    """Remove what jobs have written, and the folder if it holds nothing else. A running job stops first."""
    remove(folder, listing(folder, RUNS))
    remove(folder, listing(folder))
    with _using(folder, "remove ") as (system, path), suppress(OSError):  # it may be gone already
        if (left := _entries(system, path)).keys() <= {RUNS, SET_ASIDE}:
            for name in left:  # one by one, because not every server has a batch delete
                system.delete_dir(f"{path}/{name}")
            system.delete_dir(path)
