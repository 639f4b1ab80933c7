"""The parts and the tail, read without their values. A row's `source` and `place` say where its value is."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from itertools import accumulate, groupby
from operator import itemgetter, methodcaller
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet

from etcray_storage.history.digests import DIGEST_FORMAT, DIGEST_SCHEMA, digest_columns
from etcray_storage.history.merge import row_sizes, spans
from etcray_storage.history.parts import HISTORY_ROW_GROUP_BYTES
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.lineage import DROPPED_VALUE, IMPORT_MARKER, NO_TIME_MS
from etcray_storage.protocol.limits import HISTORY_ROW_GROUP_ROWS
from etcray_storage.protocol.own_keys import RECEIPTS, is_receipt
from etcray_storage.query.messages import Run

GROUPS_READ_MAX: Final = 32
"""The most row groups that are read at once, without their values."""
FOOTERS_MAX: Final = 256
"""The most parts whose footers are cached during a query."""

Mask = Callable[[pa.Table], pa.ChunkedArray]
Location = tuple[int, int]
"""The number of a source, and the place of a row in it."""

_COLUMNS: Final = ["key", "main", "sub", "version", "tombstone", "time_ms", "author"]
SCHEMA: Final = pa.schema(
    [
        *((name, ROWS_SCHEMA.field(name).type) for name in _COLUMNS),
        *DIGEST_SCHEMA,
        ("source", pa.int64()),
        ("place", pa.int64()),
    ]
)


class Footer(NamedTuple):
    metadata: parquet.FileMetaData | None
    """The part's Parquet metadata, or None for the tail."""
    starts: list[int]
    """The place of each row group's first row, and then the number of rows."""
    has_digests: bool


def numbers(start: int, count: int) -> pa.Array:
    return compute.cumulative_sum(pa.repeat(1, count), start=start - 1)


class TailDigests:
    """The digests of the tail's first rows, kept from one query to the next."""

    def __init__(self) -> None:
        self.rows = ROWS_SCHEMA.empty_table()
        self.digests = DIGEST_SCHEMA.empty_table()


