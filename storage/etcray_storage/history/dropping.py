"""Carries out retention: finds the horizons that the limits ask for, and writes the parts that result.

A *sweep* advances the horizons. It reads the keys that changed between the old and the new ones, and drops
their earlier rows, and their deletions before the horizon. A row that stays keeps its place, so parts still
follow each other in time. Only a part that loses a row is written again, and one that loses all is removed.
The revision of a horizon keeps its deletions, because a lookup by time needs a row there.

Sweeps leave small parts, and seal small tails. `Merging` joins them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.history import horizons, retention, times
from etcray_storage.history.horizons import Horizon, Horizons, horizon_of, horizons_of
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.merge import (
    KEYS_SCHEMA,
    in_groups_by_key,
    newest_of_each,
    row_sizes,
    sorted_by_key,
    uncompressed_bytes,
)
from etcray_storage.history.parts import row_groups
from etcray_storage.history.retention import Retention, Span
from etcray_storage.history.rewriting import between_keys, check_intact, mains_for, rewritten
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.lineage import IMPORT_MARKER
from etcray_storage.protocol.limits import HISTORY_MERGE_BYTES, HISTORY_MERGE_PARTS, HISTORY_TAIL_ROWS_MAX
from etcray_storage.revisions.timeline import timeline_of

_FIRST_CHANGE: Final = 2
"""A horizon up to this revision would drop nothing."""


class Replacement(NamedTuple):
    """New files that no manifest lists yet, and what they replace."""

    old: tuple[Part, ...]
    """The first parts of the history."""
    new: tuple[Part, ...]
    swept: Horizons

    def discard(self, directory: Path) -> None:
        for part in set(self.new) - set(self.old):
            (directory / PARTS / part.name).unlink(missing_ok=True)


def wanted_horizons(
    history: times.History, swept: Horizons, limits: Retention, now_ms: int, uptime: Sequence[Span]
) -> Horizons:
    """The horizons that the limits ask for, or those in `swept` if they are later. Raises
    StorageCorruptError."""
    general = 0
    if limits.revisions is not None:
        general = retention.horizon_by_count(limits.revisions, history.position)
    if limits.bytes is not None:
        general = max(general, _horizon_by_size(history, limits.bytes, horizon_of(swept, b"")))

    @cache
    def horizon(age_seconds: int | None) -> int:
        if age_seconds is None:
            return _newest_with_rows(history, general)
        stretches = history.stretches()
        timeline = timeline_of(stretches, now_ms)
        dated = list(map(timeline.dated, stretches))
        limit_ms = retention.expiry_ms(dated, age_seconds * 1000, now_ms, uptime)
        return _newest_with_rows(history, max(general, times.first_at(history, timeline, limit_ms) - 1))

    own = [Horizon(prefix.encode(), 0 if age is None else horizon(age)) for prefix, age in limits.prefixes]
    return horizons.combined(max, swept, (Horizon(b"", horizon(limits.age_seconds)), *sorted(own)))


def _newest_with_rows(history: times.History, revision: int) -> int:
    """The newest revision up to this one that has a row; 0 if it is the first change."""
    parts = zip(history.parts, history.sealed, strict=True)
    sources = [row_groups(Path(path), ["main"]) for path, part in parts if part.first_revision <= revision]
    has_tail = history.tail and history.tail[0]["main"][0].as_py() <= revision
    for tables in [[pa.concat_tables(history.tail)]] if has_tail else reversed(sources):
        mains = (one["main"].filter(compute.less_equal(one["main"], revision)) for one in tables)
        if newest := max((compute.max(one).as_py() or 0 for one in mains), default=0):
            return newest if newest > _FIRST_CHANGE else 0
    return 0


def _horizon_by_size(history: times.History, limit: int, horizon: int) -> int:
    """An estimate that takes every row after `horizon` for droppable. The next step corrects it."""
    size = sum(part.bytes for part in history.sealed)
    if size <= limit:
        return 0
    parts = zip(history.parts, history.sealed, strict=True)
    later = [(path, part) for path, part in parts if part.last_revision > horizon]
    sizes = [
        part.bytes if part.first_revision > horizon else _growth(path, part, horizon)[1][-1].as_py()
        for path, part in later
    ]
    if not (excess := retention.bytes_to_drop(limit, size, sum(sizes))):
        return 0
    for (path, part), droppable in zip(later, sizes, strict=True):
        if excess < droppable:
            mains, totals = _growth(path, part, horizon)
            place = compute.index(compute.greater_equal(totals, excess), True).as_py()
            return int(mains[place].as_py())
        if not (excess := excess - droppable):
            return part.last_revision
    return later[-1][1].last_revision


def _growth(path: str, part: Part, horizon: int) -> tuple[pa.ChunkedArray, pa.ChunkedArray]:
    """The revisions of a part's rows in order, and the part's bytes from `horizon` up to each of them."""
    groups = row_groups(Path(path), ["key", "main", "value"])
    rows = pa.concat_tables(pa.table({"main": one["main"], "size": row_sizes(one)}) for one in groups)
    rows = rows.sort_by("main")
    sizes = compute.add(rows["size"], 1.0)
    later = compute.if_else(compute.greater(rows["main"], horizon), sizes, 0.0)
    scale = part.bytes / compute.sum(sizes).as_py()
    return rows["main"], compute.multiply(compute.cumulative_sum(later), scale)


def sweep(
    directory: Path,
    parts: tuple[Part, ...],
    swept: Horizons,
    wanted: Horizons,
    is_cancelled: Callable[[], bool],
) -> Replacement:
    """Advance the horizons towards `wanted`, as far as the limits of one sweep allow. The caller discards the
    result if it was cancelled. Raises StorageCorruptError or StorageFullError."""
    changed, reached = _keys_to_thin(directory, parts, swept, wanted)
    is_gone = compute.and_(
        changed["tombstone"], compute.less(changed["main"], horizons_of(_of_rows(reached), changed["key"]))
    )
    kept = _Kept(
        pa.table({"key": changed["key"], "main": compute.add(changed["main"], is_gone.cast("int64"))})
    )
    done = Replacement((), (), reached)
    try:
        for part in parts:
            if part.first_revision > horizons.latest(reached) or is_cancelled():
                break
            new = _thinned(directory, part, kept, is_cancelled)
            done = done._replace(old=(*done.old, part), new=(*done.new, *filter(None, [new])))
    except BaseException:
        done.discard(directory)
        raise
    return done


def _of_rows(of_keys: Horizons) -> Horizons:
    """The rows of the import marker tell which states never existed, so they stay as long as any others."""
    marker = Horizon(IMPORT_MARKER, horizons.earliest(of_keys))
    return tuple(sorted([*(one for one in of_keys if one.prefix != IMPORT_MARKER), marker]))


def _keys_to_thin(
    directory: Path, parts: Sequence[Part], swept: Horizons, wanted: Horizons
) -> tuple[pa.Table, Horizons]:
    """The newest row of each key between its old and its new horizon, in KEYS_SCHEMA, and these new horizons.
    They fall short of `wanted` if the keys would take too much memory, or come from too many parts."""
    old, new = _of_rows(swept), _of_rows(wanted)
    spans = {(horizon_of(old, prefix), horizon_of(new, prefix)) for prefix, _ in (*old, *new)}
    spans = {(first, last) for first, last in spans if first < last}
    between = [
        part
        for part in parts
        if any(first <= part.last_revision and part.first_revision <= last for first, last in spans)
    ]
    newest, through = KEYS_SCHEMA.empty_table(), parts[-1].last_revision
    for count, part in enumerate(between):
        if count > 1 and (count >= HISTORY_MERGE_PARTS or newest.nbytes > HISTORY_MERGE_BYTES):
            through = between[count - 1].last_revision
            break
        check_intact(directory, part)  # a damaged key would drop the rows of another
        found = []
        for rows in row_groups(directory / PARTS / part.name, KEYS_SCHEMA.names):
            first, last = horizons_of(old, rows["key"]), horizons_of(new, rows["key"])
            is_between = compute.and_(
                compute.greater_equal(rows["main"], first), compute.less_equal(rows["main"], last)
            )
            found.append(newest_of_each(rows.filter(is_between)))
        newest = newest_of_each(sorted_by_key([newest, *found]))
    return newest, horizons.combined(max, swept, horizons.cut_at(wanted, through))


class _Kept:
    """For some keys, the revision from which their rows stay."""

    def __init__(self, mains: pa.Table) -> None:
        self._mains: Final = mains

    def overlaps(self, start: bytes, end: bytes) -> bool:
        return bool(between_keys(self._mains, start, end).num_rows)

    def drops(self, rows: pa.Table) -> pa.ChunkedArray:
        return compute.less(rows["main"], mains_for(rows, self._mains)).fill_null(False)

    def rows_of(self, groups: Iterator[pa.Table]) -> Iterator[pa.Table]:
        return (rows.filter(compute.invert(self.drops(rows))) for rows in groups)


def _thinned(directory: Path, part: Part, kept: _Kept, is_cancelled: Callable[[], bool]) -> Part | None:
    """The part itself if it loses no row, and None if it loses all."""
    groups = row_groups(directory / PARTS / part.name, ["key", "main"], kept)
    dropped = sum(compute.sum(kept.drops(rows)).as_py() for rows in groups)
    if dropped == part.rows:
        check_intact(directory, part)
        return None
    return rewritten(directory, [part], kept.rows_of, is_cancelled) if dropped else part


class Merging:
    """Joins small neighbours. It remembers the sizes of parts, so a check that finds none reads no file."""

    def __init__(self, directory: Path) -> None:
        self._directory: Final = directory
        self._shares: dict[Part, float] = {}

    def merged(
        self, parts: tuple[Part, ...], swept: Horizons, is_cancelled: Callable[[], bool]
    ) -> Replacement | None:
        """The next merge, if one is due. Raises StorageCorruptError or StorageFullError."""
        self._shares = {part: self._shares.get(part) or self._share(part) for part in parts}
        if (run := retention.run_to_merge(list(self._shares.values()))) is None:
            return None
        new = rewritten(self._directory, parts[run], _in_order, is_cancelled)
        return None if new is None else Replacement(parts[: run.stop], (*parts[: run.start], new), swept)

    def _share(self, part: Part) -> float:
        size = uncompressed_bytes(self._directory / PARTS / part.name)
        return max(part.rows / HISTORY_TAIL_ROWS_MAX, size / HISTORY_MERGE_BYTES)


def _in_order(groups: Iterator[pa.Table]) -> Iterator[pa.Table]:
    return in_groups_by_key([ROWS_SCHEMA.empty_table(), *groups])
