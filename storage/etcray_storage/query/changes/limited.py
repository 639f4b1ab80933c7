"""Finds the rows that `kubernetes_history` returns when it is ordered by revision or time, and limited.

DuckDB would pair all values before it applies the limit. So the pieces are searched in the statement's order.
Conditions on what the digests know choose candidates, and the view itself then checks these in small batches.
The statement runs unchanged, over only the rows that passed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.history.merge import spans
from etcray_storage.kubernetes.digest import decode_identity, is_namespace
from etcray_storage.protocol.limits import MIB
from etcray_storage.query.changes.pieces import managers_of, mapped, pair_sizes, paired, pieces, rows_in
from etcray_storage.query.changes.sources import Sources, numbers
from etcray_storage.query.views.kubernetes_view import NAME

CHECKED_ROWS_MAX: Final = 2_048
CHECKED_BYTES_MAX: Final = 8 * MIB
"""These limit the candidates that the view checks at once."""
TIES_MAX: Final = 10_000
"""The search gives up if more rows than this share the last place."""

CHEAP_COLUMNS: Final = frozenset({
    "key", "key_text", "kind", "namespace", "name", "op", "mod_revision", "version", "committed_at",
    "field_manager",
})  # fmt: skip
CANDIDATES: Final = f"""(SELECT *, {NAME} AS name FROM (
    SELECT number, is_unsure, key, try(decode(key)) AS key_text, kind, namespace, main AS mod_revision,
        version, if(tombstone, 'delete', 'put') AS op, make_timestamptz(time_ms * 1000) AS committed_at,
        unnest(managers) AS field_manager FROM wanted))"""
"""The CHEAP_COLUMNS of the table `wanted`, with a row for each manager that a change may have."""

_KEPT: Final = ["key", "main", "before_main", "time_ms", "source", "before_source", "is_unsure"]


class Limited(NamedTuple):
    rows: int
    column: str
    """The order is by `main` or by `time_ms`."""
    is_descending: bool
    first: int
    last: int
    needs_managers: bool
    choose: Callable[[pa.Table], pa.ChunkedArray]
    """Given the table `wanted`, this returns the sorted numbers of the CANDIDATES that may match."""
    check: Callable[[Sequence[str], pa.Table], pa.Table]
    """Given parts and pairs, this returns the key and the revision of those that match."""


def limited_pairs(sources: Sources, asked: Limited) -> tuple[list[str], pa.Table] | None:
    """The parts and the changes that the statement needs. None if it has to run over everything."""
    found: list[pa.Table] = []
    count, border = 0, None
    is_within = compute.greater_equal if asked.is_descending else compute.less_equal
    for whole in _batches(sources, asked):
        batch = whole if border is None else whole.filter(is_within(whole[asked.column], border))
        if len(batch):
            matching = set(_identifiers(asked.check(_parts_of(sources, batch), batch)))
            found.append(batch.filter(pa.array([one in matching for one in _identifiers(batch)])))
            count += len(found[-1])
        if count >= asked.rows:
            border = pa.concat_tables(found)[asked.column][asked.rows - 1]
            if not is_within(whole[asked.column][-1], border).as_py():
                break
        if count > asked.rows + TIES_MAX:
            return None
    if not found:
        return [], pa.schema(
            {"key": pa.binary(), "main": pa.int64(), "before_main": pa.int64()}
        ).empty_table()
    pairs = pa.concat_tables(found)
    pairs = pairs if border is None else pairs.filter(is_within(pairs[asked.column], border))
    return _parts_of(sources, pairs), pairs


def _identifiers(rows: pa.Table) -> Iterator[tuple[bytes, int]]:
    return zip(rows[0].to_pylist(), rows[1].to_pylist(), strict=True)


def _parts_of(sources: Sources, pairs: pa.Table) -> list[str]:
    """Return the parts that these changes need. All are needed if a value is unreadable, because the view
    then takes its kind from the key's newest value, which may be in any part."""
    if compute.any(pairs["is_unsure"]).as_py():
        return sources.run.parts
    needed = {*pairs["source"].to_pylist(), *pairs["before_source"].to_pylist()}
    return [path for source, path in enumerate(sources.run.parts) if source in needed]


def _batches(sources: Sources, asked: Limited) -> Iterator[pa.Table]:
    """The candidates in the statement's order, in batches that grow."""
    newest_first, size = pieces(sources, asked.first, asked.last), asked.rows + 1
    for piece in newest_first if asked.is_descending else reversed(list(newest_first)):
        if not len(rows := rows_in(sources, piece)):
            continue
        changes = paired(sources, rows, compute.or_(rows["identity"].is_valid(), rows["tombstone"]))
        kinds = mapped(changes["identity"], lambda one: one and decode_identity(one).kind.name, pa.string())
        is_erased = compute.if_else(changes["tombstone"], changes["before_size"], changes["size"]).is_null()
        is_unsure = compute.coalesce(compute.equal(kinds, ""), is_erased)
        changes = changes.append_column("kind", kinds).append_column("is_unsure", is_unsure)
        if not len(changes := changes.filter(compute.or_(kinds.is_valid(), is_unsure))):
            continue
        chosen = asked.choose(_wanted(changes, asked.needs_managers))
        changes = changes.take(chosen if asked.is_descending else chosen.sort("descending"))
        while len(changes):
            _, count = next(spans(pair_sizes(changes[:CHECKED_ROWS_MAX]), size, CHECKED_BYTES_MAX))
            yield changes[:count].select(_KEPT)
            changes, size = changes[count:], min(4 * size, CHECKED_ROWS_MAX)


def _wanted(changes: pa.Table, needs_managers: bool) -> pa.Table:
    def namespace_of(encoded: bytes | None) -> str | None:
        identity = None if encoded is None else decode_identity(encoded)
        return None if identity is None or is_namespace(identity.kind) else identity.namespace or None

    names = pa.list_(pa.string())
    if needs_managers:
        managers = pa.array([[one, *others.values()] for one, others in managers_of(changes)], names)
    else:
        managers = pa.repeat(pa.scalar([None], names), len(changes))
    return (
        changes.select(["key", "main", "version", "tombstone", "time_ms", "kind", "is_unsure"])
        .append_column("number", numbers(0, len(changes)))
        .append_column("namespace", mapped(changes["identity"], namespace_of, pa.string()))
        .append_column("managers", managers)
    )
