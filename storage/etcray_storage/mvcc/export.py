"""Writes the rows of a snapshot: the same rows that a rewrite would keep, in the same order."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pyarrow as pa

from etcray_storage.disk_space import check_free_space
from etcray_storage.engine import Engine, translated
from etcray_storage.mvcc import snapshot
from etcray_storage.mvcc.layout import scan
from etcray_storage.mvcc.pieces import pieces
from etcray_storage.mvcc.schema import (
    ITEMS_ARROW,
    REVISIONS_ARROW,
    current_items,
    is_needed,
    read_meta,
)

_BATCH_ROWS: Final = 2_048


def export_parquet(engine: Engine, work: Path) -> snapshot.Manifest:
    """Write the parquet files of a snapshot into `work`, as of one moment. `engine` is a connection that
    nobody else uses."""
    meta = read_meta(engine)
    revisions = scan(engine, is_needed(engine, meta.compact_revision, meta.revision))
    revisions_count = _write(revisions, work / snapshot.REVISIONS, REVISIONS_ARROW)
    items = engine.stream(current_items(engine, meta.applied_index), _BATCH_ROWS)
    items_count = _write(items, work / snapshot.ITEMS, ITEMS_ARROW)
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


def _write(batches: Iterable[pa.RecordBatch], path: Path, schema: pa.Schema) -> int:
    """Write rows, each piece as a row group, because that is what is read at once. Returns how
    many there were."""
    import pyarrow.parquet as parquet  # large, and no member needs it to start

    rows = 0
    with translated(f"write {path}"), parquet.ParquetWriter(path, schema, compression="zstd") as writer:
        for piece in pieces(batches):
            check_free_space(path.parent, piece.nbytes)
            writer.write_table(piece)
            rows += piece.num_rows
    return rows
