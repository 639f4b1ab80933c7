"""Installs a snapshot file in two steps, because the old tables may stay open until the second.

1. `prepare_install` verifies the snapshot and builds a complete database from it. Any problem with the
   snapshot is found here, and the old tables are not touched.
2. `commit_install`, with the old tables closed, renames it into place.

A crash before the rename leaves the old state, and files that the next start removes; after it, the new state
(see `generations`). The caller resets the log after the commit: recovery recognizes tables that are ahead of
their log, but could not repair a log that is ahead of its tables.
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa

from etcray_storage.engine import Engine
from etcray_storage.errors import StorageCorruptError
from etcray_storage.limits import MIB
from etcray_storage.mvcc.tables.generations import Builder, publish
from etcray_storage.mvcc.tables.pieces import read_ahead
from etcray_storage.mvcc.tables.schema import ITEMS_ARROW, REVISIONS_ARROW, Meta, insert_meta
from etcray_storage.mvcc.tables.snapshots.snapshot import ITEMS, REVISIONS, Manifest, batches_of, opened
from etcray_storage.mvcc.tables.space import quota_needs_compression
from etcray_storage.types import Index, Term


def prepare_install(directory: Path, snapshot_path: Path, sha256: str, quota_bytes: int = 0) -> Path:
    """Build the database of a snapshot; `commit_install` takes the path that it returns.

    Raises StorageCorruptError where the snapshot is not the one that `sha256` names, not a snapshot,
    or does not hold what it says. Nothing is left behind then.
    """
    with opened(snapshot_path, sha256) as (manifest, revisions, items):
        with _loading(REVISIONS):
            live_bytes = _uncompressed_bytes(revisions)
        compress_all = quota_needs_compression(live_bytes, snapshot_path.stat().st_size, quota_bytes)
        return _build(Builder(directory, "install", compress_all), manifest, revisions, items)


def commit_install(directory: Path, prepared: Path) -> int:
    """Make the prepared tables current, and return their generation. The old tables must be closed, or their
    further writes would be lost."""
    return publish(prepared, directory)


def _build(builder: Builder, manifest: Manifest, revisions: BinaryIO, items: BinaryIO) -> Path:
    try:
        with closing(read_ahead(_rows_of(revisions, REVISIONS, REVISIONS_ARROW))) as batches:
            builder.insert("revisions", batches)
        builder.insert("items", _rows_of(items, ITEMS, ITEMS_ARROW))
        return finish_install(builder, manifest)
    except BaseException:
        builder.abandon()
        raise


def finish_install(builder: Builder, manifest: Manifest) -> Path:
    """After the last row. Raises StorageCorruptError unless the rows are those that the manifest counts."""
    index, term = Index(manifest.index), Term(manifest.term)
    meta = Meta(index, term, manifest.revision, manifest.compact_revision, manifest.membership)
    insert_meta(builder.engine, meta)
    _check(builder.engine, manifest)
    return builder.finish()


def _rows_of(source: BinaryIO, name: str, schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    """All rows of a file. Raises StorageCorruptError if it is damaged or of another shape."""
    import pyarrow.parquet as parquet  # large, and no member needs it to start

    with _loading(name):
        file = parquet.ParquetFile(source, pre_buffer=False, buffer_size=MIB)
        if not file.schema_arrow.equals(schema):
            raise StorageCorruptError(f"{name} cannot be loaded: it has other columns")
        yield from batches_of(file)


def _uncompressed_bytes(source: BinaryIO) -> int:
    import pyarrow.parquet as parquet

    metadata = parquet.read_metadata(source)
    return sum(metadata.row_group(group).total_byte_size for group in range(metadata.num_row_groups))


@contextmanager
def _loading(name: str) -> Iterator[None]:
    try:
        yield
    except (pa.ArrowInvalid, tarfile.TarError, OSError) as e:
        if isinstance(e, OSError) and e.errno is not None:
            raise  # an I/O error, not damage
        raise StorageCorruptError(f"{name} cannot be loaded: {e}") from e


def _check(engine: Engine, manifest: Manifest) -> None:
    ((revisions, newest),) = engine.query("SELECT count(*), coalesce(max(main), 0) FROM revisions")
    ((items,),) = engine.query("SELECT count(*) FROM items")
    expected = (manifest.revisions_count, manifest.items_count)
    if (revisions, items) != expected or newest > manifest.revision:
        raise StorageCorruptError(
            f"the snapshot holds {revisions} revisions up to {newest} and {items} items; its manifest "
            f"says {expected[0]} up to {manifest.revision} and {expected[1]}"
        )
