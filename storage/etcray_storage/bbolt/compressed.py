"""Compressed snapshots: gzip, and zip as k3s and RKE write them. The format is detected from the content."""

from __future__ import annotations

import gzip
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Final

from etcray_storage.bbolt.layout import HEADER_BYTES, MAGIC
from etcray_storage.errors import ForeignFileError
from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.engine import translated
from etcray_storage.mvcc.tables.generations import work_directory
from etcray_storage.protocol.limits import MIB

_PIECE_BYTES: Final = 4 * MIB
_HEAD_BYTES: Final = 512
_NAMES_SHOWN_MAX: Final = 5
_ENCRYPTED: Final = 0x1
"""A flag of a zip entry."""
_PACKED: Final = (b"\x1f\x8b", b"PK\x03\x04", b"PK\x05\x06")
_UNSUPPORTED: Final = {
    "a zstd file": (0, b"\x28\xb5\x2f\xfd"),
    "an xz file": (0, b"\xfd7zXZ\0"),
    "a bzip2 file": (0, b"BZh"),
    "a tar archive": (257, b"ustar"),
}
"""The offset and the bytes that identify each."""


def is_packed(path: Path) -> bool:
    """Whether `unpacked` would make a copy. Raises ForeignFileError or OSError."""
    with path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
        file.seek(0)  # refuses a pipe, which could not be read again
    if head.startswith(_PACKED):
        return True
    _refuse_unsupported(head)
    return False


@contextmanager
def unpacked(path: Path, tables: Path, on_progress: Callable[[], None]) -> Iterator[Path]:
    """`path` itself, or a decompressed copy in `tables` that is removed afterwards. The copy is limited by
    the free space there.

    Raises ForeignFileError, OSError or StorageFullError."""
    with ExitStack() as stack:
        file = stack.enter_context(path.open("rb"))
        head = file.read(_HEAD_BYTES)
        file.seek(0)
        if head.startswith(_PACKED):
            path = stack.enter_context(work_directory(tables, "unpack")) / "db"
            try:
                with _open_zip(file) if head.startswith(b"PK") else gzip.open(file) as source:
                    _copy(source, path, on_progress)
            except (gzip.BadGzipFile, zipfile.BadZipFile, zlib.error, EOFError, UnicodeError) as error:
                raise ForeignFileError(f"the compressed file is damaged or truncated: {error}") from error
            except NotImplementedError as error:
                raise ForeignFileError(f"it cannot be decompressed ({error}): unpack it first") from error
        else:
            _refuse_unsupported(head)
        yield path


@contextmanager
def _open_zip(file: IO[bytes]) -> Iterator[IO[bytes]]:
    """The one database in the archive. Other files, such as RKE's cluster state, are ignored."""
    with zipfile.ZipFile(file) as archive:
        found = []
        for entry in archive.infolist():
            if entry.flag_bits & _ENCRYPTED:
                raise ForeignFileError("the zip archive is encrypted: unpack it first")
            if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
                raise ForeignFileError("the zip archive does not use deflate: unpack it first")
            with archive.open(entry) as content:
                if _is_database(content.read(_HEAD_BYTES)):
                    found.append(entry)
        if not found:
            raise ForeignFileError("the zip archive contains no etcd snapshot")
        if len(found) > 1:
            names = ", ".join(repr(entry.filename) for entry in found[:_NAMES_SHOWN_MAX])
            raise ForeignFileError(
                f"the zip archive contains several snapshots ({names}): unpack one of them"
            )
        with archive.open(found[0]) as content:
            yield content


def _copy(source: IO[bytes] | gzip.GzipFile, target: Path, on_progress: Callable[[], None]) -> None:
    piece = source.read(_PIECE_BYTES)
    if not _is_database(piece):  # before it can fill the disk
        _refuse_unsupported(piece)
        raise ForeignFileError("the compressed file does not contain a bbolt database")
    with target.open("xb") as file:
        while piece:
            check_free_space(target.parent, len(piece))
            with translated(f"write {target}"):
                file.write(piece)
                file.flush()
            on_progress()
            piece = source.read(_PIECE_BYTES)


def _is_database(head: bytes) -> bool:
    return head.startswith(MAGIC.to_bytes(4, "little"), HEADER_BYTES)


def _refuse_unsupported(head: bytes) -> None:
    for kind, (offset, magic) in _UNSUPPORTED.items():
        if head.startswith(magic, offset) and not _is_database(head):
            raise ForeignFileError(f"it is {kind}: unpack it first (gzip and zip are read directly)")
