"""A directory of backups, on a file system or in an object store.

Parquet and DuckDB work on local files. So each directory has a local `path`: for a file system that is the
directory itself, and for an object store a staging directory that files pass through.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec
from zlib_ng import zlib_ng as zlib

from etcray_storage import urls
from etcray_storage.engine import translated
from etcray_storage.errors import DataDirectoryError, DataDirectoryInUseError, StorageCorruptError
from etcray_storage.files.atomic import publish
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.locks import open_lock_file, take_lock
from etcray_storage.files.syncing import sync_directory, sync_file
from etcray_storage.history.manifest import PARTS, Part, read_checked, write_checked
from etcray_storage.history.parts import checksum
from etcray_storage.limits import MIB
from etcray_storage.object_store import Entry, ObjectStore

LOCK: Final = "LOCK"


class Directory:
    """On a file system. Names are relative to it. Not thread-safe."""

    is_remote = False

    def __init__(self, path: Path) -> None:
        self.path: Final = path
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
        return Directory(self.path / name)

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
        """JSON with a checksum. Durable on return."""
        write_checked(self.path / name, content)

    def fetch(self, part: Part) -> None:
        """Make the part available below `path`, if it exists."""

    def release(self, part: Part) -> None:
        """The caller has finished with a fetched part."""

    def store(self, part: Part) -> None:
        """Keep a part that was written below `path`."""

    def copy_in(self, source: Path, part: Part) -> None:
        """Raises StorageCorruptError if the source is damaged."""
        check_free_space(self.path, part.bytes)
        copy_part(source, self.path / PARTS / part.name, part)

    def remove(self, names: Iterable[str]) -> None:
        """Durable on return."""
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
        """Create the directory and exclude other writers."""
        self.create()
        try:
            (self.path / PARTS).mkdir(mode=0o700, exist_ok=True)
            lock = open_lock_file(self.path / LOCK)
        except OSError as error:
            raise DataDirectoryError(f"cannot write backups to {self}: {error.strerror}") from error
        try:
            if not take_lock(lock):
                raise DataDirectoryInUseError(f"another backup is being written to {self}")
            yield
        finally:
            os.close(lock)


class RemoteDirectory(Directory):
    """In an object store. Its methods also raise ObjectStoreError."""

    is_remote = True

    def __init__(self, objects: ObjectStore, staging: Path) -> None:
        super().__init__(staging)
        self._objects = objects

    def __str__(self) -> str:
        return str(self._objects)

    def _new_child(self, name: str) -> Directory:
        return RemoteDirectory(self._objects.child(name), self.path / name)

    def entries(self, directory: str = "") -> dict[str, Entry]:
        return self._objects.entries(directory)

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
        if not (self.path / PARTS / part.name).exists():
            check_free_space(self.path, part.bytes)
            with suppress(FileNotFoundError):
                self._objects.download(f"{PARTS}/{part.name}", self.path / PARTS / part.name)

    def release(self, part: Part) -> None:
        (self.path / PARTS / part.name).unlink(missing_ok=True)

    def store(self, part: Part) -> None:
        self._move_up(f"{PARTS}/{part.name}")

    def _move_up(self, name: str) -> None:
        try:
            self._objects.upload(self.path / name, name)
        finally:
            (self.path / name).unlink()

    def copy_in(self, source: Path, part: Part) -> None:
        if checksum(source) != part.checksum:
            raise StorageCorruptError(f"{source} is damaged: checksum mismatch")
        self._objects.upload(source, f"{PARTS}/{part.name}")

    def remove(self, names: Iterable[str]) -> None:
        for name in names:
            if not name.endswith(".new"):  # temporary files are never uploaded
                self._objects.remove(name)

    def remove_if_empty(self) -> None:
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
    return Directory(Path(location))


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
