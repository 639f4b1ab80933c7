"""A directory in S3, GCS or Azure, through `pyarrow.fs`.

An object store has no locks and no rename, and `pyarrow.fs` has no conditional write. Callers may rely on one
property that all three stores have: a listing shows every write that finished before it began.

Arrow lets a program limit the wait for a silent store on S3 only; the SDKs of Google and Azure wait for
minutes. Every operation begins with a listing, so listings have a limit of their own. A write is never
abandoned in that way, because it could take effect after a later one.

S3 may take minutes to complete an upload or a copy. It sends spaces meanwhile, but too few for Amazon's SDK,
which takes less than a byte a second for silence; other servers send nothing. So large writes have a long
limit. All other requests to S3 are repeated soon, as Amazon advises for slow ones. Azure takes at most 60 s
to complete an upload, and its SDK waits as long. On GCS, `RETRY_SECONDS` ends no attempt that has begun.

The SDKs retry throttled and broken requests, so callers of `open_file_system` need only `retried_read`.
"""

from __future__ import annotations

import ctypes
import errno
import math
import os
import pickle
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager, suppress
from functools import lru_cache
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

import pyarrow as pa

from etcray_storage.errors import DataDirectoryError
from etcray_storage.files import s3_trust, urls
from etcray_storage.files.engine import translated
from etcray_storage.protocol.limits import KIB, MIB

TEMPORARY: Final = ".etcray-upload-"
"""The prefix of the objects through which `replace` writes."""
PIECE_BYTES: Final = 8 * MIB
RETRY_SECONDS: Final = 20
"""A request is retried for at least this long after a transient error. Arrow cannot set this for Azure."""
S3_STALL_SECONDS: Final = 5
"""An attempt ends when no byte has moved for this long, so a slow transfer may take any time."""
S3_LARGE_STALL_SECONDS: Final = 600
"""The same for writing or copying a large object."""
LARGE_BYTES: Final = 256 * KIB
"""This is far below the size of an upload in parts, because a slow link also seems to stall while it empties
the socket's buffer."""
S3_CLIENTS_MAX: Final = 8
"""The clients for large objects that are kept, with their connections and credentials."""
S3_BACKOFF_SECONDS: Final = 0.025
"""Amazon's SDK retries at once, and then after 2, 4, 8... times this long."""
PROBE_AFTER_SECONDS: Final = 5
SILENCE_SECONDS: Final = 30
"""A listing fails if a probe gets no answer for this long. Azure allows itself that time for a request."""
_ERROR_TOO_LONG: Final = "Failed to flush response stream"
_TIMED_OUT: Final = "curlCode: 28,"
_UNREACHABLE: Final = re.compile(r"curlCode: [567],")
"""The name of the proxy or the host is unknown, or the connection was refused."""
_UNTRUSTED: Final = re.compile(r"curlCode: (60|77),")
"""The server's certificate is not trusted, or the file of trusted ones cannot be read."""

