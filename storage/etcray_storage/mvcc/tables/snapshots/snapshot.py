"""The snapshot file: its format, and its reassembly from chunks.

A snapshot is a tar file of `manifest.json`, `revisions.parquet` and `items.parquet`. It is a logical format,
because not every DuckDB version reads every DuckDB file, and members are upgraded one by one. It is
identified by its SHA-256, which is verified before any content is read.

This module handles only files and bytes. `export` and `install` write and read the Parquet files in place,
inside the tar file.
"""

from __future__ import annotations

import hashlib
import io
import re
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final, NamedTuple

import msgspec

from etcray_storage.engine import translated
from etcray_storage.errors import StorageCorruptError
from etcray_storage.files import atomic
from etcray_storage.files.syncing import Writeback, sync_file
from etcray_storage.limits import MIB, SNAPSHOT_CHUNK_BYTES
from etcray_storage.types import Index, Membership, SnapshotMeta, Term

if TYPE_CHECKING:
    import pyarrow as pa
    from pyarrow.parquet import ParquetFile

SNAPSHOT_BYTES_MAX: Final = 1024 * 1024 * MIB
"""Largest snapshot that a lagging member accepts."""

FORMAT: Final = "etcray-snapshot"
FORMAT_VERSION: Final = 2
"""2: `items` may hold members and the state hash. Version 1 is read as it is."""

MANIFEST: Final = "manifest.json"
REVISIONS: Final = "revisions.parquet"
ITEMS: Final = "items.parquet"

_MANIFEST_BYTES_MAX: Final = 1 * MIB
_BATCH_ROWS: Final = 2_048
_SHA256: Final = re.compile(r"[0-9a-f]{64}")


class Manifest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A snapshot's metadata. The counts let an install detect missing rows."""

    format: str
    format_version: int
    index: int
    term: int
    membership: Membership
    revision: int
    compact_revision: int
    revisions_count: int
    items_count: int

    @property
    def meta(self) -> SnapshotMeta:
        return SnapshotMeta(Index(self.index), Term(self.term), self.membership)


class SnapshotFile(NamedTuple):
    """A complete, synced snapshot on this machine's disk."""

    path: Path
    size_bytes: int
    sha256: str
    """Lower-case hex."""
    meta: SnapshotMeta


class Packer:
    """Writes the members of a tar file whose sizes are not known beforehand."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    @contextmanager
    def member(self, name: str) -> Iterator[BinaryIO]:
        """The file, positioned where the content goes. The header follows when the block ends."""
        file = self._file
        header_at = file.tell()
        file.write(bytes(tarfile.BLOCKSIZE))
        yield file
        information = tarfile.TarInfo(name)
        information.size = file.tell() - header_at - tarfile.BLOCKSIZE
        file.write(bytes(-information.size % tarfile.BLOCKSIZE))
        file.seek(header_at)
        file.write(information.tobuf(tarfile.GNU_FORMAT))  # one block, whatever the size
        file.seek(0, io.SEEK_END)

    def finish(self, manifest: Manifest) -> None:
        """Add the manifest and the end of the archive."""
        with self.member(MANIFEST) as file:
            file.write(msgspec.json.encode(manifest))
        self._file.write(bytes(2 * tarfile.BLOCKSIZE))


def publish(part: Path, path: Path) -> tuple[int, str]:
    """Give a finished snapshot its name, on the same filesystem; durable on return, and complete if its name
    exists. Returns its size in bytes and its SHA-256."""
    sync_file(part)
    with translated(f"read {part}"):
        size, digest = part.stat().st_size, file_sha256(part)
    atomic.publish(part, path)
    return size, digest


def file_sha256(path: Path) -> str:
    with translated(f"read {path}"), path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@contextmanager
def opened(path: Path, sha256: str) -> Iterator[tuple[Manifest, BinaryIO, BinaryIO]]:
    """Verify a snapshot, and yield its manifest and the Parquet files of its revisions and items.

    Raises StorageCorruptError for a damaged, truncated or foreign file, and for a newer format, which cannot
    be verified.
    """
    if not path.exists():
        raise StorageCorruptError(f"snapshot {path} does not exist")
    actual = file_sha256(path)
    if actual != sha256:
        raise StorageCorruptError(f"snapshot {path} has SHA-256 {actual}, expected {sha256}: fetch it again")
    with ExitStack() as stack:
        try:
            tar = stack.enter_context(tarfile.open(path, "r:"))
            manifest = _decode_manifest(_member(tar, MANIFEST).read(_MANIFEST_BYTES_MAX))
            files = _member(tar, REVISIONS), _member(tar, ITEMS)
        except (tarfile.TarError, KeyError, msgspec.MsgspecError) as e:
            raise StorageCorruptError(f"{path} is not a snapshot of etcray: {e}") from e
        yield manifest, *files


def batches_of(file: ParquetFile, columns: list[str] | None = None) -> Iterator[pa.RecordBatch]:
    """The rows of a snapshot's parquet file. No batch spans row groups, whose size in bytes is bounded."""
    for group in range(file.num_row_groups):
        yield from file.iter_batches(_BATCH_ROWS, [group], columns, use_threads=False)