class Sources:
    """The parts and the tail that a query reads. They are numbered in revision order, so the tail is the
    last. `check` is called before each read, and raises to end the query."""

    def __init__(self, run: Run, tail: pa.Table, known: TailDigests, check: Callable[[], None]) -> None:
        self.run: Final = run
        self.check: Final = check
        self.ranges: Final = [
            *run.part_ranges,
            (run.part_ranges[-1][1] + 1 if run.parts else 1, run.position),
        ]
        """The first and the last revision of each source."""
        self.footer: Final = lru_cache(FOOTERS_MAX)(partial(_footer, run.parts, tail))
        self._cached_bounds = lru_cache(FOOTERS_MAX)(partial(_bounds, self.footer))
        self._tail = tail
        self._known = known
        if not tail[: len(known.rows)].equals(known.rows):
            known.digests = DIGEST_SCHEMA.empty_table()
        known.rows = tail[: len(known.digests)]
        self._readable = sorted(run.query.readable or ())

    def source_of(self, revision: int) -> int:
        return bisect_left(self.run.part_ranges, revision, key=itemgetter(1))

    def times(self, source: int) -> tuple[int, int]:
        """Bounds of the source's times."""
        found = self._bounds(source, "time_ms")
        if not found or None in found:
            return -NO_TIME_MS, NO_TIME_MS
        return min(one[0] for one in found if one), max(one[1] for one in found if one)

    def groups_with(self, source: int, keys: Sequence[bytes], *, are_prefixes: bool = False) -> list[int]:
        """Return the row groups that may have one of these sorted keys. With `are_prefixes`, `keys` is a
        single prefix."""
        length = len(keys[0]) if are_prefixes else None
        return [
            group
            for group, bounds in enumerate(self._bounds(source, "key"))
            if bounds is None or bisect_left(keys, bounds[0][:length]) < bisect_right(keys, bounds[1])
        ]

    def _bounds(self, source: int, column: str) -> list[tuple[Any, Any] | None]:
        self.check()
        return self._cached_bounds(source, column)

    def column(self, source: int, name: str, groups: Sequence[int] | None = None) -> pa.ChunkedArray:
        """Read a column without checking permissions. A result may only show those of its rows that the
        user `may_read`."""
        return self._read(source, self._all(source) if groups is None else groups, [name])[name]

    def rows(
        self, source: int, mask: Mask | None = None, groups: Sequence[int] | None = None
    ) -> Iterator[pa.Table]:
        """The permitted rows but receipts, in SCHEMA. Only `with_digests` completes their digests."""
        _, starts, has_digests = self.footer(source)
        groups = self._all(source) if groups is None else groups
        for first in range(0, len(groups), GROUPS_READ_MAX):
            some = groups[first : first + GROUPS_READ_MAX]
            read = self._read(source, some, _COLUMNS + DIGEST_SCHEMA.names * has_digests).combine_chunks()
            missing = [] if has_digests else [pa.nulls(len(read), kind) for kind in DIGEST_SCHEMA.types]
            span = numbers(starts[some[0]], starts[some[-1] + 1] - starts[some[0]])
            places = [span[starts[one] - starts[some[0]] : starts[one + 1] - starts[some[0]]] for one in some]
            columns = [*read.columns, *missing, pa.repeat(source, len(read)), pa.concat_arrays(places)]
            rows = pa.table(columns, schema=SCHEMA)
            if len(rows := self._permitted(rows if mask is None else rows.filter(mask(rows)))):
                yield rows

    def _permitted(self, rows: pa.Table) -> pa.Table:
        mask = compute.and_(
            compute.not_equal(rows["key"], IMPORT_MARKER), compute.less_equal(rows["main"], self.run.position)
        )
        similar = rows["key"].filter(compute.match_substring(rows["key"], RECEIPTS)).unique()
        if receipts := list(filter(is_receipt, similar.to_pylist())):
            mask = compute.and_not(mask, compute.is_in(rows["key"], pa.array(receipts, pa.binary())))
        if self.run.query.readable is not None:
            keys = pa.array(filter(self.may_read, rows["key"].unique().to_pylist()), pa.binary())
            mask = compute.and_(mask, compute.is_in(rows["key"], keys))
        return rows.filter(mask)

    def may_read(self, key: bytes) -> bool:
        """Whether the query's user may read this key. The permitted intervals do not overlap."""
        if self.run.query.readable is None:
            return True
        place = bisect_right(self._readable, key, key=itemgetter(0))
        return place > 0 and (not (end := self._readable[place - 1][1]) or key < end)

    def with_digests(self, source: int, rows: pa.Table) -> pa.Table:
        """Compute the digests of these rows, if the source has none. Their order may change."""
        footer = self.footer(source)
        if footer.has_digests or not len(rows):
            return rows
        known, rows = self._known, rows.sort_by("place")
        missing = len(self._tail) - len(known.rows)
        if footer.metadata is None and missing <= 2 * len(rows):
            new = self._digests(source, numbers(len(known.rows), missing))
            known.digests, known.rows = pa.concat_tables([known.digests, *new]).combine_chunks(), self._tail
            digests = known.digests.take(rows["place"])
        else:
            digests = pa.concat_tables(self._digests(source, rows["place"]))
        found = [(digests if name in DIGEST_SCHEMA.names else rows)[name] for name in SCHEMA.names]
        return pa.table(found, schema=SCHEMA)

    def _digests(self, source: int, places: pa.Array) -> Iterator[pa.Table]:
        for group in self._taken(source, places, ["key", "value"]):
            columns = digest_columns(*(one.combine_chunks() for one in group.columns))
            yield pa.table(columns, schema=DIGEST_SCHEMA)

    def values(self, locations: Iterable[Location]) -> dict[Location, bytes | None]:
        """The caller limits their bytes. A value that was erased, redacted or dropped is None."""
        found: dict[Location, bytes | None] = {}
        for source, group in groupby(sorted(set(locations)), itemgetter(0)):
            own = list(group)
            tables = self._taken(source, pa.array([place for _, place in own]), ["value"])
            values = (value for table in tables for value in table["value"].to_pylist())
            found.update(zip(own, (None if one == DROPPED_VALUE else one for one in values), strict=True))
        return found

    def _taken(self, source: int, places: pa.Array, columns: list[str]) -> Iterator[pa.Table]:
        """The rows at these sorted places, one row group at a time."""
        starts, done = self.footer(source).starts, 0
        while done < len(places):
            group = bisect_right(starts, places[done].as_py()) - 1
            end = bisect_left(places, starts[group + 1], done, key=methodcaller("as_py"))
            yield self._read(source, [group], columns).take(compute.subtract(places[done:end], starts[group]))
            done = end

    def _all(self, source: int) -> range:
        return range(len(self.footer(source).starts) - 1)

    def _read(self, source: int, groups: Sequence[int], columns: list[str]) -> pa.Table:
        self.check()
        metadata, starts, _ = self.footer(source)
        if metadata is None:
            tail = self._tail.select(columns)
            return pa.concat_tables([tail[starts[one] : starts[one + 1]] for one in groups] or [tail[:0]])
        with parquet.ParquetFile(self.run.parts[source], metadata=metadata, pre_buffer=False) as file:
            return file.read_row_groups(groups, columns, use_threads=False)


def _footer(parts: Sequence[str], tail: pa.Table, source: int) -> Footer:
    if source == len(parts):
        groups = spans(row_sizes(tail), HISTORY_ROW_GROUP_ROWS, HISTORY_ROW_GROUP_BYTES)
        return Footer(None, [*(start for start, _ in groups), len(tail)], has_digests=False)
    metadata = parquet.read_metadata(parts[source])
    counts = (metadata.row_group(group).num_rows for group in range(metadata.num_row_groups))
    return Footer(
        metadata, [0, *accumulate(counts)], DIGEST_FORMAT.items() <= (metadata.metadata or {}).items()
    )


def _bounds(footer: Callable[[int], Footer], source: int, column: str) -> list[tuple[Any, Any] | None]:
    """The smallest and the largest value of a column in each row group, where they are known."""
    metadata, starts, _ = footer(source)
    if metadata is None:
        return [None] * (len(starts) - 1)
    place = ROWS_SCHEMA.get_field_index(column)
    found = (metadata.row_group(group).column(place).statistics for group in range(len(starts) - 1))
    return [(one.min_raw, one.max_raw) if one is not None and one.has_min_max else None for one in found]
