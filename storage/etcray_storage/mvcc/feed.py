"""Rows in bulk, for whoever keeps a copy of all revisions: whole revisions, in order, as Arrow.

From the disk they go from DuckDB's columns to Arrow's without ever being Python objects, which costs a
fifth of reading them as rows. A piece ends with a whole revision, because a copy's position is a revision.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from contextlib import closing
from operator import attrgetter
from typing import NamedTuple

import pyarrow as pa

from etcray_storage.engine import Engine
from etcray_storage.mvcc.change import end_of_piece
from etcray_storage.mvcc.schema import REVISIONS, REVISIONS_ARROW
from etcray_storage.mvcc.staged import BATCH_ROWS, Staged

_main_of = attrgetter("main")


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
    with closing(engine.stream(sql, BATCH_ROWS)) as stream:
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


def feed_staged(staged: Sequence[Staged], first: int, last: int, bytes_max: int) -> FeedRows:
    """What is in memory from revision `first` to `last`, as `read_feed` does it with what is on the disk."""
    pieces: list[pa.Table] = []
    size = 0
    for each in staged:
        changes = each.flush.changes
        begin = bisect_left(changes, first, key=_main_of)
        end, piece_bytes = end_of_piece(changes, begin, last, bytes_max - size)
        if begin < end:
            pieces.append(each.table.slice(begin, end - begin))
            size += piece_bytes
        if end < len(changes):
            last = min(last, changes[end].main - 1)
            break
    return FeedRows(pa.concat_tables(pieces), last)
