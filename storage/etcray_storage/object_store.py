"""A directory in S3, GCS or Azure, through `pyarrow.fs`.

An object store has no locks and no rename, and `pyarrow.fs` has no conditional write. Callers may rely on one
property that all three stores have: a listing shows every write that finished before it began.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import pyarrow as pa

from etcray_storage import urls
from etcray_storage.engine import translated
from etcray_storage.errors import DataDirectoryError
from etcray_storage.limits import MIB

TEMPORARY: Final = ".etcray-upload-"
"""The prefix of the objects through which `replace` writes."""
PIECE_BYTES: Final = 8 * MIB
GCS_RETRY_SECONDS: Final = 20
"""Google's SDK retries for 15 minutes by default."""


class ObjectStoreError(DataDirectoryError):
    """The store cannot be reached, or refused a request. This says nothing about what it holds."""


class Entry(NamedTuple):
    """One name in a listing."""

    bytes: int
    modified_ns: int
    is_directory: bool = False


class ObjectStore:
    """Names are relative to the URL. Methods raise ObjectStoreError; those that read raise FileNotFoundError
    for a missing object."""

    def __init__(self, url: str, opened: tuple[Any, str] | None = None) -> None:
        from pyarrow import fs  # loads the SDKs

        self.url: Final = url
        with self._requesting("open"):
            self._files, path = opened or fs.FileSystem.from_uri(with_retry_limit(url))
        self._path: str = path.rstrip("/")

    def __str__(self) -> str:
        return urls.shown(self.url)

    def child(self, name: str) -> ObjectStore:
        return ObjectStore(urls.joined(self.url, name), (self._files, self._at(name)))

    def entries(self, directory: str = "") -> dict[str, Entry]:
        """All pages of a listing. A directory without objects is empty; a missing bucket is an error."""
        from pyarrow import fs

        with self._requesting("list"):
            found = self._files.get_file_info(fs.FileSelector(self._at(directory), allow_not_found=True))
        if not found and not directory:
            bucket = self._path.partition("/")[0]
            with suppress(OSError):  # a policy may allow the prefix alone
                if self._files.get_file_info(bucket).type == fs.FileType.NotFound:
                    raise ObjectStoreError(f"cannot list {self}: the bucket {bucket!r} does not exist")
        return {one.base_name: Entry(one.size or 0, one.mtime_ns or 0, not one.is_file) for one in found}

    def download(self, name: str, target: Path) -> None:
        """After an error `target` does not exist."""
        try:
            with self._requesting("read", name, may_be_missing=True):
                source = self._files.open_input_stream(self._at(name), compression=None)
            with source, translated(f"write {target}"), target.open("wb") as file:
                while True:
                    with self._requesting("read", name):
                        piece = source.read(PIECE_BYTES)
                    if not piece:
                        return
                    file.write(piece)
        except BaseException:
            target.unlink(missing_ok=True)
            raise

    def upload(self, source: Path, name: str) -> None:
        """An interruption may leave an empty or truncated object, because Arrow completes an upload when its
        stream is dropped. Use this where readers verify a checksum, and `replace` elsewhere."""
        with (
            self._requesting("write", name),
            source.open("rb") as file,
            self._files.open_output_stream(self._at(name), compression=None) as stream,
        ):
            while piece := file.read(PIECE_BYTES):
                stream.write(piece)

    def replace(self, source: Path, name: str) -> None:
        """Create or replace an object atomically. A crash may leave an object named `TEMPORARY`... behind."""
        temporary = f"{TEMPORARY}{secrets.token_hex(8)}"
        try:
            self.upload(source, temporary)
            with self._requesting("write", name):
                self._files.copy_file(self._at(temporary), self._at(name))
        except BaseException:
            with suppress(ObjectStoreError):
                self.remove(temporary)
            raise
        self.remove(temporary)

    def remove(self, name: str) -> None:
        with suppress(FileNotFoundError), self._requesting("remove", name, may_be_missing=True):
            self._files.delete_file(self._at(name))

    def remove_if_empty(self) -> None:
        """Remove the directory markers that Arrow leaves, unless there is a file below them."""
        from pyarrow import fs

        with suppress(FileNotFoundError), self._requesting("remove", may_be_missing=True):
            below = self._files.get_file_info(fs.FileSelector(self._path, recursive=True))
            if not any(one.is_file for one in below):
                self._files.delete_dir(self._path)

    def _at(self, name: str) -> str:
        return f"{self._path}/{name}" if name else self._path

    @contextmanager
    def _requesting(self, verb: str, name: str = "", *, may_be_missing: bool = False) -> Iterator[None]:
        try:
            yield
        except (OSError, pa.ArrowException, ValueError) as error:
            if may_be_missing and isinstance(error, FileNotFoundError):
                raise
            reason = str(error).replace(self.url, str(self))
            place = urls.shown(urls.joined(self.url, name)) if name else self
            raise ObjectStoreError(f"cannot {verb} {place}: {reason}") from None  # the cause may hold the URL


def with_retry_limit(url: str) -> str:
    if urls.scheme_of(url) not in ("gs", "gcs") or "retry_limit_seconds=" in url:
        return url
    return f"{url}{'&' if '?' in url else '?'}retry_limit_seconds={GCS_RETRY_SECONDS}"
