"""Rows in bulk, for whoever keeps a copy of all revisions: whole revisions, in order, as Arrow.

From the disk they go from DuckDB's columns to Arrow's without ever being Python objects, which costs a
fifth of reading them as rows. A piece ends with a whole revision, because a copy's position is a revision.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Final, NamedTuple

import pyarrow as pa

from etcray_storage.engine import Engine
from etcray_storage.limits import MIB
from etcray_storage.mvcc.columns import CHUNK_ROWS, Rows
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.schema import REVISIONS, REVISIONS_ARROW
from etcray_storage.mvcc.staged import as_arrow

STAGED_PIECE_BYTES: Final = 1 * MIB
"""A piece is copied four times on its way out. The copies of a small one fit into memory that was just freed;
for a large one a busy leader takes new pages from the system. From the disk each piece costs a query."""


class FeedRows(NamedTuple):
    """A piece of all revisions, ordered by (main, sub)."""

    rows: pa.Table
    """With the columns of `schema.REVISIONS_ARROW`."""
    through: int
    """The rows up to this revision are complete."""


def read_feed(engine: Engine, first: int, last: int, bytes_max: int) -> FeedRows:
    """The rows of some revisions until `bytes_max` are reached; at least one revision. A plain scan: it is in
    order, and holds no more than it hands out. The connection is free again afterwards."""
    sql = f"{REVISIONS} main BETWEEN {first:d} AND {last:d}"
    batches: list[pa.RecordBatch] = []
    size = 0
    with closing(engine.stream(sql, CHUNK_ROWS)) as stream:
        for batch in stream:
            if not batch.num_rows:
                continue
            batches.append(batch)
            size += batch.get_total_buffer_size()
            if size >= bytes_max:
                cut = _whole_revisions(batches)
                if cut is not None:
                    return cut
    return FeedRows(pa.Table.from_batches(batches, REVISIONS_ARROW), last)


def _whole_revisions(batches: list[pa.RecordBatch]) -> FeedRows | None:
    """Without the last revision, which may go on in the next batch; None if it is the only one."""
    mains = batches[-1].column(0)
    last = mains[-1].as_py()
    if batches[0].column(0)[0].as_py() == last:
        return None
    table = pa.Table.from_batches(batches, REVISIONS_ARROW)
    length = table.num_rows
    column = table.column(0)
    while column[length - 1].as_py() == last:
        length -= 1
    return FeedRows(table.slice(0, length), last - 1)


def feed_staged(staged: Sequence[Flush], first: int, last: int, bytes_max: int) -> FeedRows:
    """What is in memory from revision `first` to `last`, as `read_feed` does it with what is on the disk."""
    rows = Rows([chunk for flush in staged if flush.revision >= first for chunk in flush.rows.chunks])
    begin = rows.place(first)
    end = rows.end_of_piece(begin, last, min(bytes_max, STAGED_PIECE_BYTES))
    if end < len(rows):
        last = min(last, rows.main(end) - 1)
    return FeedRows(as_arrow(rows, begin, end), last)
