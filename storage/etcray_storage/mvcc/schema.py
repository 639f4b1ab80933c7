"""The tables, and the SQL statements that select revisions and items from them.

Rules for this file: no primary key, no index, no UPDATE, DELETE or ALTER (DuckDB's known faults in
replaying a WAL live there), and all tables are created before the file counts. What is newer wins, and
*newer* is the row id: rows are only ever appended, so it is the order in which they were written.

`revisions` is ordered by (main, sub), always, and rewrites keep the order. That is what makes an old
revision cheap to find without an index: a row group's smallest and largest `main` rule out nearly all
of the file.

Tables may be many times larger than DuckDB's memory, so every statement over all rows is a plain scan, which
gives them in their order and holds none. `rowid IN (SELECT max(rowid) ... GROUP BY key)` would be a join:
DuckDB decides which side of it is kept in memory, and that has been the one with the values. The newest rows
are found first, by their keys alone, and remembered as one bit for each row (`_newest_rows`).

`layout` chooses the compression, and describes `value_sizes`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa

from etcray_storage.engine import Engine
from etcray_storage.errors import DataDirectoryError, StorageCorruptError, StorageMemoryError
from etcray_storage.mvcc.rows import RevisionRow, StateItem
from etcray_storage.types import Index, Membership, Term

FORMAT_VERSION: Final = 2
"""2: `items` may hold members and the state hash, and `meta` has the membership as of its applied index.
Files of version 1 are read as they are. `value_sizes` needs no new version: see `layout`."""

CREATE_SIZES: Final = "CREATE TABLE value_sizes (size INTEGER)"

CREATE_TABLES: Final = (
    """CREATE TABLE revisions (
        main BIGINT, sub INTEGER, key BLOB, value BLOB, create_revision BIGINT, version BIGINT, lease BIGINT,
        tombstone BOOLEAN, time_ms BIGINT, author VARCHAR USING COMPRESSION dict_fsst)""",
    CREATE_SIZES,
    "CREATE TABLE items (part VARCHAR, key BLOB, value BLOB, removed BOOLEAN, applied_index UBIGINT)",
    """CREATE TABLE meta (
        format_version INTEGER, applied_index UBIGINT, applied_term UBIGINT, revision BIGINT,
        compact_revision BIGINT, membership BLOB)""",
)

CREATE_COMPRESSED_TABLES: Final = (
    CREATE_TABLES[0].replace("value BLOB", "value BLOB USING COMPRESSION zstd"),
    *CREATE_TABLES[1:],
)
"""As earlier versions created them."""

REVISION_COLUMNS: Final = ", ".join(RevisionRow._fields)

REVISIONS: Final = f"SELECT {REVISION_COLUMNS} FROM revisions WHERE"
"""In order. A condition follows."""

SIZED: Final = """(
    SELECT revisions.rowid AS rowid, main, sub, key, create_revision, version, lease, tombstone, size
    FROM revisions POSITIONAL JOIN value_sizes)"""
"""The revisions with the size of each value in place of the value."""

WITHOUT_VALUES: Final = f"SELECT main, sub, key, create_revision, version, lease, size FROM {SIZED}"
"""All rows, in order."""

EVENTS: Final = f"{REVISIONS} main BETWEEN ? AND ?"
"""Narrowed to keys by `events_of`."""

REVISIONS_ARROW: Final = pa.schema(
    [
        ("main", pa.int64()),
        ("sub", pa.int32()),
        ("key", pa.binary()),
        ("value", pa.binary()),
        ("create_revision", pa.int64()),
        ("version", pa.int64()),
        ("lease", pa.int64()),
        ("tombstone", pa.bool_()),
        ("time_ms", pa.int64()),
        ("author", pa.string()),
    ]
)


_PARTS_MAX: Final = 4_096
"""Into so many parts the keys are divided at most: more than 64 kB of memory each need then."""


ITEMS_ARROW: Final = pa.schema(
    [
        ("part", pa.string()),
        ("key", pa.binary()),
        ("value", pa.binary()),
        ("removed", pa.bool_()),
        ("applied_index", pa.uint64()),
    ]
)


class Meta(NamedTuple):
    """What the tables hold: the newest row of `meta`, written in the transaction that it describes."""

    applied_index: Index
    applied_term: Term
    revision: int
    compact_revision: int
    membership: Membership


EMPTY: Final = Meta(Index(0), Term(0), 1, -1, Membership())
"""A store before its first entry. etcd's revision starts at 1."""

_encode_membership = msgspec.msgpack.Encoder().encode
_decode_membership = msgspec.msgpack.Decoder(Membership).decode


def needed_revisions(engine: Engine, compact_revision: int, through: int) -> str:
    """Select the rows of revisions up to `through` that a compaction at this revision leaves, in order.
    `through` is written, and not below the compact revision. To be run on this connection."""
    return f"{REVISIONS} {is_needed(engine, compact_revision, through)}"


