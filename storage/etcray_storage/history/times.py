"""Reads the times of rows as the stretches that `etcray_storage.revisions.timeline` works on."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from heapq import nlargest
from itertools import pairwise
from pathlib import Path
from typing import Final, Protocol

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.errors import StorageCorruptError
from etcray_storage.history.manifest import Part
from etcray_storage.history.parts import row_groups
from etcray_storage.mvcc.rows import LATE_AUTHOR
from etcray_storage.revisions.timeline import Stretch, Timeline

PAUSES_MAX: Final = 32
"""The rows of one file are split at every step back, around late revisions, and at this many of their longest
pauses."""

COLUMNS: Final = ["main", "time_ms"]
WITH_AUTHORS: Final = [*COLUMNS, "author"]


class History(Protocol):
    """The part of `store.Snapshot` that lookups use."""

    @property
    def sealed(self) -> Sequence[Part]: ...

    @property
    def parts(self) -> Sequence[str]: ...

    @property
    def tail(self) -> Sequence[pa.Table]: ...

    @property
    def position(self) -> int: ...

    def stretches(self) -> list[Stretch]: ...


def first_at(history: History, timeline: Timeline, time_ms: int) -> int:
    """The first revision that is dated at or after this time, or else the one after the position. Raises
    StorageCorruptError."""
    stretches = map(timeline.dated, history.stretches())
    first = next((one.first for one in stretches if one.last_ms >= time_ms), None)
    if first is None:
        return history.position + 1
    parts = zip(history.parts, history.sealed, strict=True)
    path = next((path for path, part in parts if part.last_revision >= first), None)
    rows = pa.concat_tables(history.tail) if path is None else times_in(Path(path))
    return int(
        compute.min(rows["main"].filter(compute.greater_equal(dated(rows, timeline), time_ms))).as_py()
    )


def times_in(path: Path) -> pa.Table:
    """The `COLUMNS` of a part. Raises StorageCorruptError."""
    return pa.concat_tables(row_groups(path, COLUMNS))


def stretches_in(times: pa.Table) -> list[Stretch]:
    """`times` has the `COLUMNS`, in any order. Late revisions are found only `WITH_AUTHORS`."""
    if not times.num_rows:
        return []
    ordered = times.sort_by([(name, "ascending") for name in COLUMNS])
    mains, stamps = (ordered[name].combine_chunks() for name in COLUMNS)
    pauses = compute.subtract(stamps[1:], stamps[:-1])
    cuts = set(compute.indices_nonzero(compute.less(pauses, 0)).to_pylist())
    if len(pauses):
        longest = compute.top_k_unstable(pauses, PAUSES_MAX).to_pylist()
        cuts.update(place for place in longest if pauses[place].as_py())
    late = pa.repeat(False, len(mains))
    if "author" in times.column_names:
        late = compute.equal(ordered["author"], LATE_AUTHOR).fill_null(False).combine_chunks()
        cuts.update(compute.indices_nonzero(compute.xor(late[1:], late[:-1])).to_pylist())
    return [
        Stretch(
            *(one.as_py() for one in (mains[cut + 1], mains[end], stamps[cut + 1], stamps[end], late[end]))
        )
        for cut, end in pairwise([-1, *sorted(cuts), len(pauses)])
    ]


def dated(times: pa.Table, timeline: Timeline) -> pa.ChunkedArray:
    """The time of each row as lookups use it."""
    stamps, mains = times["time_ms"], times["main"]
    for one in timeline.suspects:
        is_suspect = compute.and_(
            compute.greater_equal(mains, one.first), compute.less_equal(mains, one.last)
        )
        stamps = compute.if_else(is_suspect, one.before_ms, stamps)
    return stamps


def _joined(stretches: Sequence[Stretch]) -> list[Stretch]:
    """The same revisions, split as `stretches_in` splits them."""
    pauses = [after.first_ms - before.last_ms for before, after in pairwise(stretches)]
    longest = set(nlargest(PAUSES_MAX, range(len(pauses)), key=pauses.__getitem__))
    joined = list(stretches[:1])
    for place, one in enumerate(stretches[1:]):
        if pauses[place] < 0 or (pauses[place] and place in longest) or one.is_late != joined[-1].is_late:
            joined.append(one)
        else:
            joined[-1] = joined[-1]._replace(last=one.last, last_ms=one.last_ms)
    return joined


class StretchCache:
    """The stretches of one store. A part is read when the first lookup by time needs it, so that opening the
    store does not take longer with the size of the history. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._of_parts: dict[Part, list[Stretch]] = {}
        self._of_tail: list[Stretch] = []
        self._tail_epoch = -1
        self._tail_tables = 0

    def get(
        self, parts: Sequence[Part], paths: Sequence[str], epoch: int, tail: Sequence[pa.Table]
    ) -> list[Stretch]:
        """The stretches of a snapshot."""
        with self._lock:
            self._of_parts = {
                part: self._of_parts.get(part) or _of_part(Path(path), part)
                for part, path in zip(parts, paths, strict=True)
            }
            if epoch != self._tail_epoch or len(tail) < self._tail_tables:
                self._of_tail, self._tail_epoch, self._tail_tables = [], epoch, 0
            if new := tail[self._tail_tables :]:
                later = stretches_in(pa.concat_tables(new).select(WITH_AUTHORS))
                self._of_tail, self._tail_tables = _joined([*self._of_tail, *later]), len(tail)
            return [one for stretches in (*self._of_parts.values(), self._of_tail) for one in stretches]


def _of_part(path: Path, part: Part) -> list[Stretch]:
    """A damaged part has only the time that the manifest knows. Reading its rows fails anyway."""
    try:
        return stretches_in(pa.concat_tables(row_groups(path, WITH_AUTHORS)))
    except StorageCorruptError:
        return [Stretch(part.first_revision, part.last_revision, part.time_ms_max, part.time_ms_max)]
