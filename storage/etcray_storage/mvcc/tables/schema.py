"""The tables, and the SQL statements that select revisions and items from them.

Rules for this file: no primary key, no index, no UPDATE, DELETE or ALTER (DuckDB's known WAL replay bugs
involve these), and all tables are created before the file is published. The row with the higher row id wins:
rows are only ever appended, so row ids give the order in which they were written.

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

from etcray_storage.errors import DataDirectoryError, StorageCorruptError
from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.rows import RevisionRow, StateItem
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import Index, Membership, Term

FORMAT_VERSION: Final = 2
"""2: `items` may hold members and the state hash, and `meta` has the membership as of its applied index.
Files of version 1 are read as they are. `value_sizes` needs no new version: earlier ones ignore it."""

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
"""The tables as earlier releases created them."""

REVISION_COLUMNS: Final = ", ".join(RevisionRow._fields)

REVISIONS: Final = f"SELECT {REVISION_COLUMNS} FROM revisions WHERE"
"""Selects rows in order; append a condition."""

SIZED: Final = """(
    SELECT revisions.rowid AS rowid, main, sub, key, create_revision, version, lease, tombstone, size
    FROM revisions POSITIONAL JOIN value_sizes)"""
"""The revisions with the size of each value in place of the value."""

WITHOUT_VALUES: Final = f"SELECT main, sub, key, create_revision, version, lease, size FROM {SIZED}"
"""This selects all rows in order, without their values."""

EVENTS: Final = f"{REVISIONS} main BETWEEN ? AND ?"
"""`events_of` adds the condition on keys."""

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


_GROUPED_KEY_BYTES_MAX: Final = 512
"""Longer keys are grouped by their length and SHA-256."""
_GROUP_BYTES: Final = 96
"""DuckDB's approximate overhead for each group."""
_GROUPS_BYTES_MAX: Final = 32 * MIB
"""The keys are grouped in parts of this size."""

_GROUPED_KEY: Final = f"""octet_length(key),
    CASE WHEN octet_length(key) <= {_GROUPED_KEY_BYTES_MAX} THEN key ELSE unhex(sha256(key)) END"""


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
    """SQL that selects, in order, the rows up to revision `through` that a compaction at `compact_revision`
    leaves. `through` must be written already, and not below `compact_revision`. The SQL is valid only on
    `engine`."""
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
    return _newest_rows(engine, "revisions", _GROUPED_KEY, among, keep, newer)


def is_newest(engine: Engine, revision: int) -> str:
    """The SQL condition that a row is its key's newest and not a tombstone. `revision` is the last written
    revision. The condition is valid only on `engine`, for `revisions` and `value_sizes`."""
    among = f"main <= {revision}"
    return _newest_rows(engine, "revisions", _GROUPED_KEY, among, "NOT arg_max(tombstone, rowid)")


def current_items(engine: Engine, applied_index: Index) -> str:
    """SQL that selects, in order, each item's newest row as of `applied_index`, without removed items. It is
    valid only on `engine`."""
    among, keep = f"applied_index <= {applied_index}", "NOT arg_max(removed, rowid)"
    newest = _newest_rows(engine, "items", f"part, {_GROUPED_KEY}", among, keep)
    return f"SELECT part, key, value, removed, applied_index FROM items WHERE {newest}"


def _newest_rows(engine: Engine, table: str, group: str, among: str, keep: str, also: str = "false") -> str:
    """Among the rows that match `among`, find each group's newest row if it matches `keep`, and all rows that
    match `also`. Returns a bit-mask condition for them, valid on this connection."""
    ((rows,),) = engine.query(f"SELECT count(*) FROM {table}")
    if not rows:
        return "false"
    bits, found = f"getvariable('{table}')", "getvariable('found')"
    parts = _parts(engine, table, among, rows)
    places = [f"SELECT rowid AS place FROM {table} WHERE {also}"] + [
        f"""SELECT max(rowid) AS place FROM {table} WHERE {among} AND hash(key) % {parts} = {part}
            GROUP BY {group} HAVING {keep}"""
        for part in range(parts)
    ]
    engine.query(f"SET VARIABLE {table} = NULL::BIT")
    for some in places:
        engine.query(f"SET VARIABLE found = (SELECT bitstring_agg(place, 0, {rows}) FROM ({some}))")
        engine.query(f"SET VARIABLE {table} = coalesce({bits} | {found}, {bits}, {found})")
    return f"CASE WHEN rowid < {rows} THEN get_bit({bits}, rowid::INTEGER) = 1 ELSE false END"


def _parts(engine: Engine, table: str, among: str, rows: int) -> int:
    """Into how many parts the keys of these rows are divided, so that the groups of each fit into memory."""
    if rows * (_GROUP_BYTES + _GROUPED_KEY_BYTES_MAX) <= _GROUPS_BYTES_MAX:
        return 1
    size = f"{_GROUP_BYTES} + avg(least(octet_length(key), {_GROUPED_KEY_BYTES_MAX}))"
    ((total,),) = engine.query(f"SELECT approx_count_distinct(key) * ({size}) FROM {table} WHERE {among}")
    return int(total or 0) // _GROUPS_BYTES_MAX + 1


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
    """The revision from which the tables have every row: the compact revision in their first meta row, since
    no row is removed from a file."""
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
