"""Staged flushes: taken from the state machine and not yet written, but already readable."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import pyarrow as pa

from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.columns import Chunk, Rows
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.mvcc.tables.layout import LARGE_ROW_BYTES, append_revisions, insert_revisions
from etcray_storage.mvcc.tables.schema import REVISIONS_ARROW
from etcray_storage.protocol.limits import MIB

SMALL_INSERT_ROWS: Final = 128
SMALL_INSERT_BYTES: Final = 1 * MIB
"""Up to this size DuckDB's appender is cheaper than Arrow, whose fixed cost is 1 to 2 ms."""


def as_arrow(rows: Rows, begin: int, end: int) -> pa.Table:
    """The rows from one place to another, in the same memory, with the columns of `REVISIONS_ARROW`."""
    batches: list[pa.RecordBatch] = []
    for chunk in rows.chunks:
        if begin < chunk.count and end > 0:
            batches.append(_batch(chunk)[max(begin, 0) : end])
        begin, end = begin - chunk.count, end - chunk.count
    return pa.Table.from_batches(batches, REVISIONS_ARROW)


def _batch(chunk: Chunk) -> pa.RecordBatch:
    arrays = [
        pa.Array.from_buffers(field.type, chunk.count, [None, *map(pa.py_buffer, buffers)])
        for field, buffers in zip(REVISIONS_ARROW, chunk.columns, strict=True)
    ]
    return pa.RecordBatch.from_arrays(arrays, schema=REVISIONS_ARROW)


def first_of(staged: Sequence[Flush], bytes_max: int) -> Sequence[Flush]:
    """The leading flushes that fit into `bytes_max`; at least one."""
    size = 0
    for count, flush in enumerate(staged):
        size += flush.rows.size
        if count and size > bytes_max:
            return staged[:count]
    return staged


def rows_between(staged: Sequence[Flush], first: int, last: int) -> Iterator[RevisionRow]:
    """The staged rows of the revisions `first` to `last`, inclusive."""
    for flush in staged:
        rows = flush.rows
        yield from rows.between(rows.place(first), rows.place(last + 1))


def insert_staged(engine: Engine, staged: Sequence[Flush]) -> None:
    """Write the rows of flushes, in their order."""
    rows = Rows([chunk for flush in staged for chunk in flush.rows.chunks])
    if len(rows) > SMALL_INSERT_ROWS or rows.size > SMALL_INSERT_BYTES:
        insert_revisions(engine, as_arrow(rows, 0, len(rows)))
    elif rows:
        append_revisions(engine, list(rows))


def large_bytes_of(staged: Sequence[Flush]) -> int:
    """Count the bytes of the staged flushes in the same way as `layout.large_bytes`."""
    sizes = (
        (chunk.bytes_before(chunk.count), chunk.count) for flush in staged for chunk in flush.rows.chunks
    )
    return sum(size for size, count in sizes if size >= count * LARGE_ROW_BYTES)
