"""Rows in pieces that fit into memory, however large their values are."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

import pyarrow as pa

from etcray_storage.protocol.limits import MIB

T = TypeVar("T")

PIECE_BYTES: Final = 16 * MIB
"""The size limit of a piece; a single row may be larger."""


def pieces(batches: Iterable[pa.RecordBatch], bytes_max: int = PIECE_BYTES) -> Iterator[pa.Table]:
    """Join or split batches into non-empty pieces of up to `bytes_max`."""
    joined: list[pa.RecordBatch] = []
    size = 0
    for batch in batches:
        for part in _divided(batch, bytes_max):
            if joined and size + part.nbytes > bytes_max:
                yield pa.Table.from_batches(joined)
                joined, size = [], 0
            joined.append(part)
            size += part.nbytes
    if joined:
        yield pa.Table.from_batches(joined)


def read_ahead(items: Iterator[T]) -> Generator[T, None, None]:
    """Yield the items, producing the next one on another thread while the caller handles the current one."""
    with ThreadPoolExecutor(1, "read-ahead") as pool:
        coming = pool.submit(next, items, None)
        while (item := coming.result()) is not None:
            coming = pool.submit(next, items, None)
            yield item


def _divided(batch: pa.RecordBatch, bytes_max: int) -> Iterator[pa.RecordBatch]:
    if batch.num_rows > 1 and batch.nbytes > bytes_max:
        middle = batch.num_rows // 2
        yield from _divided(batch.slice(0, middle), bytes_max)
        yield from _divided(batch.slice(middle), bytes_max)
    elif batch.num_rows:
        yield batch