T = TypeVar("T")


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

    def __init__(self, url: str, opened: tuple[Any, Any, str] | None = None) -> None:
        self.url: Final = url
        if opened is None:
            with self._requesting("open"):
                files, path = open_file_system(url)
                opened = files, _with_s3_retries(files, 0), path
        self._files, self._files_without_retries, path = opened
        self._path: str = path.rstrip("/")

    def __str__(self) -> str:
        return urls.shown(self.url)

    def child(self, name: str) -> ObjectStore:
        opened = self._files, self._files_without_retries, self._at(name)
        return ObjectStore(urls.joined(self.url, name), opened)

    def entries(self, directory: str = "") -> dict[str, Entry]:
        """The files and directories in a directory. One without objects is empty; a missing bucket is an
        error."""
        # On GCS, Arrow lists no directory that lacks a marker object.
        found = {}
        for path, entry in self._list(directory, recursive=self._files.type_name == "gcs").items():
            name, below, _ = path.partition("/")
            found[name] = Entry(0, 0, True) if below else entry
        return found

    def tree(self) -> dict[str, Entry]:
        """All files at any depth, by relative path. This takes one request for 1,000 objects on S3 and GCS,
        and one for each directory on Azure. A missing bucket is an error."""
        return {path: one for path, one in self._list("", recursive=True).items() if not one.is_directory}

    def _list(self, directory: str, *, recursive: bool) -> dict[str, Entry]:
        from pyarrow import fs

        base, bucket = self._at(directory), self._path.partition("/")[0]

        def listing() -> list[Any]:
            found = self._unless_unreachable(fs.FileSelector(base, allow_not_found=True, recursive=recursive))
            if not found and not directory:
                with suppress(OSError):  # a policy may allow the prefix alone
                    if self._files.get_file_info(bucket).type == fs.FileType.NotFound:
                        raise ObjectStoreError(f"cannot list {self}: the bucket does not exist")
            return found

        with self._requesting("list"):
            found = self._unless_silent(listing)
        return {
            one.path[len(base) + 1 :]: Entry(one.size or 0, one.mtime_ns or 0, not one.is_file)
            for one in found
        }

    def _unless_unreachable(self, selector: Any) -> list[Any]:
        """Amazon's SDK also retries a refused connection, which would delay the error for a wrong address."""
        if self._files_without_retries is not self._files:
            try:
                return list(self._files_without_retries.get_file_info(selector))
            except OSError as error:
                if _UNREACHABLE.search(str(error)):
                    raise
        return list(self._files.get_file_info(selector))

    def _unless_silent(self, listing: Callable[[], list[Any]]) -> list[Any]:
        """A long listing and a silent store look alike. A probe, the listing of an empty directory, tells
        them apart."""
        from pyarrow import fs

        if "retry_limit_seconds" in urls.options_of(self.url):  # the user has said how long to wait
            return listing()
        empty = fs.FileSelector(self._at(TEMPORARY), allow_not_found=True)

        def ask() -> list[Any]:
            """An error such as 503 is an answer too. A timeout is none, so it is retried."""
            try:
                return list(self._files_without_retries.get_file_info(empty))
            except OSError as error:
                if _TIMED_OUT not in str(error):
                    raise
            return list(self._files.get_file_info(empty))

        answer = _in_background(listing)
        while not wait([answer], PROBE_AFTER_SECONDS).done:
            probe = _in_background(ask)
            if not wait([answer, probe], SILENCE_SECONDS, FIRST_COMPLETED).done:
                raise TimeoutError(f"no answer for {PROBE_AFTER_SECONDS + SILENCE_SECONDS} s")
        return answer.result()

    def check_readable(self, name: str) -> None:
        """Raises like `download`, but reads only one byte."""
        with (
            self._requesting("read", name, may_be_missing=True),
            self._files.open_input_stream(self._at(name), compression=None) as source,
        ):
            retried_read(lambda: source.read(1))

    def download(self, name: str, target: Path) -> None:
        """After an error `target` does not exist."""
        try:
            with self._requesting("read", name, may_be_missing=True):
                source = self._files.open_input_stream(self._at(name), compression=None)
            with source, translated(f"write {target}"), target.open("wb") as file:
                while True:
                    with self._requesting("read", name):
                        piece = retried_read(lambda: source.read(PIECE_BYTES))
                    if not piece:
                        return
                    file.write(piece)
        except BaseException:
            target.unlink(missing_ok=True)
            raise

    def upload(self, source: Path, name: str) -> None:
        """An interruption may leave an empty or truncated object, because Arrow completes an upload when its
        stream is dropped. Use this where readers verify a checksum, and `replace` elsewhere."""
        with self._requesting("write", name), source.open("rb") as file:
            write_object(self._files, self._at(name), iter(lambda: file.read(PIECE_BYTES), b""))

    def replace(self, source: Path, name: str) -> None:
        """Create or replace an object atomically. A crash may leave an object named `TEMPORARY`... behind."""
        temporary = f"{TEMPORARY}{secrets.token_hex(8)}"
        try:
            self.upload(source, temporary)
            with self._requesting("write", name):
                files = _for_size(self._files, source.stat().st_size)
                files.copy_file(self._at(temporary), self._at(name))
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
        if self._files.type_name != "gcs" and not self.tree():  # on GCS it leaves none
            with suppress(
                OSError
            ):  # markers hold no data, and not every server has the batch delete for them
                self._files.delete_dir(self._path)

    def _at(self, name: str) -> str:
        return f"{self._path}/{name}" if name else self._path

    @contextmanager
    def _requesting(self, verb: str, name: str = "", *, may_be_missing: bool = False) -> Iterator[None]:
        try:
            yield
        except (OSError, pa.ArrowException, ValueError) as error:
            place = urls.joined(str(self), name) if name else str(self)
            if may_be_missing and isinstance(error, FileNotFoundError):
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), place) from None
            if _UNTRUSTED.search(str(error)):
                with suppress(OSError, ValueError):  # the next request trusts a renewed certificate
                    s3_trust.trusted_file(urls.options_of(self.url), _s3_arguments(self._files))
            reason = " ".join(urls.scrubbed(str(error), self.url).split())
            raise ObjectStoreError(f"cannot {verb} {place}: {reason}") from None  # the cause holds secrets


