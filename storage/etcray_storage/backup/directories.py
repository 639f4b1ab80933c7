"""A directory of backups, on a file system or in an object store.

Parquet and DuckDB work on local files. So each directory has a local `path`: for a file system that is the
directory itself, and for an object store a staging directory that files pass through.
"""

from __future__ import annotations

import math
import os
import shutil
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError, StorageCorruptError
from etcray_storage.files import urls
from etcray_storage.files.atomic import publish
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.engine import translated
from etcray_storage.files.locks import open_lock_file, take_lock
from etcray_storage.files.object_store import Entry, ObjectStore
from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.history.manifest import PARTS, Part, read_checked, write_checked
from etcray_storage.history.parts import checksum
from etcray_storage.protocol.limits import MIB

LOCK: Final = "LOCK"
GENERATION: Final = "generation-"
"""The prefix of the subdirectories of `generations`."""


class Directory:
    """A backup location on a file system. Names are relative to it. It is not thread-safe."""

    is_remote = False

    def __init__(self, path: Path, staging: Path | None = None) -> None:
        self.path: Final = path
        self._staging = staging
        self.inline: dict[str, bytes] = {}
        """The parts that manifests contain, by name."""
        self.manifests: dict[tuple[str, Entry], Any] = {}
        """Decoded manifests, so that continuous backups read each one once."""
        self._children: dict[str, Directory] = {}

    def __str__(self) -> str:
        return str(self.path)

    def child(self, name: str) -> Directory:
        if name not in self._children:
            self._children[name] = self._new_child(name)
        return self._children[name]

    def _new_child(self, name: str) -> Directory:
        return Directory(self.path / name, self._staging and self._staging / name)

    def exists(self) -> bool:
        return os.path.lexists(self.path)

    def refresh(self, seconds: float = 0.0) -> None:
        """Later calls of `entries` show all changes that are older than `seconds`."""

    def entries(self, directory: str = "") -> dict[str, Entry]:
        """Raises DataDirectoryError. A missing subdirectory is empty."""
        found = {}
        try:
            for path in (self.path / directory).iterdir():
                with suppress(FileNotFoundError):  # retention has just removed it
                    status = path.stat()
                    found[path.name] = Entry(status.st_size, status.st_mtime_ns, path.is_dir())
        except OSError as error:
            if not (directory and isinstance(error, FileNotFoundError)):
                raise DataDirectoryError(f"cannot read {error.filename or self}: {error.strerror}") from error
        return found

    def read(self, name: str) -> bytes:
        """A file that `write` wrote. Raises FileNotFoundError, StorageCorruptError or DataDirectoryError."""
        try:
            return read_checked(self.path / name)
        except FileNotFoundError:
            raise
        except OSError as error:
            raise DataDirectoryError(f"cannot read {self.path / name}: {error.strerror}") from error

    def write(self, name: str, content: msgspec.Struct) -> None:
        """Write the content as JSON with a checksum. It is durable when this returns."""
        write_checked(self.path / name, content)

    @property
    def fetched(self) -> Path:
        """The directory below which `fetch` makes parts available."""
        return self._staging if self.inline and self._staging else self.path

    def fetch(self, part: Part) -> None:
        """Does nothing for a missing part. A directory has inline parts if it was copied from a bucket."""
        target = self.fetched / PARTS / part.name
        if self.fetched != self.path and not os.path.lexists(target):
            with translated(f"write {target}"):
                target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                if part.name in self.inline:
                    target.write_bytes(self.inline[part.name])
                else:
                    target.symlink_to(self.path.absolute() / PARTS / part.name)

    def release(self, part: Part) -> None:
        """The caller has finished with a fetched part."""
        if self.fetched != self.path:
            (self.fetched / PARTS / part.name).unlink(missing_ok=True)

    def store(self, part: Part) -> None:
        """Keep a part that was written below `path`."""

    def copy_in(self, source: Path, part: Part) -> None:
        """Raises StorageCorruptError if the source is damaged."""
        check_free_space(self.path, part.bytes)
        copy_part(source, self.path / PARTS / part.name, part)

    def remove(self, names: Iterable[str]) -> None:
        """The removal is durable when this returns."""
        paths = [self.path / name for name in names]
        with translated(f"clean {self}"):
            for path in paths:
                path.unlink(missing_ok=True)
        for parent in filter(Path.is_dir, {path.parent for path in paths}):
            sync_directory(parent)

    def remove_if_empty(self) -> None:
        with suppress(OSError):
            (self.path / LOCK).unlink(missing_ok=True)
            with suppress(FileNotFoundError):
                (self.path / PARTS).rmdir()
            self.path.rmdir()

    def create(self) -> None:
        try:
            is_new = not self.path.exists()
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise DataDirectoryError(f"cannot write backups to {self}: {error.strerror}") from error
        if is_new:
            sync_directory(self.path.parent)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude other writers."""
        try:
            (self.path / PARTS).mkdir(mode=0o700, exist_ok=True)
            lock = open_lock_file(self.path / LOCK)
        except OSError as error:
            raise DataDirectoryError(f"cannot write backups to {self}: {error.strerror}") from error
        try:
            if not take_lock(lock):
                raise DataDirectoryInUseError(f"another backup is being written to {self}")
            yield
        except OSError as error:  # a share can vanish at any moment
            raise DataDirectoryError(f"cannot write backups to {self}: {error}") from error
        finally:
            os.close(lock)


class _Listing:
    """The last listing of a location in an object store, which all its directories share. If the location has
    only etcray's own subdirectories, one request lists them all. Others are never listed: they may be
    huge."""

    def __init__(self, objects: ObjectStore) -> None:
        self._objects = objects
        self._directories: dict[str, dict[str, Entry]] = {}
        self._listed_at = -math.inf
        self._is_whole = False
        self._has_only_own = False

    def refresh(self, seconds: float) -> None:
        if time.monotonic() >= self._listed_at + seconds:
            self._directories, self._is_whole = {}, False

    def entries(self, directory: str) -> dict[str, Entry]:
        if not self._directories:
            self._listed_at = time.monotonic()
            if self._has_only_own:
                self._list_whole()
        if directory not in self._directories and not self._is_whole:
            self._directories[directory] = self._objects.entries(directory)
        if not directory:
            below = (name for name, entry in self._directories[""].items() if entry.is_directory)
            self._has_only_own = all(name == PARTS or name.startswith(GENERATION) for name in below)
        return self._directories.get(directory, {})

    def _list_whole(self) -> None:
        directories: dict[str, dict[str, Entry]] = {"": {}}
        for path, entry in self._objects.tree().items():
            while path:
                path, _, name = path.rpartition("/")
                directories.setdefault(path, {})[name] = entry
                entry = Entry(0, 0, is_directory=True)
        self._directories, self._is_whole = directories, True

    def forget(self, path: str) -> None:
        directory, _, name = path.rpartition("/")
        self._directories.get(directory, {}).pop(name, None)


class RemoteDirectory(Directory):
    """A backup location in an object store. Its methods also raise ObjectStoreError."""

    is_remote = True

    def __init__(
        self, objects: ObjectStore, staging: Path, listing: _Listing | None = None, prefix: str = ""
    ) -> None:
        super().__init__(staging)
        self._objects = objects
        self._listing = listing or _Listing(objects)
        self._prefix = prefix

    def __str__(self) -> str:
        return str(self._objects)

    def _new_child(self, name: str) -> Directory:
        return RemoteDirectory(self._objects.child(name), self.path / name, self._listing, self._at(name))

    def _at(self, name: str) -> str:
        return f"{self._prefix}/{name}".strip("/")

    def exists(self) -> bool:
        return True

    def refresh(self, seconds: float = 0.0) -> None:
        self._listing.refresh(seconds)

    def entries(self, directory: str = "") -> dict[str, Entry]:
        return dict(self._listing.entries(self._at(directory)))

    def read(self, name: str) -> bytes:
        self.create()
        self._objects.download(name, self.path / name)
        try:
            return super().read(name)
        finally:
            (self.path / name).unlink()

    def write(self, name: str, content: msgspec.Struct) -> None:
        self.create()
        super().write(name, content)
        self._move_up(name)

    def fetch(self, part: Part) -> None:
        self.create()
        target = self.path / PARTS / part.name
        if target.exists():
            return
        check_free_space(self.path, part.bytes)
        if part.name in self.inline:
            with translated(f"write {target}"):
                target.write_bytes(self.inline[part.name])
        elif part.name in self._listing.entries(self._at(PARTS)):  # some stores answer 403 for a missing key
            with suppress(FileNotFoundError):
                self._objects.download(f"{PARTS}/{part.name}", target)

    def release(self, part: Part) -> None:
        (self.path / PARTS / part.name).unlink(missing_ok=True)

    def store(self, part: Part) -> None:
        self._move_up(f"{PARTS}/{part.name}")

    def _move_up(self, name: str) -> None:
        try:
            self._upload(self.path / name, name)
        finally:
            (self.path / name).unlink()

    def _upload(self, source: Path, name: str) -> None:
        self.refresh()  # only a listing shows that the store has it
        self._objects.upload(source, name)

    def copy_in(self, source: Path, part: Part) -> None:
        if checksum(source) != part.checksum:
            raise StorageCorruptError(f"{source} is damaged: checksum mismatch")
        self._upload(source, f"{PARTS}/{part.name}")

    def remove(self, names: Iterable[str]) -> None:
        for name in names:
            if not name.endswith(".new"):  # temporary files are never uploaded
                self._objects.remove(name)
                self._listing.forget(self._at(name))

    def remove_if_empty(self) -> None:
        self.refresh()
        self._objects.remove_if_empty()

    def create(self) -> None:
        with translated(f"create {self.path}"):
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            (self.path / PARTS).mkdir(mode=0o700, exist_ok=True)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """There is no lock: `writing` says how two writers avoid each other's files."""
        self.create()
        try:
            yield
        finally:
            shutil.rmtree(self.path / PARTS, ignore_errors=True)


def open_directory(location: str, staging: Path) -> Directory:
    """`location` is a path or the URL of an object store. The caller removes `staging` afterwards."""
    if urls.scheme_of(location) in urls.OBJECT_SCHEMES:
        return RemoteDirectory(ObjectStore(location), staging)
    if urls.scheme_of(location):
        raise DataDirectoryError(f"{urls.shown(location)} is neither a path nor the URL of an object store")
    return Directory(Path(location), staging)


def as_directory(directory: Directory | Path) -> Directory:
    return Directory(directory) if isinstance(directory, Path) else directory


def copy_part(source: Path, target: Path, part: Part) -> None:
    """Verifies the checksum while copying, so that damage does not spread. Raises StorageCorruptError."""
    temporary = target.with_suffix(".new")
    value = 0
    with translated(f"copy {source} to {temporary}"):
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o400)
        with source.open("rb") as read, os.fdopen(descriptor, "wb") as written:
            while piece := read.read(MIB):
                value = zlib.crc32(piece, value)
                written.write(piece)
    if value != part.checksum:
        temporary.unlink()
        raise StorageCorruptError(f"{source} is damaged: checksum mismatch")
    sync_file(temporary)
    publish(temporary, target)