def _decode_manifest(encoded: bytes) -> Manifest:
    manifest = msgspec.json.decode(encoded, type=Manifest)
    if manifest.format != FORMAT or not 1 <= manifest.format_version <= FORMAT_VERSION:
        raise StorageCorruptError(
            f"a snapshot of format {manifest.format!r} version {manifest.format_version}, "
            f"this version reads {FORMAT!r} up to version {FORMAT_VERSION}"
        )
    return manifest


def _member(tar: tarfile.TarFile, name: str) -> io.BufferedReader:
    file = tar.extractfile(name)
    if file is None:
        raise tarfile.ReadError(f"{name} is not a regular file")
    assert isinstance(file, io.BufferedReader), f"{name}: {type(file)}"
    return file


class SnapshotReceiver:
    """Reassembles a snapshot file from chunks.

    Chunks come in order. A repeated one is ignored, and one after a gap is answered with the expected offset.
    A chunk of another snapshot discards the current one. The partial file survives a restart, and the
    transfer resumes. Nothing is synced until the end, when the SHA-256 verifies all of it.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._restart_digest(None)

    def _restart_digest(self, path: Path | None) -> None:
        """The digest follows the chunks, so that the last one need not wait for a pass over the file."""
        self._digest_of = path
        self._digest = hashlib.sha256()
        self._digested = 0
        self._writeback = Writeback()

    def accept(self, sha256: str, total_bytes: int, offset: int, chunk: bytes) -> int:
        """Store a chunk. Returns the offset that is wanted next: `total_bytes` when all are here.

        Raises StorageCorruptError for numbers that no honest sender sends: they came over the network.
        """
        if not _SHA256.fullmatch(sha256) or not 0 < total_bytes <= SNAPSHOT_BYTES_MAX:
            raise StorageCorruptError(f"snapshot {sha256[:80]!r} of {total_bytes} bytes is refused")
        if len(chunk) > SNAPSHOT_CHUNK_BYTES or not 0 <= offset <= total_bytes - len(chunk):
            raise StorageCorruptError(f"chunk of {len(chunk)} bytes at {offset} of {total_bytes} is refused")
        path = self._path(sha256)
        self._discard_others(path)
        with translated(f"write {path}"), path.open("ab") as file:
            present = file.tell()
            if path != self._digest_of or not self._digested <= present <= total_bytes:
                self._restart_digest(path)
            if present > total_bytes:
                file.truncate(0)
                present = 0
            skip = present - offset
            if 0 <= skip < len(chunk):
                file.write(chunk[skip:])
                if present == self._digested:
                    self._digest.update(chunk[skip:])
                    self._digested += len(chunk) - skip
                present += len(chunk) - skip
                self._writeback.keep_up(file.fileno(), present)
        return present

    def finish(self, sha256: str, total_bytes: int) -> Path:
        """The verified file. Raises StorageCorruptError, and forgets all chunks, if it is not the
        one that was announced."""
        path = self._path(sha256)
        size = path.stat().st_size if path.exists() else 0
        if size != total_bytes or self._sha256(path, size) != sha256:
            self.discard()
            raise StorageCorruptError(f"snapshot {sha256} was damaged in transit: fetch it again")
        sync_file(path)
        return path

    def _sha256(self, path: Path, size: int) -> str:
        is_followed = path == self._digest_of and size == self._digested
        return self._digest.hexdigest() if is_followed else file_sha256(path)

    def discard(self) -> None:
        """Forget every chunk: the snapshot is installed, or no longer wanted."""
        self._discard_others(None)
        self._restart_digest(None)

    def _path(self, sha256: str) -> Path:
        return self._directory / f"incoming-{sha256}.part"

    def _discard_others(self, keep: Path | None) -> None:
        with translated(f"clean {self._directory}"):
            for path in self._directory.glob("incoming-*.part"):
                if path != keep:
                    path.unlink()
