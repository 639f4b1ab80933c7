"""Backup locations that can fail. Each calls `on_request` before every access, which may raise or act."""

from __future__ import annotations

import io
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import wraps
from itertools import count
from pathlib import Path
from unittest import mock

import pyarrow as pa
from pyarrow import fs

from etcray_storage.backup.directories import Directory
from etcray_storage.errors import DataDirectoryError
from etcray_storage.files import object_store


class _Upload(io.BytesIO):
    def __init__(self, upload: Callable[[bytes], None]) -> None:
        self._upload = upload

    def __exit__(self, *_: object) -> None:
        self._upload(self.getvalue())


class Bucket:
    """Arrow's file system on S3 or GCS, as far as etcray uses it."""

    def __init__(self, type_name: str, on_request: Callable[[], None]) -> None:
        self.type_name = type_name
        self.location = self.true_location = f"{type_name}://bucket/etcray"
        self._on_request = on_request
        self._objects: dict[str, tuple[bytes, int]] = {}
        self._hidden: dict[str, tuple[bytes, int]] = {}
        self._versions = count(1)

    @contextmanager
    def installed(self) -> Iterator[None]:
        with (
            mock.patch.object(object_store, "open_file_system", lambda url: (self, url.partition("://")[2])),
            mock.patch.object(object_store, "_with_s3_retries", lambda files, *_: files),
            mock.patch.object(object_store.ObjectStore, "_unless_silent", lambda _, listing: listing()),
        ):
            yield

    def get_file_info(self, selector):
        self._on_request()
        if isinstance(selector, str):
            return fs.FileInfo(selector, fs.FileType.Directory)
        found = {}
        for path, (content, version) in sorted(self._objects.items()):
            if path.startswith(f"{selector.base_dir}/"):
                name, below, _ = path[len(selector.base_dir) + 1 :].partition("/")
                if selector.recursive or not below:
                    found[path] = fs.FileInfo(path, fs.FileType.File, size=len(content), mtime_ns=version)
                elif self.type_name != "gcs":  # which lists only directories that have a marker
                    found[name] = fs.FileInfo(f"{selector.base_dir}/{name}", fs.FileType.Directory)
        return list(found.values())

    def open_input_stream(self, path: str, compression: None):
        self._on_request()
        if path not in self._objects:
            raise FileNotFoundError(path)
        return pa.BufferReader(self._objects[path][0])

    def open_output_stream(self, path: str, compression: None):
        def upload(content: bytes) -> None:
            self._on_request()
            self._objects[path] = content, next(self._versions)
            self._on_request()  # the response may be lost

        return _Upload(upload)

    def delete_file(self, path: str) -> None:
        self._on_request()
        self._objects.pop(path, None)

    def delete_dir(self, path: str) -> None:
        self._on_request()

    def files(self) -> list[str]:
        """The oldest first."""
        return sorted(self._objects, key=lambda path: self._objects[path][1])

    def version(self) -> object:
        return tuple((path, version) for path, (_, version) in self._objects.items())

    def expire(self, path: str) -> None:
        del self._objects[path]

    def vanish(self) -> None:
        """The bucket is emptied, and its owner has a copy."""
        self._hidden, self._objects = self._objects, {}

    def come_back(self) -> bool:
        """True if that discards a manifest."""
        discarded, self._objects, self._hidden = self._objects, self._hidden, {}
        return any("/backup-" in path for path in discarded)


class Share:
    """A mounted directory. A restore always uses the share, whatever is written to its mount point."""

    def __init__(self, top: Path, on_request: Callable[[], None], *, keeps_mount_point: bool) -> None:
        self._path, self._away = top / "share", top / "unmounted"
        self._path.mkdir()
        self._on_request = on_request
        self._keeps_mount_point = keeps_mount_point
        self.location = self.true_location = str(self._path)

    @contextmanager
    def installed(self) -> Iterator[None]:
        def requesting(method):
            @wraps(method)
            def call(*arguments, **options):
                try:
                    self._on_request()
                except OSError as error:
                    raise DataDirectoryError(f"the share fails: {error}") from error
                return method(*arguments, **options)

            return call

        with ExitStack() as patches:
            for name in ("entries", "read", "write", "store", "copy_in", "remove"):
                patches.enter_context(
                    mock.patch.object(Directory, name, requesting(getattr(Directory, name)))
                )
            yield

    def _files(self) -> list[Path]:
        return [path for path in Path(self.true_location).rglob("*.*") if path.suffix != ".new"]

    def files(self) -> list[str]:
        """The oldest first, by generation and number: file times are too coarse to repeat a seed."""

        def age(path: Path) -> tuple[str, str]:
            generation = next((name[:19] for name in path.parts if name.startswith("generation-")), "")
            return generation, path.name.removeprefix("backup-")

        return list(map(str, sorted(self._files(), key=age)))

    def version(self) -> object:
        return frozenset((path, path.stat().st_ino, path.stat().st_mtime_ns) for path in self._files())

    def expire(self, path: str) -> None:
        Path(path).unlink()

    def vanish(self) -> None:
        self._path.rename(self._away)
        self.true_location = str(self._away)
        if self._keeps_mount_point:
            self._path.mkdir()

    def come_back(self) -> bool:
        shutil.rmtree(self._path, ignore_errors=True)
        self._away.rename(self._path)
        self.true_location = self.location
        return False