def is_needed(engine: Engine, compact_revision: int, through: int) -> str:
    """The condition of `needed_revisions`.

    Below the compact revision each key keeps its newest row, because a read at that revision still finds it.
    A deleted key keeps nothing, except when its tombstone *is* the compact revision: a watcher may
    start there and must see the deletion (etcd lost such events, issues 18089 and 19179).
    """
    if compact_revision < 0:
        return f"main <= {through}"
    among, keep = (
        f"main <= {compact_revision}",
        f"NOT arg_max(tombstone, rowid) OR max(main) = {compact_revision}",
    )
    newer = f"main > {compact_revision} AND main <= {through}"
    return _newest_rows(engine, "revisions", "key", among, keep, newer)


def is_newest(engine: Engine, revision: int) -> str:
    """The condition that a row is its key's newest and no tombstone. `revision` is the last that is written.
    It holds on this connection, for `revisions` and `value_sizes`."""
    return _newest_rows(engine, "revisions", "key", f"main <= {revision}", "NOT arg_max(tombstone, rowid)")


def current_items(engine: Engine, applied_index: Index) -> str:
    """Select the newest row of each item as of an applied index, but not of one that is removed, in order. To
    be run on this connection."""
    among, keep = f"applied_index <= {applied_index}", "NOT arg_max(removed, rowid)"
    newest = _newest_rows(engine, "items", "part, key", among, keep)
    return f"SELECT part, key, value, removed, applied_index FROM items WHERE {newest}"


def _newest_rows(engine: Engine, table: str, key: str, among: str, keep: str, also: str = "false") -> str:
    """Find the newest row for each key in those rows that are `among`, if it is to `keep`, and all rows that
    are `also` wanted. Returns the condition that these meet on this connection: a look at one bit.

    The keys are grouped all at once if there is memory for it, or else in ever smaller parts."""
    ((rows,),) = engine.query(f"SELECT count(*) FROM {table}")
    if not rows:
        return "false"
    bits, found = f"getvariable('{table}')", "getvariable('found')"
    parts = 1
    while True:
        places = [f"SELECT rowid AS place FROM {table} WHERE {also}"] + [
            f"""SELECT max(rowid) AS place FROM {table} WHERE {among} AND hash({key}) % {parts} = {part}
                GROUP BY {key} HAVING {keep}"""
            for part in range(parts)
        ]
        try:
            engine.execute(f"SET VARIABLE {table} = NULL::BIT")
            for some in places:
                engine.execute(f"SET VARIABLE found = (SELECT bitstring_agg(place, 0, {rows}) FROM ({some}))")
                engine.execute(f"SET VARIABLE {table} = coalesce({bits} | {found}, {bits}, {found})")
            return f"CASE WHEN rowid < {rows} THEN get_bit({bits}, rowid::INTEGER) = 1 ELSE false END"
        except StorageMemoryError:
            if parts >= _PARTS_MAX:
                raise
            parts *= 8


def events_of(key: bytes, range_end: bytes, first: int, last: int) -> tuple[str, list[object]]:
    """The statement for the rows of a range of keys in a range of revisions, and its parameters."""
    if not range_end:
        return f"{EVENTS} AND key = ?", [first, last, key]
    if range_end == b"\0":
        return (EVENTS, [first, last]) if key <= b"\0" else (f"{EVENTS} AND key >= ?", [first, last, key])
    return f"{EVENTS} AND key >= ? AND key < ?", [first, last, key, range_end]


def insert_items(engine: Engine, items: Sequence[StateItem], applied_index: Index) -> None:
    if not items:
        return
    engine.append("items", [(i.part, i.key, i.value, i.value is None, applied_index) for i in items])


def insert_meta(engine: Engine, meta: Meta) -> None:
    engine.execute(
        "INSERT INTO meta VALUES (?, ?, ?, ?, ?, ?)",
        [FORMAT_VERSION, *meta[:4], _encode_membership(meta.membership)],
    )


def read_complete_from(engine: Engine) -> int:
    """From which revision on every row is in these tables. Their first meta row says at which revision they
    were compacted when they were made; no row has gone since."""
    ((compact_revision,),) = engine.query(
        "SELECT compact_revision FROM meta WHERE rowid = (SELECT min(rowid) FROM meta)"
    )
    return max(int(compact_revision), 1)


def read_meta(engine: Engine) -> Meta:
    """The newest row. Raises DataDirectoryError for a newer format, StorageCorruptError without one."""
    found = engine.query(
        """SELECT format_version, applied_index, applied_term, revision, compact_revision, membership
           FROM meta WHERE rowid = (SELECT max(rowid) FROM meta)"""
    )
    if not found:
        raise StorageCorruptError("the tables have no meta row: rebuild this member from its peers")
    version, index, term, revision, compact_revision, membership = found[0]
    if version > FORMAT_VERSION:
        raise DataDirectoryError(
            f"the tables have format {version}, this version reads up to {FORMAT_VERSION}: "
            "start a newer version of etcray"
        )
    return Meta(Index(index), Term(term), revision, compact_revision, _decode_membership(membership))
