# etcray: pure
"""The SQL that adds large values to rows after all joins and sorts.

DuckDB handles 2,048 rows at a time, whatever their size, and cannot spill a part of such a vector. So a join
or a sort of large values runs out of memory. The query then runs again, and each view does this:

1. It finds its rows without their values, and sorts them in the order of the parts.
2. SLICE_FUNCTION divides each vector into *slices*, whose values have a limited size.
3. Nested-loop joins with the slices' numbers return each slice as a vector of its own.
4. VALUE_FUNCTION reads the values of one slice.

DuckDB applies conditions on other columns before step 2, and drops the values that a query does not use.
`execution.large_values` implements both functions.
"""

from __future__ import annotations

from typing import Final, Protocol

SLICE_FUNCTION: Final = "slice_rows"
VALUE_FUNCTION: Final = "look_up_values"

VECTOR_ROWS: Final = 2_048
_BASE: Final = 7
_DIGITS: Final = 4
"""There is one join for each digit of a slice's number. A join loops over its smaller side, so a single one
with all numbers would return the rows of a short vector one by one."""
assert _BASE**_DIGITS >= VECTOR_ROWS, "each row of a vector may need a slice of its own"

KEEP_VECTORS_SMALL: Final = "SET enable_caching_operators = false"
"""Without this, filters and joins collect small vectors until they have a full one."""


class WithValues(Protocol):
    def __call__(self, source: str, /, **revisions: str) -> str:
        """Return a FROM clause with the rows and columns of the FROM clause `source`. Each keyword names a
        column of values, and gives the column with their revisions. There are one or two."""


def joined(source: str, /, **revisions: str) -> str:
    """The `WithValues` that leaves the values to DuckDB, which is faster if they are small."""
    return source


def looked_up(source: str, /, **revisions: str) -> str:
    """The `WithValues` for large values. Its rows are ordered by key and revision."""
    first, second, *_ = *revisions.values(), "NULL"
    values = ", ".join(f"{VALUE_FUNCTION}(key, {main}) AS {name}" for name, main in revisions.items())
    return f"""(SELECT sliced.* EXCLUDE (slice), {values}
        FROM (SELECT *, {SLICE_FUNCTION}(key, {first}, {second}) AS slice
              FROM (SELECT * EXCLUDE ({", ".join(revisions)}) FROM {source} ORDER BY key, {first})) AS sliced
        {" ".join(map(_split_by_digit, reversed(range(_DIGITS))))})"""


def _split_by_digit(place: int) -> str:
    """A join that matches each row once. Its form keeps DuckDB from building full vectors again: `xor` rules
    out a hash join, outer joins are not reordered, and `unnest` counts as one row, so it stays the inner
    side."""
    return f"""LEFT JOIN (SELECT unnest(range({_BASE})) AS digit_{place})
        ON xor(slice // {_BASE**place} % {_BASE}, digit_{place}) = 0"""
