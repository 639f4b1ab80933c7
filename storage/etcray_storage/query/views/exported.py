"""The history's tables in a stock DuckDB, over exported Parquet files, and queries about these files."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

import duckdb
import pyarrow as pa

from etcray_storage.history.prefix_gaps import PrefixGaps
from etcray_storage.history.rows import Gap
from etcray_storage.lineage import Ancestor, UnknownTime
from etcray_storage.protocol.own_keys import is_receipt_sql
from etcray_storage.query.syntax.sql_tokens import literal
from etcray_storage.query.views import schema
from etcray_storage.revisions.timeline import Suspect, Timeline

Connection: TypeAlias = duckdb.DuckDBPyConnection
DuckDbError = duckdb.Error

SIDE_TABLES: Final = ("leases", "members", "compactions", "erasures")
"""An export copies these tables as they are at its time."""
DIRECTORY_VARIABLE: Final = "export_directory"
"""A DuckDB variable that overrides the stored path, for an export that was moved."""

IS_RECEIPT: Final = is_receipt_sql("try(decode(key))")
"""A condition on the rows of the files. Those of 0.3 have receipts."""

_ERASED: Final = """WITH covered AS (
        SELECT filename, r.key, mod_revision, e.id, e.kind, e.before_revision, e.revision,
            op = 'put' AND (value IS NOT NULL OR decoded IS NOT NULL) AS has_value
        FROM (FROM rows UNION ALL BY NAME SELECT NULL::VARCHAR AS decoded WHERE false) r
        JOIN erasures e ON r.key >= e.key AND (r.key < e.range_end OR e.range_end = ''::BLOB)),
    newest AS (
        SELECT id, key, max(mod_revision) AS newest
        FROM (SELECT id, key, mod_revision FROM covered WHERE mod_revision <= revision
              UNION ALL SELECT id, key, mod_revision FROM later) GROUP BY ALL)
    SELECT DISTINCT filename, key, mod_revision FROM covered LEFT JOIN newest USING (id, key)
    WHERE has_value AND coalesce(mod_revision < before_revision, true)
        AND (kind = 'redact' OR mod_revision < newest)"""


class Contents(NamedTuple):
    """What an export has."""

    directory: Path
    files: list[str]
    """Names of files that do not overlap."""
    position: int
    gaps: list[Gap]
    """Revisions that the history lacked."""
    left_out: list[Gap]
    """Revisions that the history had, but that were not exported. If there are any, no state is known."""
    no_rows: pa.Table
    """An empty table with the columns of `schema.EXPORT_COLUMNS`."""
    sides: Mapping[str, pa.Table]
    unknown_times: Sequence[UnknownTime]
    url: str = ""
    """Where readers of the database find the files, if `directory` is only a temporary copy."""
    suspects: Sequence[Suspect] = ()
    ancestors: Sequence[Ancestor] = ()
    prefix_gaps: PrefixGaps = ()
    """Which keys lack which of the revisions in `gaps` and `left_out`; empty if all keys lack them."""


def connect(contents: Contents, database: str = ":memory:", *, copies_rows: bool = False) -> Connection:
    """A new database with the tables. It reads the files, unless it `copies_rows`. Raises DuckDbError."""
    connection = duckdb.connect(database)
    try:
        connection.execute("CREATE SCHEMA store")
        for name, table in {"store.no_rows": contents.no_rows, **contents.sides}.items():
            connection.register("given", table)
            connection.execute(f"CREATE TABLE {name} AS FROM given")
        connection.unregister("given")
        if contents.url:  # creating a view reads its files
            connection.execute(f"SET VARIABLE {DIRECTORY_VARIABLE} = {literal(_pattern(contents.directory))}")
        for statement in _statements(contents, copies_rows):
            connection.execute(statement)
    except BaseException:
        connection.close()
        raise
    return connection


def _statements(contents: Contents, copies_rows: bool) -> Iterator[str]:
    yield "ALTER TABLE store.no_rows ADD COLUMN IF NOT EXISTS time_source VARCHAR"
    rows = "FROM store.no_rows"  # it supplies the columns that older files lack
    if contents.files:
        stored = literal(contents.url or _pattern(contents.directory))
        directory = f"coalesce(getvariable('{DIRECTORY_VARIABLE}'), {stored})"
        names = ", ".join(map(literal, contents.files))
        paths = f"list_transform([{names}], lambda name: {directory} || '/' || name)"
        rows += (
            f" UNION ALL BY NAME FROM read_parquet({paths}, union_by_name = true, hive_partitioning = false)"
        )
    yield f"CREATE {'TABLE' if copies_rows else 'VIEW'} store.exported AS {rows}"
    names_wanted = schema.NAMES - schema.ROOT_ONLY - schema.NOT_EXPORTED - set(SIDE_TABLES)
    gaps = sorted([*contents.gaps, *contents.left_out])
    yield from schema.statements(
        names_wanted,
        (),
        contents.position,
        gaps,
        exported="store.exported",
        unknown_times=contents.unknown_times,
        timeline=Timeline(tuple(contents.suspects)),
        ancestors=contents.ancestors,
        prefix_gaps=contents.prefix_gaps,
    )
    if contents.left_out:
        first, last = contents.left_out[0]
        refusal = literal(
            f"this export lacks revisions {first} to {last}, so it has changes but no states: run "
            "`etcray history export` without --from to complete it"
        )
        yield f"CREATE OR REPLACE MACRO store.known_revision(r) AS error({refusal})::BIGINT"
        yield f"CREATE OR REPLACE MACRO store.known_time_revision(r, ms) AS error({refusal})::BIGINT"
        yield "CREATE OR REPLACE VIEW kv AS FROM kv_at(1)"


def _pattern(path: Path) -> str:
    """DuckDB takes every path as a glob."""
    return re.sub(r"[*?\[]", r"[\g<0>]", str(path))


@contextmanager
def _over(paths: Sequence[Path], **tables: pa.Table) -> Iterator[Connection]:
    """A connection with the view `rows` over these files, and with these tables."""
    with duckdb.connect(":memory:") as connection:
        listed = ", ".join(literal(_pattern(path)) for path in paths)
        options = "union_by_name = true, hive_partitioning = false, filename = true"
        connection.execute(f"CREATE VIEW rows AS FROM read_parquet([{listed}], {options})")
        for name, table in tables.items():
            connection.register(name, table)
        yield connection


def query(paths: Sequence[Path], sql: str, parameters: Sequence[object], **tables: pa.Table) -> pa.Table:
    """A query over the `rows` of these files, and these tables. Raises DuckDbError."""
    with _over(paths, **tables) as connection:
        return connection.sql(sql, params=list(parameters) or None).to_arrow_table()


def erased_rows(paths: Sequence[Path], erasures: pa.Table, later: pa.Table) -> pa.Table:
    """The filename, key and mod_revision of the rows whose values these erasures remove. `later` lists rows
    that the files may lack, up to each erasure's revision: the erasure's id, the key and the mod_revision."""
    return query(paths, _ERASED, (), erasures=erasures, later=later)
