"""Rows in bulk for the history: whole revisions, in order, as Arrow.

Rows go from DuckDB's columns to Arrow's without becoming Python objects, at a fifth of the cost. A piece ends
with a whole revision, because a history copy's position is a revision.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import pyarrow as pa

from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.columns import CHUNK_ROWS, Rows
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.tables.layout import revision_after
from etcray_storage.mvcc.tables.schema import REVISIONS, REVISIONS_ARROW
from etcray_storage.mvcc.tables.staged import as_arrow
from etcray_storage.protocol.limits import MIB

STAGED_PIECE_BYTES: Final = 1 * MIB
"""The size of a piece from the staged flushes. A piece is copied four times while it is sent. The copies of a
small one reuse memory that was just freed; for a large one a busy leader takes new pages from the system.
Pieces from the disk are not limited to this, because each costs a query."""


class FeedRows(NamedTuple):
    """A piece of all revisions, ordered by (main, sub)."""

    rows: pa.Table
    """The rows have the columns of `schema.REVISIONS_ARROW`."""
    through: int
    """The rows up to this revision are complete."""


def read_feed(engine: Engine, first: int, last: int, bytes_max: int) -> FeedRows:
    """The rows of some revisions until `bytes_max` are reached; at least one revision."""
    reached = revision_after(engine, first, bytes_max)
    through = last if reached is None else min(last, reached)
    batches = engine.stream(f"{REVISIONS} main BETWEEN {first:d} AND {through:d}", CHUNK_ROWS)
    return FeedRows(pa.Table.from_batches(batches, REVISIONS_ARROW), through)


def feed_staged(staged: Sequence[Flush], first: int, last: int, bytes_max: int) -> FeedRows:
    """This works like `read_feed`, but reads the staged flushes in memory."""
    rows = Rows([chunk for flush in staged if flush.revision >= first for chunk in flush.rows.chunks])
    begin = rows.place(first)
    end = rows.end_of_piece(begin, last, min(bytes_max, STAGED_PIECE_BYTES))
    if end < len(rows):
        last = min(last, rows.main(end) - 1)
    return FeedRows(as_arrow(rows, begin, end), last)
