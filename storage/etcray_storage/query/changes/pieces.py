"""Cuts a range of revisions into pieces, and pairs each change in a piece with the key's previous row."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.history.merge import newest_of_each, sorted_by_key
from etcray_storage.kubernetes.digest import decode_entries
from etcray_storage.kubernetes.managers import possible_repeaters, recorded_manager
from etcray_storage.query.changes.sources import GROUPS_READ_MAX, SCHEMA, Mask, Sources, numbers

PIECE_ROWS_MAX: Final = 131_072
"""A piece ends once it has this many rows. A revision is never divided."""
UNDIGESTED_PARTS_MAX: Final = 4
"""A piece has at most this many parts whose values have to be read for their digests."""

_OF_PREVIOUS: Final = ("main", "version", "content", "entries", "size", "source", "place")


class Piece(NamedTuple):
    sources: list[int]
    first: int
    last: int


def pieces(
    sources: Sources, first: int, last: int, is_wanted: Callable[[int], bool] = lambda _: True
) -> Iterator[Piece]:
    """The pieces of these revisions, newest first. Sources that are not wanted are left out."""
    piece, filled = Piece([], 0, 0), 0.0
    for source in reversed(range(len(sources.ranges))):
        low, high = max(first, sources.ranges[source][0]), min(last, sources.ranges[source][1])
        if low > high:
            continue
        footer, is_read = sources.footer(source), is_wanted(source)
        is_large = footer.starts[-1] > 2 * PIECE_ROWS_MAX
        if piece.sources and (filled >= 1 or is_large or not is_read):
            yield piece
            piece, filled = Piece([], 0, 0), 0.0
        if is_read and is_large:
            revisions = sources.column(source, "main").sort()[::PIECE_ROWS_MAX].to_pylist()
            for begin in sorted({low, *(one for one in revisions if low < one <= high)}, reverse=True):
                yield Piece([source], begin, high)
                high = begin - 1
        elif is_read:
            piece = Piece([*piece.sources, source], low, max(high, piece.last))
            filled += max(footer.starts[-1] / PIECE_ROWS_MAX, (not footer.has_digests) / UNDIGESTED_PARTS_MAX)
    if piece.sources:
        yield piece


def between(column: pa.ChunkedArray, first: int, last: int) -> pa.ChunkedArray:
    return compute.and_(compute.greater_equal(column, first), compute.less_equal(column, last))


def mapped(column: pa.ChunkedArray, function: Callable[[Any], object], kind: pa.DataType) -> pa.ChunkedArray:
    """The function is called once for each distinct value, None included."""
    distinct = column.unique()
    return compute.take(
        pa.array(map(function, distinct.to_pylist()), kind), compute.index_in(column, distinct)
    )


def rows_in(
    sources: Sources, piece: Piece, prefix: bytes = b"", key: bytes | None = None, in_time: Mask | None = None
) -> pa.Table:
    """The rows of these keys with their digests, from the first revision that is `in_time` to the last."""

    def mask(rows: pa.Table) -> pa.ChunkedArray:
        found = compute.and_(
            between(rows["main"], piece.first, piece.last), compute.starts_with(rows["key"], prefix)
        )
        return found if key is None else compute.and_(found, compute.equal(rows["key"], key))

    tables = {}
    for source in piece.sources:
        groups = sources.groups_with(source, [key or prefix], are_prefixes=True) if key or prefix else None
        tables[source] = _joined(sources.rows(source, mask, groups))
    if in_time is not None:
        rows = _joined(tables.values())
        first, last = (
            one or 0 for one in compute.min_max(rows["main"].filter(in_time(rows))).as_py().values()
        )
        tables = {source: one.filter(between(one["main"], first, last)) for source, one in tables.items()}
    return _joined(sources.with_digests(source, one) for source, one in tables.items())


def paired(sources: Sources, rows: pa.Table, is_needed: pa.ChunkedArray) -> pa.Table:
    """Add each row's previous version in the columns `before_*`, and sort the rows newest first.

    `rows` comes from `rows_in`, and must not be empty. The new columns are null if the key had no value, and
    may also be null for rows that are not needed. A deletion gets the identity of the object that it
    deleted."""
    first = compute.min(rows["main"]).as_py()
    keys = rows["key"].unique()
    rows = rows.append_column("key_number", compute.index_in(rows["key"], keys.sort()))
    rows = rows.append_column("is_needed", is_needed).combine_chunks()
    rows = rows.sort_by([("key_number", "ascending"), ("main", "ascending")])
    key_numbers = rows["key_number"].combine_chunks()
    is_first = pa.concat_arrays([pa.array([True]), compute.not_equal(key_numbers[1:], key_numbers[:-1])])
    existed = compute.not_equal(rows["version"], 1)
    open_keys = rows["key"].filter(compute.and_(compute.and_(is_first, existed), rows["is_needed"]))
    earlier = _newest_before(sources, open_keys.to_pylist(), first)
    outside = compute.add(compute.index_in(rows["key"], earlier["key"].combine_chunks()), len(rows))
    places = compute.if_else(is_first, outside, numbers(-1, len(rows)))
    both = pa.concat_tables([one.select([*_OF_PREVIOUS, "identity", "tombstone"]) for one in (rows, earlier)])
    had_value = compute.and_not(existed, both["tombstone"].take(places))
    before = both.take(compute.if_else(had_value, places, None))
    inherits = compute.and_(rows["tombstone"], before["main"].is_valid())
    identity = compute.if_else(inherits, before["identity"], rows["identity"])
    rows = rows.set_column(SCHEMA.get_field_index("identity"), "identity", identity)
    for name in _OF_PREVIOUS:
        rows = rows.append_column(f"before_{name}", before[name])
    return rows.sort_by([("main", "descending"), ("key_number", "descending")])


def _newest_before(sources: Sources, keys: list[bytes], revision: int) -> pa.Table:
    """The newest row of each of these sorted keys before a revision."""
    found, wanted = [], pa.array(keys, pa.binary())
    for source in reversed(range(len(sources.ranges))):
        if not keys:
            break
        if sources.ranges[source][0] >= revision or not (groups := sources.groups_with(source, keys)):
            continue
        is_small = len(groups) <= GROUPS_READ_MAX
        if is_small and not compute.any(compute.is_in(sources.column(source, "key", groups), wanted)).as_py():
            continue
        rows = _joined(sources.rows(source, partial(_is_before, wanted, revision), groups))
        found.append(sources.with_digests(source, newest_of_each(sorted_by_key([rows]))))
        done = set(found[-1]["key"].to_pylist())
        keys = [key for key in keys if key not in done]
        wanted = pa.array(keys, pa.binary())
    return _joined(found)


def _is_before(keys: pa.Array, revision: int, rows: pa.Table) -> pa.ChunkedArray:
    return compute.and_(compute.is_in(rows["key"], keys), compute.less(rows["main"], revision))


def _joined(tables: Iterable[pa.Table]) -> pa.Table:
    return pa.concat_tables(list(tables) or [SCHEMA.empty_table()])


def pair_sizes(changes: pa.Table) -> pa.ChunkedArray:
    """The bytes of each change's two values."""
    return compute.add(*(changes[name].fill_null(0).cast(pa.int64()) for name in ("size", "before_size")))


def managers_of(changes: pa.Table) -> Iterator[tuple[str | None, dict[int, str]]]:
    """For each change of `paired`, its recorded field manager, and the `possible_repeaters` with their
    names. A change across a gap has neither."""
    is_next = compute.equal(compute.subtract(changes["version"], changes["before_version"]), 1)
    olds = compute.if_else(is_next, changes["before_entries"], None)
    columns = (compute.equal(changes["version"], 1), olds, changes["entries"])
    for is_new, old, new in zip(*(one.to_pylist() for one in columns), strict=True):
        if new is None or (old is None and not is_new):
            yield None, {}
            continue
        before, after = [] if is_new else decode_entries(old), decode_entries(new)
        repeaters = {place: after[place].manager for place in possible_repeaters(before, after)}
        yield recorded_manager(before, after), repeaters
