"""Reclaims space by copying the rows that are still needed into a new file, while writes continue.

DuckDB does not return the space of deleted rows, so nothing is deleted. `Rewrite` does the long part in the
background, and a short last part while writes wait:

1. `copy` reads the state that the source's newest meta row describes. Rows are immutable, so that state stays
   readable however long this takes.
2. `catch_up` copies the rows written since, found by `main`, which only grows. It is repeated until little is
   left.
3. The caller stops writes, calls `catch_up` once more and `builder.finish`, publishes the file and switches
   to it. Both files hold the same applied index at that moment.

Source and target are two DuckDB instances, so that the target can be built without syncs, and the source
keeps its settings and memory limit. Rows pass as Arrow batches, with a check of free space before each piece.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pyarrow as pa

from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.tables.generations import Builder
from etcray_storage.mvcc.tables.layout import first_row_from, scan
from etcray_storage.mvcc.tables.schema import Meta, current_items, insert_meta, is_needed, read_meta
from etcray_storage.protocol.limits import MIB

_BATCH_ROWS: Final = 2_048

CATCH_UP_REVISIONS: Final = 5_000
CATCH_UP_BYTES: Final = 32 * MIB
"""The most revisions and bytes that may be left for the last catch-up, during which writes wait."""

CATCH_UP_ROUNDS_MAX: Final = 16
"""After this many rounds, writes that outpace the copy wait for the rest."""


class Rewrite:
    """One rewrite of the tables behind `source`, a dedicated connection."""

    def __init__(
        self, directory: Path, source: Engine, compact_revision: int, compress_all: bool = False
    ) -> None:
        """The copy is compacted at `compact_revision`, which is at most the tables' own."""
        self._source = source
        self._compact_revision = compact_revision
        self.builder = Builder(directory, "rewrite", compress_all)
        self._reached: Meta | None = None

    def copy(self) -> None:
        """Copy the rows that the compaction leaves, then catch up with nearly all newer ones."""
        source = self._source
        meta = read_meta(source)
        if self._compact_revision != meta.compact_revision:  # the first row tells: `read_complete_from`
            insert_meta(self.builder.engine, meta._replace(compact_revision=self._compact_revision))
        revisions = scan(source, is_needed(source, self._compact_revision, meta.revision))
        self._copy_rows(meta, revisions, current_items(source, meta.applied_index))
        for _ in range(CATCH_UP_ROUNDS_MAX):
            before, size_before = meta.revision, self.builder.size_bytes
            meta = self.catch_up()
            copied_bytes = self.builder.size_bytes - size_before
            if meta.revision - before <= CATCH_UP_REVISIONS and copied_bytes <= CATCH_UP_BYTES:
                break

    def catch_up(self) -> Meta:
        """Copy the rows written since the last copy. Returns the target's new state."""
        since = self._reached
        assert since is not None, "catch_up comes after copy"
        meta = read_meta(self._source)
        assert meta.revision >= since.revision, f"revision {meta.revision} is behind {since.revision}"
        if meta.applied_index > since.applied_index:
            first_row = first_row_from(self._source, since.revision + 1)
            self._copy_rows(
                meta,
                () if first_row is None else scan(self._source, f"main <= {meta.revision}", first_row),
                f"""SELECT * FROM items
                    WHERE applied_index > {since.applied_index} AND applied_index <= {meta.applied_index}""",
            )
        return meta

    def _copy_rows(self, meta: Meta, revisions: Iterable[pa.RecordBatch], items: str) -> None:
        self.builder.insert("revisions", revisions)
        self.builder.insert("items", self._source.stream(items, _BATCH_ROWS))
        insert_meta(self.builder.engine, meta)
        self._reached = meta
