"""Writes the rows of a snapshot: the same rows that a rewrite would keep, in the same order."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, Final

import pyarrow as pa

from etcray_storage.files.disk_space import check_free_space
from etcray_storage.files.engine import Engine, translated
from etcray_storage.files.syncing import Writeback
from etcray_storage.mvcc.tables.layout import scan
from etcray_storage.mvcc.tables.pieces import pieces, read_ahead
from etcray_storage.mvcc.tables.schema import (
    ITEMS_ARROW,
    REVISIONS_ARROW,
    Meta,
    current_items,
    is_needed,
    read_meta,
)
from etcray_storage.mvcc.tables.snapshots import snapshot

_BATCH_ROWS: Final = 2_048
_OPTIONS: Final = {
    "compression": "zstd",
    "use_dictionary": ["author"],
    "write_statistics": False,
    "write_batch_size": 64,  # a page ends only between batches, and should fit the processor's cache
}


def write_snapshot(engine: Engine, path: Path) -> snapshot.Manifest:
    """Write a consistent snapshot into a new file. `engine` must be a dedicated connection."""
    with translated(f"write {path}"), path.open("wb") as file:
        packer = snapshot.Packer(file)
        manifest = _write_rows(engine, packer, path.parent)
        packer.finish(manifest)
    return manifest


def _write_rows(engine: Engine, packer: snapshot.Packer, directory: Path) -> snapshot.Manifest:
    meta = read_meta(engine)
    with packer.member(snapshot.REVISIONS) as file:
        revisions_count = _write(revisions_at(engine, meta), file, directory, REVISIONS_ARROW)
    with packer.member(snapshot.ITEMS) as file:
        items_count = _write(items_at(engine, meta), file, directory, ITEMS_ARROW)
    return manifest_of(meta, revisions_count, items_count)


def revisions_at(engine: Engine, meta: Meta) -> Iterator[pa.RecordBatch]:
    """Rows never change, so these are the same however much is written after `meta`."""
    return scan(engine, is_needed(engine, meta.compact_revision, meta.revision))


def items_at(engine: Engine, meta: Meta) -> Iterator[pa.RecordBatch]:
    return engine.stream(current_items(engine, meta.applied_index), _BATCH_ROWS)


def manifest_of(meta: Meta, revisions_count: int, items_count: int) -> snapshot.Manifest:
    return snapshot.Manifest(
        format=snapshot.FORMAT,
        format_version=snapshot.FORMAT_VERSION,
        index=meta.applied_index,
        term=meta.applied_term,
        membership=meta.membership,
        revision=meta.revision,
        compact_revision=meta.compact_revision,
        revisions_count=revisions_count,
        items_count=items_count,
    )


def _write(batches: Iterable[pa.RecordBatch], file: BinaryIO, directory: Path, schema: pa.Schema) -> int:
    """Write rows as Parquet, with one row group for each piece, since that is the unit of reading. Returns
    the number of rows."""
    import pyarrow.parquet as parquet  # large, and no member needs it to start

    rows = 0
    writeback = Writeback()
    with (
        parquet.ParquetWriter(_Embedded(file), schema, **_OPTIONS) as writer,
        closing(read_ahead(pieces(batches))) as coming,
    ):
        for piece in coming:
            check_free_space(directory, piece.nbytes)
            writer.write_table(piece)
            writeback.keep_up(file.fileno(), file.tell())
            rows += piece.num_rows
    return rows


class _Embedded:
    """The rest of a file as a file of its own: parquet's offsets count from its first byte."""

    closed = False

    def __init__(self, file: BinaryIO) -> None:
        self.write = file.write
        self._file = file
        self._start = file.tell()

    def tell(self) -> int:
        return self._file.tell() - self._start
