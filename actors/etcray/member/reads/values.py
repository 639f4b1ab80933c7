"""Reading the values that are not in memory: without the state lock, and off the threads that run consensus.

The state machine hands out references in place of such values (`mvcc.memory.references`). A row never
changes, so a reference can be resolved at any later time, with one exception: after a compaction, a rewrite
of the tables or an installed snapshot may drop the row. A `Pin` holds rewrites back. If a row is missing that
the key index says must exist, or the tables are damaged, the member stops. Any other error is the caller's.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from etcray.member.work import Activity, Work
from etcray.support.waiters import Steps, other_thread
from etcray_storage import errors
from etcray_storage.errors import STORAGE_FAILURES, EtcdError, error_by_number
from etcray_storage.machine.machine import StateMachine
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory import references
from etcray_storage.mvcc.memory.key_index import record_of
from etcray_storage.mvcc.memory.store import checked, missing_rows, point_of
from etcray_storage.mvcc.rows import Point, RevisionRow, RowsNeededError, TablesClosedError, ValueReader
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD
from etcray_storage.protocol.commands import Batch
from etcray_storage.protocol.limits import MIB

T = TypeVar("T")

BRIEF_BYTES_MAX: Final = 256 * 1024
"""Responses up to this size are completed from memory on the calling thread."""
READ_BYTES: Final = 8 * MIB
"""The most value bytes that one call reads from the tables."""


class Pin:
    """While it is held, rewrites keep every row that a read at its revision returns."""

    def __init__(self, held: dict[Pin, int], revision: int) -> None:
        self._held = held
        held[self] = revision

    def release(self) -> None:
        """May be called more than once."""
        self._held.pop(self, None)

    def __enter__(self) -> Pin:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Values:
    """Thread-safe. No method may be called under the state lock."""

    def __init__(
        self,
        machine: Callable[[], StateMachine],
        state: threading.Lock,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._machine = machine
        self._state = state
        self._on_failure = on_failure
        self._pins: dict[Pin, int] = {}
        self.reads: set[Work] = set()
        """The reads of the tables that are in progress."""
        self.misses = 0
        """How many values were read from the tables."""

    def pin(self, revision: int) -> Pin:
        """Keep the rows of this revision until the pin is released."""
        return Pin(self._pins, revision)

    @property
    def pinned(self) -> int:
        """The oldest pinned revision, for `Tables.maintain`."""
        return min(self._pins.copy().values(), default=NOTHING_UNREAD)

    # --- for any thread -------------------------------------------------------------------------

    def complete(self, bodies: list[bytes]) -> Steps[tuple[list[bytes], list[int]]]:
        """Fill in the values of these response bodies. Returns the bodies, and the positions of the bodies
        that are left empty because a compaction has removed their rows. Values that were read enter the
        cache."""
        places = [place for place in range(len(bodies)) if references.is_marked(bodies[place])]
        lost: list[int] = []
        if not places:
            return bodies, lost
        is_brief = sum([len(bodies[place]) for place in places]) <= BRIEF_BYTES_MAX
        if not is_brief:
            yield other_thread()
        parts = [references.split(bodies[place]) for place in places]
        whole = yield from self._complete([pair for one in parts for pair in one.pairs], is_brief)
        result = bodies.copy()
        begin = 0
        for place, one in zip(places, parts, strict=True):
            end = begin + len(one.pairs)
            own = self.fill_or_none(one.pairs) if whole is None else whole[begin:end]
            result[place] = b"" if own is None else references.join(one.texts, own)
            if own is None:
                lost.append(place)
            begin = end
        return result, lost

    def complete_pairs(self, found: list[bytes]) -> Steps[list[bytes] | None]:
        """Fill in the values of these pairs; empty pairs stay empty. None if a compaction has removed a
        row."""
        for pair in found:
            if pair and pairs.is_reference(pair):
                return (yield from self._complete(found, True))
        return found

    def _complete(self, found: list[bytes], must_be_brief: bool) -> Steps[list[bytes] | None]:
        if must_be_brief:
            is_small = sum([pairs.size(pair) for pair in found]) <= BRIEF_BYTES_MAX
            if is_small and self._state.acquire(blocking=False):
                try:
                    found = self._machine().in_memory(found)
                finally:
                    self._state.release()
                if not _places(found):
                    return found
            yield other_thread()
        whole = self.fill_or_none(found)
        if whole is not None:
            self._keep([whole[place] for place in _places(found)])
        return whole

    def fetch_ahead(self, batch: Batch) -> Steps[None]:
        """Cache the values that a batch will need, before it is proposed: then only this batch waits for the
        disk."""
        machine = self._machine()
        ranges = machine.needs(batch) if machine.uncached_values else []
        if not ranges:
            return
        if self._state.acquire(blocking=False):
            try:
                if not machine.uncached(ranges):
                    return
            finally:
                self._state.release()
        yield other_thread()
        with self._state:
            missing = machine.uncached(ranges)
        self._keep(self.fill_or_none(missing) or [])

    # --- for threads that may wait for the disk ---------------------------------------------------

    def fill(self, found: list[bytes]) -> list[bytes]:
        """Fill in the values of these pairs, without changing the cache. Raises COMPACTED if a row is
        gone."""
        whole = self.fill_or_none(found)
        if whole is None:
            raise error_by_number(errors.COMPACTED.number)
        return whole

    def fill_or_none(self, found: list[bytes]) -> list[bytes] | None:
        """As `fill`; None if a row is gone."""
        result: list[bytes] = []
        for some in references.in_pieces(found, READ_BYTES):
            with self._state:
                piece = self._machine().in_memory(some)
            places = _places(piece)
            if places:
                rows = self.rows([point_of(piece[place]) for place in places])
                if rows is None:
                    return None
                self._check(piece, places, rows)
            result += piece
        return result

    def _check(self, piece: list[bytes], places: list[int], rows: list[RevisionRow]) -> None:
        """Replace the references at `places` by their rows, after verifying that they match."""
        try:
            for place, row in zip(places, rows, strict=True):
                piece[place] = checked(piece[place], record_of(row).key_value)
        except STORAGE_FAILURES as error:
            self._on_failure(error)
            raise

    def _keep(self, whole: list[bytes]) -> None:
        """Cache these values unless they are large: a big range read must not evict the values in use."""
        if whole and sum([len(pair) for pair in whole]) <= READ_BYTES:
            with self._state:
                self._machine().keep(whole)

    def rows(self, points: list[Point]) -> list[RevisionRow] | None:
        """Read staged or flushed rows. None if a compaction has removed one."""
        self.misses += len(points)
        return self._read(points, lambda tables: tables.rows(points))

    def references(self, points: list[Point]) -> list[bytes] | None:
        """As `rows`, but returns references instead of values."""
        return self._read(points, lambda tables: tables.references(points))

    def _read(self, points: list[Point], read: Callable[[ValueReader], T]) -> T | None:
        work = Work(Activity.TABLES)
        work.begin()
        self.reads.add(work)
        try:
            return self._read_current(points, read)
        except STORAGE_FAILURES as error:
            self._on_failure(error)
            raise
        finally:
            self.reads.discard(work)

    def _read_current(self, points: list[Point], read: Callable[[ValueReader], T]) -> T | None:
        """Read from the current tables, and retry if a snapshot replaces them meanwhile."""
        while True:
            machine = self._machine()
            try:
                return read(machine.tables)
            except (EtcdError, TablesClosedError) as error:
                with self._state:  # an install holds it from closing the tables until it is done
                    is_replaced = machine is not self._machine()
                    must_exist = all(machine.is_readable(point) for point in points)
                if not is_replaced:
                    if isinstance(error, TablesClosedError):
                        raise
                    if must_exist:
                        raise missing_rows(points) from error
                    return None


class FetchedRows:
    """The ValueReader of one read. The read holds the state lock, so this returns only rows that `load` has
    fetched, and raises RowsNeededError for others. A transaction may need one load for each of its ranges."""

    def __init__(self, position: int) -> None:
        self.position = position
        """The read's position in its batch."""
        self._rows: dict[Point, RevisionRow] = {}
        self._references: dict[Point, bytes] = {}

    def load(self, needed: RowsNeededError, values: Values) -> None:
        """Load the needed rows. If a compaction removes them first, the retried read no longer asks
        for them."""
        if needed.with_values:
            self._rows.update(zip(needed.points, values.rows(needed.points) or (), strict=False))
        else:
            self._references.update(zip(needed.points, values.references(needed.points) or (), strict=False))

    def rows(self, points: list[Point]) -> list[RevisionRow]:
        if missing := [point for point in points if point not in self._rows]:
            raise RowsNeededError(missing)
        return [self._rows[point] for point in points]

    def references(self, points: list[Point]) -> list[bytes]:
        if missing := [point for point in points if point not in self._references]:
            raise RowsNeededError(missing, with_values=False)
        return [self._references[point] for point in points]


def _places(found: Sequence[bytes]) -> list[int]:
    """The positions of the references."""
    return [place for place in range(len(found)) if found[place] and pairs.is_reference(found[place])]
