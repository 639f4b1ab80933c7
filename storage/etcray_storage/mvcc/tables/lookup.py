"""Reading single rows of `revisions` by key and revision, without reading their neighbours' values.

DuckDB skips the values of rows that a filter inside the scan rejects, but evaluates `IN` lists and joins
after the scan. So many rows are read in two steps: their row ids without values, then the values by a bit
mask of the row ids, which is evaluated inside the scan. For 200 random values of 10 kB that takes 11 ms; an
`IN` list takes 270 ms.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from hashlib import sha256
from typing import Any, Final

from librt.strings import BytesWriter

from etcray_storage.files.engine import Engine
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.rows import Point, RevisionRow
from etcray_storage.mvcc.tables.schema import REVISIONS

SINGLY_MAX: Final = 3
"""For up to this many rows, one statement for each row is faster than one for all."""
LISTED_KEY_BYTES_MAX: Final = 1024
"""Longer keys are looked up by their digests: DuckDB takes 50 ms for each megabyte of a list parameter."""
_PREFIX_BYTES: Final = 64
"""This much of a long key is compared first, so that few other keys of the same revisions are hashed."""
_BATCH_ROWS: Final = 256

_ONE: Final = f"{REVISIONS} main = ? AND key = ?"
_WITHOUT_VALUES: Final = """
    SELECT rowid, main, sub, key, create_revision, version, lease, tombstone, time_ms, author FROM revisions
    WHERE main IN (SELECT unnest(?)) AND ({} IN (SELECT unnest(?))) IS TRUE"""
"""Without `IS TRUE`, DuckDB derives a filter on keys for the scan, and so reads the keys of all revisions
between the first and the last. Each piece of a large range would then read all long keys again."""
_BY_KEY: Final = _WITHOUT_VALUES.format("key")
_BY_DIGEST: Final = (
    f"{_WITHOUT_VALUES.format('sha256(key)')} AND (main < 0 OR key[:{_PREFIX_BYTES}] BETWEEN ? AND ?)"
)
"""`main` is never negative. A condition on `key` alone could be evaluated before the one on revisions."""


def read_rows(engine: Engine, points: Collection[Point]) -> dict[Point, RevisionRow]:
    """The rows that exist at these points."""
    if len(points) <= SINGLY_MAX:
        return {
            point: RevisionRow._make(columns)
            for point in points
            for columns in engine.query_often(_ONE, [point.main, point.key])
        }
    return {
        Point(key, main): RevisionRow(main, sub, key, value, *rest)
        for (main, sub, key, *rest), value in _with_column(engine, points, "value FROM revisions")
    }


def read_references(engine: Engine, points: Collection[Point]) -> dict[Point, bytes]:
    """This works like `read_rows`, but returns references (see `pair`) and reads no value."""
    writer = BytesWriter()
    found = _with_column(engine, points, "size FROM value_sizes")
    return {
        Point(key, main): pairs.write_reference(writer, key, create, main, version, size, lease)
        for (main, _, key, create, version, lease, *_), size in found
    }


def _with_column(engine: Engine, points: Collection[Point], column: str) -> Iterator[tuple[Any, Any]]:
    """Each row's columns other than its value, and one more column of a table with the same row ids."""
    mains, keys = sorted({main for _, main in points}), {key for key, _ in points}
    if max(map(len, keys)) <= LISTED_KEY_BYTES_MAX:
        found = engine.query_often(_BY_KEY, [mains, sorted(keys)])
    else:
        bounds = min(keys)[:_PREFIX_BYTES], max(keys)[:_PREFIX_BYTES]
        found = engine.query_often(_BY_DIGEST, [mains, [sha256(key).hexdigest() for key in keys], *bounds])
    rows = {row[0]: row[1:] for row in found if (row[3], row[1]) in points}
    if not rows:
        return
    first, last = min(rows), max(rows)
    mask = bytearray((last - first) // 8 + 1)
    for row_id in rows:
        mask[(row_id - first) >> 3] |= 128 >> ((row_id - first) & 7)
    # `least` and `greatest`, because DuckDB may evaluate the mask before the bounds.
    sql = f"""SELECT rowid, {column} WHERE rowid BETWEEN {first} AND {last}
              AND get_bit(?::BLOB::BIT, (least(greatest(rowid, {first}), {last}) - {first})::INTEGER) = 1"""
    for batch in engine.query_batches(sql, [bytes(mask)], _BATCH_ROWS):
        for row_id, content in batch:
            yield rows[row_id], content
