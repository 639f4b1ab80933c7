"""Restarts the history at a revision that the members still have, after they compacted the next ones.

The members have a *base*: the rows that a compaction at revision C leaves. The history ends earlier, at its
position P. The revisions from P + 1 to C - 1 are a gap: some of their rows exist, but none of their states is
known. Two invariants hold:

- Every state from C on is known. A key that existed at P and was deleted in the gap has no row in the base,
  so it gets a deletion at C. Its sub revision is -1, which no real change has.
- The rows up to P are not changed.

Those keys are found at the end, by merging the history's parts with files of the base's keys (`merge`), so
neither is held in memory.

The base takes effect atomically, with the manifest. An abandoned builder leaves only unlisted files.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from operator import methodcaller
from pathlib import Path
from typing import Final, Protocol

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.files.engine import translated
from etcray_storage.history.manifest import PARTS, Manifest, Part
from etcray_storage.history.merge import (
    KEYS_SCHEMA,
    in_groups_by_key,
    newest_rows,
    without_deletions,
    write_keys,
)
from etcray_storage.history.parts import write_part
from etcray_storage.history.rows import LOST_DELETION_SUB, ROWS_SCHEMA, Gap
from etcray_storage.history.tail import above
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.protocol.limits import HISTORY_MERGE_PARTS, HISTORY_TAIL_BYTES_MAX, HISTORY_TAIL_ROWS_MAX


class Store(Protocol):
    """The part of `store.HistoryStore` that a builder uses."""

    changing: threading.RLock

    @property
    def directory(self) -> Path: ...

    @property
    def position(self) -> int: ...

    @property
    def manifest(self) -> Manifest: ...

    def write_tail(self) -> Part | None: ...

    def commit(self, parts: tuple[Part, ...], gaps: tuple[Gap, ...], position: int) -> None: ...


class BaseBuilder:
    """Writes the rows of a base as parts. It runs on the store's appending thread; other threads may only
    read meanwhile."""

    def __init__(self, store: Store, compact_revision: int) -> None:
        self._store = store
        self._position = store.position
        self._compact_revision: Final = compact_revision
        self._parts: list[Part] = []
        self._staged: list[pa.Table] = []
        """Rows for the next part."""
        self._rows = 0
        self._bytes = 0
        """The size of the staged rows."""
        self._through = store.position
        """The newest revision that was staged."""
        self._time_ms = 0
        self._keys: list[pa.Table] = []
        """Keys of the base, for the next key file."""
        self._keys_bytes = 0
        self._key_files: list[Path] = []
        self._unnamed: list[Part] = []
        """Parts that are written but not yet in a manifest."""

    def add(self, rows: pa.Table) -> None:
        """Add the next rows of the base, ordered by (main, sub). They include rows that the history already
        has, which show that those keys still exist."""
        if not rows.num_rows:
            return
        last = compute.max(rows["main"]).as_py()
        assert last <= self._compact_revision, f"a row at {last} in a base at {self._compact_revision}"
        assert rows.schema.equals(ROWS_SCHEMA), f"rows of another shape: {rows.schema}"
        self._time_ms = rows["time_ms"][-1].as_py()
        self._add_keys(rows["key"])
        new = above(rows, self._position)
        if not new.num_rows:
            return
        first = new["main"][0].as_py()
        full = self._rows >= HISTORY_TAIL_ROWS_MAX or self._bytes >= HISTORY_TAIL_BYTES_MAX
        if full and first > self._through:  # parts do not overlap, so a revision is in one of them
            self._write(in_groups_by_key(self._staged))
        self._staged.append(new)
        self._rows += new.num_rows
        self._bytes += new.nbytes
        self._through = max(self._through, last)

    def _add_keys(self, keys: pa.ChunkedArray) -> None:
        """Stage the keys as rows that are newer than all of the history's."""
        columns = [keys, pa.repeat(self._compact_revision, len(keys)), pa.repeat(False, len(keys))]
        self._keys.append(pa.table(columns, schema=KEYS_SCHEMA))
        self._keys_bytes += keys.nbytes
        if self._keys_bytes >= HISTORY_TAIL_BYTES_MAX:
            self._write_keys(in_groups_by_key(self._keys))
            self._keys, self._keys_bytes = [], 0

    def _write_keys(self, tables: Iterable[pa.Table]) -> Path:
        name = f"{self._store.manifest.sequence:08}-{len(self._key_files)}.keys"
        self._key_files.append(self._store.directory / PARTS / name)
        write_keys(self._key_files[-1], tables)
        return self._key_files[-1]

    def finish(self) -> None:
        """Commit the base. The position becomes the compact revision."""
        store = self._store
        with store.changing:
            own = store.write_tail()
            before = (*store.manifest.parts, *(() if own is None else (own,)))
            self._unnamed += before[len(store.manifest.parts) :]
            rows = pa.concat_tables(
                [ROWS_SCHEMA.empty_table(), *in_groups_by_key([ROWS_SCHEMA.empty_table(), *self._staged])]
            )
            self._through = self._compact_revision
            self._write(_interleaved(rows, self._lost(before)))
            gap = Gap(self._position + 1 if before else 1, self._compact_revision - 1)
            gaps = store.manifest.gaps + ((gap,) if gap.first <= gap.last else ())
            store.commit((*before, *self._parts), gaps, self._compact_revision)
            self._unnamed = []
        self.abort()

    def abort(self) -> None:
        """Abandon the base and remove its files. Idempotent."""
        self._staged, self._keys = [], []
        unnamed = [self._store.directory / PARTS / part.name for part in self._unnamed]
        with translated("remove what was written of a base"):
            for path in (*self._key_files, *unnamed):
                path.unlink(missing_ok=True)

    def _write(self, tables: Iterable[pa.Table]) -> None:
        first = self._parts[-1].last_revision + 1 if self._parts else self._position + 1
        name = f"{self._store.manifest.sequence:08}-{first}-{self._through}.parquet"
        part = write_part(tables, self._store.directory, name, first, self._through)
        if part is not None:
            self._parts.append(part)
            self._unnamed.append(part)
        self._staged = []
        self._rows = self._bytes = 0

    def _lost(self, before: Iterable[Part]) -> Iterator[pa.Table]:
        """Deletions, in key order, of the keys that exist at the end of these parts but not in the base."""
        if self._keys:
            self._write_keys(in_groups_by_key(self._keys))
        files = [*(self._store.directory / PARTS / part.name for part in before), *self._key_files]
        while len(files) > HISTORY_MERGE_PARTS:
            some, files = files[:HISTORY_MERGE_PARTS], files[HISTORY_MERGE_PARTS:]
            files.append(self._write_keys(newest_rows(some, KEYS_SCHEMA)))
        for rows in without_deletions(newest_rows(files, KEYS_SCHEMA)):
            lost = rows.filter(compute.less_equal(rows["main"], self._position))
            if lost.num_rows:
                yield self._deletions(lost["key"])

    def _deletions(self, keys: pa.ChunkedArray) -> pa.Table:
        row = RevisionRow(
            self._compact_revision, LOST_DELETION_SUB, b"", b"", 0, 0, 0, True, self._time_ms, ""
        )
        columns = {
            field.name: pa.repeat(pa.scalar(value, field.type), len(keys))
            for field, value in zip(ROWS_SCHEMA, row, strict=True)
        }
        return pa.table({**columns, "key": keys}, schema=ROWS_SCHEMA)


def _interleaved(rows: pa.Table, others: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Merge two sorted inputs that have no key in common."""
    for other in others:
        count = bisect_left(rows["key"], other["key"][-1].as_py(), key=methodcaller("as_py"))
        yield from in_groups_by_key([rows.slice(0, count), other])
        rows = rows.slice(count)
    yield from (pa.Table.from_batches([batch]) for batch in rows.to_batches())
