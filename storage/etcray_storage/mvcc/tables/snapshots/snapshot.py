"""The snapshot file: a tar file of `manifest.json`, `revisions.parquet` and `items.parquet`.

It is temporary: `export` writes it, and a child process converts it for `etcdctl snapshot save`, because only
one process can open the tables. A snapshot stream ends with the same `Manifest`.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, BinaryIO, Final

import msgspec

from etcray_storage.protocol.types import Index, Membership, SnapshotMeta, Term

if TYPE_CHECKING:
    import pyarrow as pa
    from pyarrow.parquet import ParquetFile

FORMAT: Final = "etcray-snapshot"
FORMAT_VERSION: Final = 2
"""Since version 2, `items` may hold members and the state hash."""

MANIFEST: Final = "manifest.json"
REVISIONS: Final = "revisions.parquet"
ITEMS: Final = "items.parquet"

_BATCH_ROWS: Final = 2_048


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


def batches_of(file: ParquetFile, columns: list[str] | None = None) -> Iterator[pa.RecordBatch]:
    """The rows of a snapshot's parquet file. No batch spans row groups, whose size in bytes is bounded."""
    for group in range(file.num_row_groups):
        yield from file.iter_batches(_BATCH_ROWS, [group], columns, use_threads=False)
