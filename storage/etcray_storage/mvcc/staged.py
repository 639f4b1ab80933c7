"""Flushes on their way to the disk: handed over by the state machine, not written yet, but to be found."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

import pyarrow as pa

from etcray_storage.engine import Engine
from etcray_storage.mvcc.change import Change
from etcray_storage.mvcc.columns import columns_of
from etcray_storage.mvcc.rows import Flush, Point, RevisionRow, row_of
from etcray_storage.mvcc.schema import REVISIONS_ARROW

SMALL_INSERT_ROWS: Final = 128
"""Up to here DuckDB's appender is cheaper than Arrow, whose fixed cost is 1 to 2 ms."""

BATCH_ROWS: Final = 2_048
"""Rows of one Arrow batch, which is also DuckDB's own unit. What so many are made of stays in the processor's
cache, and its memory serves the next ones."""

_main_of = attrgetter("main")


class Staged:
    """One flush. Its changes become rows of one form or the other only if somebody asks for it, and once."""

    def __init__(self, flush: Flush) -> None:
        self.flush = flush
        self._by_point: dict[tuple[bytes, int], Change] | None = None
        self._table: pa.Table | None = None

    def get(self, point: Point) -> RevisionRow | None:
        changes = self.flush.changes
        if not changes or not changes[0].main <= point.main <= changes[-1].main:
            return None
        if self._by_point is None:
            self._by_point = {(change.key, change.main): change for change in changes}
        change = self._by_point.get((point.key, point.main))
        return None if change is None else row_of(change)

    @property
    def table(self) -> pa.Table:
        """All of its rows: for the disk, and for a copy of all revisions that is close behind. Two threads
        that ask at once may both make it."""
        if self._table is None:
            changes = self.flush.changes
            batches = [_batch(changes[at : at + BATCH_ROWS]) for at in range(0, len(changes), BATCH_ROWS)]
            self._table = pa.Table.from_batches(batches, REVISIONS_ARROW)
        return self._table

    @property
    def bytes(self) -> int:
        """What it will take in memory, and in DuckDB's WAL, about."""
        changes = self.flush.changes
        if len(changes) > SMALL_INSERT_ROWS:
            return int(self.table.nbytes)
        return sum(len(change.key) + len(change.pair) for change in changes)


def _batch(changes: list[Change]) -> pa.RecordBatch:
    arrays = [
        pa.Array.from_buffers(field.type, len(changes), [None, *map(pa.py_buffer, buffers)])
        for field, buffers in zip(REVISIONS_ARROW, columns_of(changes), strict=True)
    ]
    return pa.RecordBatch.from_arrays(arrays, schema=REVISIONS_ARROW)


def first_of(staged: Sequence[Staged], bytes_max: int) -> Sequence[Staged]:
    """The first flushes that have at most so many bytes together; the very first in any case."""
    size = 0
    for count, each in enumerate(staged):
        size += each.bytes
        if count and size > bytes_max:
            return staged[:count]
    return staged


def rows_between(staged: Sequence[Staged], first: int, last: int) -> Iterator[RevisionRow]:
    """The rows of some revisions, both included, of flushes in their order."""
    for each in staged:
        changes = each.flush.changes
        for position in range(bisect_left(changes, first, key=_main_of), len(changes)):
            change = changes[position]
            if change.main > last:
                return
            yield row_of(change)


def insert_staged(engine: Engine, staged: Sequence[Staged]) -> None:
    """Write the rows of flushes, in their order."""
    count = sum(len(each.flush.changes) for each in staged)
    if count > SMALL_INSERT_ROWS:
        engine.insert("revisions", pa.concat_tables([each.table for each in staged]))
    elif count:
        engine.append("revisions", [row_of(change) for each in staged for change in each.flush.changes])
