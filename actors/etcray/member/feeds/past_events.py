"""Reads past events from the tables, for watchers that start in the past or fell behind.

The scan runs without the state lock, since it may take 100 ms and would block applying. That is safe:

1. Under the state lock, all applied changes are staged, so that the tables hold every revision up to the
   machine's; and the request is checked against the compact revision.
2. The rows are read. Meanwhile a compaction may be applied, and a rewrite may drop them.
3. Under the state lock, the compact revision is checked again. A rewrite only drops rows below a compact
   revision that is already applied, so if `from_revision` is still readable, step 2 missed no row. Otherwise
   the reply says that the revision is compacted.

Previous pairs work the same way: the key index names their rows, the tables return them, and the check comes
last. Their sizes are read first. If one revision is too large for a reply, they stay references, and the
member holds the events for the gateway to fetch in pieces.
"""

from __future__ import annotations

import threading
from typing import Final, NamedTuple, Protocol

from etcray.member.feeds.event_ring import NO_EVENTS, Columns
from etcray.member.reads.range_reader import SLICE_KEYS
from etcray.protocol.member import HistoryRequest
from etcray_storage.errors import COMPACTED, EtcdError
from etcray_storage.machine.machine import StateMachine
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.flush import Flush
from etcray_storage.mvcc.memory.key_index import record_of
from etcray_storage.mvcc.memory.store import point_of
from etcray_storage.mvcc.rows import Point, RevisionRow, TablesClosedError
from etcray_storage.mvcc.tables.events import EventRows
from etcray_storage.protocol import wire
from etcray_storage.protocol.limits import MIB

HELD_EVENTS_BYTES: Final = 4 * MIB
"""Larger results are held, and fetched in pieces."""

ATTEMPTS = 4
"""How often a read is tried if a compaction drops a previous pair, or a snapshot replaces the tables."""


class HistoryTables(Protocol):
    """The methods of `Tables` that a history read uses."""

    def stage(self, flush: Flush) -> None: ...

    def events(
        self, key: bytes, range_end: bytes, first: int, last: int, *, revisions_max: int, bytes_max: int
    ) -> EventRows | None: ...

    def rows(self, points: list[Point]) -> list[RevisionRow]: ...

    def references(self, points: list[Point]) -> list[bytes]: ...


class HistoryState(Protocol):
    """The state machine and its lock, as in `Applier`."""

    machine: StateMachine
    state: threading.Lock


class HistoryStorage(Protocol):
    """Holds the current tables. A snapshot replaces them and the machine together, under the state lock."""

    @property
    def tables(self) -> HistoryTables: ...


class History(NamedTuple):
    """Past events. If `compact_revision` is above the requested revision, they are compacted and missing."""

    compact_revision: int
    through: int
    columns: Columns


def read_past_events(
    applier: HistoryState, storage: HistoryStorage, request: HistoryRequest, may_hold: bool = False
) -> History | None:
    """None if this member has not applied `to_revision`, or is installing a snapshot. With `may_hold`, the
    previous pairs may be references if the events exceed `HELD_EVENTS_BYTES`."""
    for _ in range(ATTEMPTS):
        with applier.state:
            machine, tables = applier.machine, storage.tables
            if machine.revision < request.to_revision:
                return None
            if request.from_revision < machine.compact_revision:
                return History(machine.compact_revision, request.from_revision - 1, NO_EVENTS)
            machine.note_read(request.from_revision - 1)
            compacted_before = machine.compact_revision
            flush = machine.take_flush()
            if flush is not None:
                tables.stage(flush)
        found = tables.events(
            request.key,
            request.range_end,
            request.from_revision,
            request.to_revision,
            revisions_max=max(1, request.revisions_max),
            bytes_max=request.bytes_max,
        )
        if found is None:
            continue
        previous: list[bytes] = []
        if request.with_previous:
            completed = _with_previous(applier, machine, tables, found, request.bytes_max, may_hold)
            if completed is None:
                continue
            found, previous = completed
        with applier.state:
            compact_revision = machine.compact_revision
        if request.from_revision < compact_revision:
            return History(compact_revision, request.from_revision - 1, NO_EVENTS)
        if previous and compacted_before < request.from_revision == compact_revision:
            continue  # only some events would have their previous pair
        return History(compact_revision, found.through, _columns_of(found.rows, previous))
    return None


def _with_previous(
    applier: HistoryState,
    machine: StateMachine,
    tables: HistoryTables,
    found: EventRows,
    bytes_max: int,
    may_hold: bool,
) -> tuple[EventRows, list[bytes]] | None:
    """Return the whole revisions that fit into `bytes_max`, and each row's previous pair (empty for a new
    key). None if a compaction or a snapshot intervened."""
    rows = found.rows
    here = {(row.key, row.main): row for row in rows}
    previous: list[bytes] = []
    size = 0
    try:
        for place, row in enumerate(rows):
            if size >= bytes_max and row.main != rows[place - 1].main and place:
                found = EventRows(rows[:place], row.main - 1)
                break
            if place == len(previous):
                some = rows[place : place + SLICE_KEYS]
                with applier.state:
                    points = machine.previous_points([Point(r.key, r.main) for r in some])
                previous += _references(tables, points, here)
            size += len(row.value) + pairs.size(previous[place])
        del previous[len(found.rows) :]
        if size <= HELD_EVENTS_BYTES or not may_hold:
            places = [place for place, pair in enumerate(previous) if pair and pairs.is_reference(pair)]
            read = tables.rows([point_of(previous[place]) for place in places]) if places else []
            for place, row in zip(places, read, strict=True):
                previous[place] = record_of(row).key_value
    except TablesClosedError:  # a snapshot replaces them
        return None
    except EtcdError as error:
        if error.number == COMPACTED.number:
            return None
        raise
    return found, previous


def _references(
    tables: HistoryTables, points: list[Point | None], here: dict[tuple[bytes, int], RevisionRow]
) -> list[bytes]:
    """The pairs at these points. A pair whose row is in `here` includes its value; the others are
    references."""
    wanted = [point for point in points if point is not None and point not in here]
    read = dict(zip(wanted, tables.references(wanted) if wanted else (), strict=True))
    return [b"" if point is None else read.get(point) or record_of(here[point]).key_value for point in points]


def _columns_of(rows: list[RevisionRow], previous: list[bytes]) -> Columns:
    return Columns(
        [row.main for row in rows],
        [row.key for row in rows],
        [
            wire.delete_event(row.key, row.main)
            if row.tombstone
            else wire.put_event(record_of(row).key_value)
            for row in rows
        ],
        previous,
    )