def open_file_system(url: str) -> tuple[Any, str]:
    """Arrow's file system and the path in it, with etcray's defaults where the URL has no option."""
    from pyarrow import fs  # loads the SDKs

    if urls.scheme_of(url) in ("gs", "gcs"):  # Google's default is 15 minutes
        url = urls.with_default(url, "retry_limit_seconds", str(RETRY_SECONDS))
    elif urls.scheme_of(url) == "s3":
        url = urls.with_default(url, "allow_delayed_open", "true")
    files, path = fs.FileSystem.from_uri(url)
    return _with_s3_limits(files, url) if urls.scheme_of(url) == "s3" else files, path


def _s3_retries() -> int:
    return math.ceil(math.log2(RETRY_SECONDS / S3_BACKOFF_SECONDS + 2))


def _s3_arguments(files: Any) -> dict[str, Any]:
    """The arguments with which the constructor makes a copy."""
    _, (arguments,) = files.__reduce__()
    return dict(arguments)


def _with_s3_limits(files: Any, url: str) -> Any:
    """A copy with etcray's timeouts and retries, which a URL cannot set. Returns `files` itself if a copy
    could not connect."""
    arguments = _s3_arguments(files)
    trusted = s3_trust.trusted_file(urls.options_of(url), arguments)
    if trusted is None:
        return files
    timeouts = {"connect_timeout": S3_STALL_SECONDS, "request_timeout": S3_STALL_SECONDS}
    return _s3(arguments | timeouts | ({"tls_ca_file_path": trusted} if trusted else {}), _s3_retries())


def _has_s3_limits(files: Any) -> bool:
    return bool(files.type_name == "s3" and _s3_arguments(files)["request_timeout"] == S3_STALL_SECONDS)


def _with_s3_retries(files: Any, retries: int) -> Any:
    return _s3(_s3_arguments(files), retries) if _has_s3_limits(files) else files


def _for_size(files: Any, size: int) -> Any:
    """The file system through which to write or copy an object of this size."""
    if size < LARGE_BYTES or not _has_s3_limits(files):
        return files
    arguments = _s3_arguments(files) | {"request_timeout": S3_LARGE_STALL_SECONDS}
    return _kept_s3(pickle.dumps(arguments), _s3_retries())


@lru_cache(S3_CLIENTS_MAX)
def _kept_s3(pickled_arguments: bytes, retries: int) -> Any:
    return _s3(pickle.loads(pickled_arguments), retries)


def _s3(arguments: dict[str, Any], retries: int) -> Any:
    from pyarrow import fs

    # The standard strategy draws its pauses at random from zero up, so it guarantees no duration.
    return fs.S3FileSystem(**arguments, retry_strategy=fs.AwsDefaultS3RetryStrategy(retries))


def retried_read(read: Callable[[], T]) -> T:
    """Call `read`, which reads from an open object. Amazon's SDK receives an error's text into the buffer of
    the read, and does not retry if it is too long for that. So short reads need these retries."""
    deadline, pause = time.monotonic() + RETRY_SECONDS, S3_BACKOFF_SECONDS
    while True:
        try:
            return read()
        except OSError as error:
            if _ERROR_TOO_LONG not in str(error) or time.monotonic() >= deadline:
                raise
        pause *= 2
        time.sleep(pause)


def write_object(files: Any, path: str, pieces: Iterable[bytes]) -> None:
    """Every piece but the last must have at least `LARGE_BYTES`. Raises OSError, whose text the caller must
    scrub."""
    rest = iter(pieces)
    first = next(rest, b"")
    stream = _for_size(files, len(first)).open_output_stream(path, compression=None)
    try:
        with stream:
            for piece in chain([first], rest):
                stream.write(piece)
    finally:
        if files.type_name == "abfs" and not stream.closed:
            # Its destructor would send the request again, holding the GIL, and print the error with the SAS
            # token. So the stream is never freed; it no longer holds any data.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(stream))


def _in_background(call: Callable[[], list[Any]]) -> Future[list[Any]]:
    """The thread ends at the SDK's own timeout at the latest, and the process does not wait for it."""
    future: Future[list[Any]] = Future()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name="etcray-listing", daemon=True).start()
    return future
