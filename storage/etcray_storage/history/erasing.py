"""Removing values from the history's files.

1. The request is recorded in the manifest as pending. From then on it survives a crash, and queries and
   backups wait for it.
2. Each part that holds such a value is written again without it, and replaces the old one in the manifest.
   The tail is sealed first if it holds one.
3. The request is marked done. An old part is removed when the last query or backup that reads it ends.

After a crash, step 2 starts over and skips the parts that are clean. Memory holds one row group, and the keys
in the range.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.errors import StorageFullError
from etcray_storage.history import times
from etcray_storage.history.erasures import Erasure, at_position, with_logged, without_values
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.merge import KEYS_SCHEMA, newest_of_each, sorted_by_key
from etcray_storage.history.parts import row_groups
from etcray_storage.history.rewriting import mains_for, rewritten
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.history.store import HistoryStore, Snapshot
from etcray_storage.protocol.control import ErasureRecord, with_redactions, within_limit


class UnknownTimeError(Exception):
    """It is not known which revisions were written before a time."""


def request_erasure(
    store: HistoryStore, key: bytes, *, is_prefix: bool, before: int, requested_by: str, now_ms: int
) -> Erasure:
    """Record it durably; `erase_due` does the work. Raises StorageFullError."""
    with store.changing:
        erasure = Erasure(
            id=_next_id(store, now_ms),
            kind="erase",
            key=key,
            is_prefix=is_prefix,
            before=min(before, store.position + 1),
            revision=store.position,
            requested_by=requested_by,
        )
        store.amend(erasures=within_limit([*store.manifest.erasures, erasure]))
    return erasure


def adopt(
    store: HistoryStore, logged: Sequence[ErasureRecord], redacted: Collection[bytes], now_ms: int
) -> None:
    """Record the log's erasures, and redact its prefixes and those in `redacted` from now on; `erase_due`
    removes the values. Raises StorageFullError."""
    with store.changing:
        prefixes = {*redacted, *(one.key for one in logged if one.is_in_force)}
        merged = with_logged(store.manifest.erasures, logged)
        erasures = with_redactions(merged, Erasure, prefixes, store.position, _next_id(store, now_ms))
        if (erasures := at_position(within_limit(erasures), store.position)) != store.manifest.erasures:
            store.amend(erasures=erasures)


def _next_id(store: HistoryStore, now_ms: int) -> int:
    """The id of a new erasure, which is its time in microseconds. It is never before any row's time,
    which comes from a leader's clock, because `raft_log()` compares the two."""
    snapshot = store.snapshot()
    snapshot.release()
    stamps = [part.time_ms_max for part in snapshot.sealed]
    stamps += [compute.max(pa.concat_tables(snapshot.tail)["time_ms"]).as_py()] if snapshot.tail else []
    return int(max([max([now_ms, *stamps]) * 1000, *(one.id + 1 for one in snapshot.erasures)]))


def revision_at(snapshot: Snapshot, time_ms: int, now_ms: int) -> int:
    """The first revision that was written at or after this time. Raises StorageCorruptError, or
    UnknownTimeError if a wrong clock hides it."""
    timeline = snapshot.timeline(now_ms)
    if suspect := timeline.suspect_at(time_ms):
        raise UnknownTimeError(f"{suspect.reason}: give a revision instead of a time")
    return times.first_at(snapshot, timeline, time_ms)


def is_only_prefix(snapshot: Snapshot, name: bytes) -> bool:
    """Whether the history has keys that begin with this name, but none that equals it.

    A gap may hide a key of this name, which exports and backups still have. It must stay erasable beside a
    key with a longer name, so then only the keys below a slash count. Raises StorageCorruptError."""
    below = name + b"/" if snapshot.gaps and not name.endswith(b"/") else name
    return not _has_rows(snapshot, name, is_prefix=False) and _has_rows(snapshot, below, is_prefix=True)


def _has_rows(snapshot: Snapshot, key: bytes, *, is_prefix: bool) -> bool:
    keys = Erasure(id=0, kind="erase", key=key, is_prefix=is_prefix, before=0, revision=0)
    sources = [snapshot.tail, *(row_groups(Path(path), ["key"], keys) for path in snapshot.parts)]
    return any(compute.any(keys.has_keys(table)).as_py() for tables in sources for table in tables)


