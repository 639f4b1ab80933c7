"""How revisions are laid out in DuckDB, so that one value is cheap to read and none has to be read to start.

Compression is chosen for each row group. DuckDB compresses 2,048 values as one stream, and decompresses it
from the start to reach one of them. That is cheap for small values only, so row groups with many large values
are stored uncompressed. Measured with DuckDB 2.0.1, for one random value that DuckDB has not cached:

    value     zstd: median, slowest     uncompressed: median, slowest
    1 kB      1.6 ms, 7 ms              0.6 ms, 3 ms
    10 kB     3.2 ms, 40 ms             0.9 ms, 2 ms

Files of earlier versions declare zstd for all values. They are read as they are, and rewritten in the
background once they hold `SLOW_BYTES_MIN` of large values, unless their quota needs the compression.

DuckDB cannot tell the size of a value without reading it. So `value_sizes` has one row for each row of
`revisions`, with the same row id. `migrations` adds it to the files of earlier versions.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

import pyarrow as pa

from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.columns import CHUNK_ROWS, ROW_BYTES
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.mvcc.tables.schema import REVISIONS
from etcray_storage.protocol.limits import KIB, MIB

LARGE_ROW_BYTES: Final = 1 * KIB
LARGE_BYTES_MIN: Final = 2 * MIB
"""A row group is not compressed if this many of its bytes are in batches whose rows average at least
LARGE_ROW_BYTES."""

SLOW_BYTES_MIN: Final = 32 * MIB

SCAN_BYTES: Final = 8 * MIB
"""A scan reads this much with one statement, or one row more."""

VALUE_SIZE: Final = "coalesce(octet_length(value), 0)"
_VALUE_SIZES: Final = "value_sizes", f"size + {ROW_BYTES}"
_KEY_SIZES: Final = "revisions", "octet_length(key)"


def large_bytes(rows: pa.Table) -> int:
    """The bytes in batches of large rows."""
    sizes = ((batch.nbytes, batch.num_rows) for batch in rows.to_batches(CHUNK_ROWS))
    return sum(size for size, count in sizes if size >= count * LARGE_ROW_BYTES)


def choose_compression(engine: Engine, large: int) -> None:
    """Set the compression of the next row groups, given their `large_bytes`. Files of earlier releases
    declare zstd for their values, which overrides this until they are rewritten."""
    engine.query(f"SET force_compression = '{'uncompressed' if large >= LARGE_BYTES_MIN else 'zstd'}'")


def compresses_all(engine: Engine) -> bool:
    """Whether the file declares zstd for its values."""
    ((sql,),) = engine.query("SELECT sql FROM duckdb_tables() WHERE table_name = 'revisions'")
    return "zstd" in sql.lower()


def large_values_bytes(engine: Engine) -> int:
    """The size of all large values together."""
    return int(
        engine.query(f"SELECT coalesce(sum(size), 0) FROM value_sizes WHERE size >= {LARGE_ROW_BYTES}")[0][0]
    )


def insert_revisions(engine: Engine, rows: pa.Table) -> None:
    """Append rows with the columns of `REVISIONS_ARROW`, and their sizes."""
    engine.insert("revisions", rows)
    engine.insert("value_sizes", rows.select(["value"]), VALUE_SIZE)


def append_revisions(engine: Engine, rows: Sequence[RevisionRow]) -> None:
    """This has the effect of `insert_revisions`, and is cheaper for a few rows."""
    engine.append("revisions", rows)
    engine.append("value_sizes", [(len(row.value),) for row in rows])


def count_rows(engine: Engine) -> tuple[int, int]:
    """The number of revisions, and the number of their sizes."""
    ((revisions,),) = engine.query("SELECT count(*) FROM revisions")
    ((sizes,),) = engine.query("SELECT count(*) FROM value_sizes")
    return revisions, sizes


def scan(engine: Engine, condition: str, first_row: int = 0) -> Iterator[pa.RecordBatch]:
    """The revisions that meet a condition, in order, from a row id on. However large keys and values are, no
    batch holds much more than SCAN_BYTES of either."""
    for among in row_ranges(engine, first_row):
        yield from engine.stream(f"{REVISIONS} {among} AND ({condition})", CHUNK_ROWS)


def row_ranges(engine: Engine, first_row: int = 0) -> Iterator[str]:
    """SQL conditions that split the rows from `first_row` on into consecutive ranges. Each range has at most
    about SCAN_BYTES of values, and at most about SCAN_BYTES of keys."""
    starts = {first_row}
    for sizes in (_VALUE_SIZES, _KEY_SIZES):
        totals = _totals(sizes, f"rowid >= {first_row:d}")
        found = engine.query(f"SELECT min(place) FROM {totals} GROUP BY total // {SCAN_BYTES}")
        starts.update(start for (start,) in found)
    for start, end in pairwise([*sorted(starts), None]):
        engine.wait_for_long_write()
        yield f"rowid >= {start}" if end is None else f"rowid >= {start} AND rowid < {end}"


def first_row_from(engine: Engine, main: int) -> int | None:
    """The id of the first row of this revision or a later one."""
    found = engine.query(f"SELECT rowid FROM revisions WHERE main >= {main:d} LIMIT 1")
    return int(found[0][0]) if found else None


def revision_after(engine: Engine, main: int, size_bytes: int) -> int | None:
    """The revision at which the total size of either the values or the keys, counted from revision `main`,
    reaches `size_bytes`; None if neither does."""
    first_row = first_row_from(engine, main)
    if first_row is None:
        return None
    among, reached = f"rowid >= {first_row:d}", None
    for sizes in (_VALUE_SIZES, _KEY_SIZES):
        sql = f"SELECT place FROM {_totals(sizes, among)} WHERE total >= {size_bytes:d} LIMIT 1"
        if found := engine.query(sql):
            ((reached,),) = found
            among = f"rowid BETWEEN {first_row:d} AND {reached:d}"
    if reached is None:
        return None
    return int(engine.query(f"SELECT main FROM revisions WHERE rowid = {reached:d}")[0][0])


def _totals(sizes: tuple[str, str], among: str) -> str:
    """SQL for each selected row's ID and the running total of their sizes."""
    table, size = sizes
    return f"""(SELECT rowid AS place, sum({size}) OVER (ROWS UNBOUNDED PRECEDING) AS total
                FROM {table} WHERE {among})"""
