"""Reading a backup's rows for a restore, when some values were erased or redacted and are NULL."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pyarrow as pa

from etcray_storage.files.engine import Engine
from etcray_storage.history.erasures import Erasure
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.parts import quoted_list
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.mvcc.rows import RevisionRow


def keys_without_value(
    directory: Path, parts: Sequence[Part], values: Sequence[Part], revision: int
) -> tuple[bytes, ...]:
    """The keys that existed at the revision, and whose values are neither in `parts` nor in `values`."""
    if not parts:
        return ()
    rows = f"{_read(directory, parts)} WHERE main <= {revision}"
    query = f"""SELECT key
        FROM (SELECT key, max(main) AS main FROM {rows} AND value IS NULL GROUP BY key) gone
        ANTI JOIN (SELECT key, main FROM {rows}) later ON later.key = gone.key AND later.main > gone.main"""
    if values:
        query += (
            f" ANTI JOIN {_read(directory, values)} kept ON kept.key = gone.key AND kept.main = gone.main"
        )
    with closing(Engine.open(None)) as engine:
        return tuple(key for batch in engine.query_batches(f"{query} ORDER BY key") for (key,) in batch)


def keys_erased_later(
    directory: Path, parts: Sequence[Part], later: Sequence[Part], erasures: Sequence[Erasure], revision: int
) -> tuple[bytes, ...]:
    """The keys whose values at the revision one of the erasures has removed since. `parts` have the state at
    the revision, and `later` show which keys changed between it and an erasure."""
    if not (parts and later and erasures):
        return ()
    ranges = ", ".join(
        f"(unhex('{one.key.hex()}'), unhex('{one.range_end.hex()}'), {one.before}, {one.revision})"
        for one in erasures
    )
    query = f"""SELECT DISTINCT key
        FROM (SELECT key, max(main) AS written FROM {_read(directory, parts)} WHERE main <= {revision}
              GROUP BY key HAVING NOT arg_max(tombstone, main))
        JOIN (SELECT key, min(main) AS replaced FROM {_read(directory, later)} WHERE main > {revision}
              GROUP BY key) USING (key)
        JOIN (VALUES {ranges}) erasures(first_key, end_key, below, through)
            ON key >= first_key AND (key < end_key OR end_key = ''::BLOB)
            AND written < below AND replaced <= through"""
    with closing(Engine.open(None)) as engine:
        return tuple(key for batch in engine.query_batches(query) for (key,) in batch)


def restorable_rows(directory: Path, part: Part, values: Sequence[Part], revision: int) -> str:
    """A query for the part's rows up to the revision, with redacted values filled in. Values that are gone
    are empty: the caller has to drop their rows."""
    source, value = f"{_read(directory, [part])} part", "coalesce(part.value, ''::BLOB)"
    if values:
        kept = f"""SELECT DISTINCT ON (key, main) key, main, value FROM {_read(directory, values)}
            WHERE main <= {part.last_revision} AND main >= {part.first_revision}"""
        source += f" LEFT JOIN ({kept}) kept USING (key, main)"
        value = "coalesce(part.value, kept.value, ''::BLOB)"
    columns = ", ".join(f"{value} AS value" if name == "value" else name for name in RevisionRow._fields)
    return f"SELECT {columns} FROM {source} WHERE main <= {revision}"


def deletions(keys: Sequence[bytes], revision: int, time_ms: int) -> pa.Table:
    """The rows of a revision that deletes these keys."""
    rows = [RevisionRow(revision, sub, key, b"", 0, 0, 0, True, time_ms, "") for sub, key in enumerate(keys)]
    return pa.Table.from_pylist([row._asdict() for row in rows], ROWS_SCHEMA)


def _read(directory: Path, parts: Sequence[Part]) -> str:
    paths = quoted_list([str(directory / PARTS / part.name) for part in parts])
    return f"read_parquet({paths}, hive_partitioning = false)"