def due(store: HistoryStore) -> list[Erasure]:
    """The pending erasures that can run now. An erasure needs the rows that show which values were
    current."""
    return [
        one
        for one in store.manifest.erasures
        if one.state != "done" and (one.kind == "redact" or one.revision <= store.position)
    ]


def erase_due(store: HistoryStore, is_cancelled: Callable[[], bool] = lambda: False) -> None:
    """Run the due erasures. Call it on the appending thread, while no base is being built. After a
    StorageFullError or StorageCorruptError the rest stay due."""
    with store.forgetting:
        for erasure in due(store):
            _erase(store, erasure, is_cancelled)


def current_rows(snapshot: Snapshot, erasure: Erasure) -> pa.Table:
    """For each key in the erasure's range, its newest row as of the erasure's revision. The rows are in
    KEYS_SCHEMA, ordered by key."""
    newest = KEYS_SCHEMA.empty_table()
    sources = [row_groups(Path(path), KEYS_SCHEMA.names, erasure) for path in snapshot.parts]
    for tables in (*sources, (table.select(KEYS_SCHEMA.names) for table in snapshot.tail)):
        found = [
            table.filter(
                compute.and_(erasure.has_keys(table), compute.less_equal(table["main"], erasure.revision))
            )
            for table in tables
        ]
        if found:
            newest = newest_of_each(sorted_by_key([newest, *found]))
    return newest


def _erase(store: HistoryStore, erasure: Erasure, is_cancelled: Callable[[], bool]) -> None:
    snapshot = store.snapshot()
    try:
        kept = current_rows(snapshot, erasure) if erasure.kind == "erase" else KEYS_SCHEMA.empty_table()
    finally:
        snapshot.release()
    if snapshot.tail and _count(pa.concat_tables(snapshot.tail), erasure, kept):
        store.seal()
    for part in store.manifest.parts:
        if is_cancelled():
            return
        if part.first_revision < erasure.before:
            _rewrite(store, part, erasure, kept, is_cancelled)
    if not is_cancelled():
        with store.changing:
            if all(
                one.before <= erasure.before for one in _now(store, erasure)
            ):  # the log may have extended it
                store.amend(erasures=_changed(store, erasure, state="done"))


def _rewrite(
    store: HistoryStore, part: Part, erasure: Erasure, kept: pa.Table, is_cancelled: Callable[[], bool]
) -> None:
    path = store.directory / PARTS / part.name
    removed = sum(_count(rows, erasure, kept) for rows in row_groups(path, ROWS_SCHEMA.names, erasure))
    if not removed:
        return

    def erased(groups: Iterator[pa.Table]) -> Iterator[pa.Table]:
        return (without_values(rows, _mask(rows, erasure, kept)) for rows in groups)

    if (new := rewritten(store.directory, [part], erased, is_cancelled)) is None:
        return
    try:
        with store.changing:
            parts = tuple(new if one == part else one for one in store.manifest.parts)
            values = max((one.values for one in _now(store, erasure)), default=0)
            values += removed if erasure.state == "pending" else 0
            store.amend(parts=parts, erasures=_changed(store, erasure, values=values))
    except StorageFullError:
        path.with_name(new.name).unlink()
        raise


def _now(store: HistoryStore, erasure: Erasure) -> list[Erasure]:
    """The erasure's current record, if any. A redaction gets a new ID when the log has it."""
    return [
        one
        for one in store.manifest.erasures
        if one.identity == erasure.identity
        or (one.is_in_force and erasure.is_in_force and one.key == erasure.key)
    ]


def _changed(store: HistoryStore, erasure: Erasure, **fields: Any) -> tuple[Erasure, ...]:
    changed = {one: msgspec.structs.replace(one, **fields) for one in _now(store, erasure)}
    return tuple(changed.get(one, one) for one in store.manifest.erasures)


def _count(rows: pa.Table, erasure: Erasure, kept: pa.Table) -> int:
    return int(compute.sum(_mask(rows, erasure, kept), min_count=0).as_py())


def _mask(rows: pa.Table, erasure: Erasure, kept: pa.Table) -> pa.ChunkedArray:
    """The rows whose value has to go. `kept` has the rows that keep theirs, ordered by key."""
    has_value = compute.and_not(compute.is_valid(rows["value"]), rows["tombstone"])
    mask = compute.and_(erasure.covers(rows), has_value)
    if not kept.num_rows or not compute.any(mask).as_py():
        return mask
    return compute.and_not(mask, compute.equal(rows["main"], mains_for(rows, kept)).fill_null(False))
