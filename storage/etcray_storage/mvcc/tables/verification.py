"""Scrubs the tables: reads everything from disk again, in small steps.

Bit rot that is found only at a restart, or while sending a snapshot, costs a member just when it is needed.
So a pass reads every row, bypassing DuckDB's cache so that DuckDB verifies each block's checksum. It also
checks the rows' order and numbers, and that each key's newest row equals the pair in memory.

Each step is a short read by `main`, so a rewrite, checkpoint or flush never waits for a pass. Rows that a
rewrite drops between steps are no error.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Final, Protocol

from etcray_storage.errors import StorageCorruptError
from etcray_storage.files.engine import Engine
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.mvcc.tables.layout import revision_after
from etcray_storage.mvcc.tables.schema import EVENTS, current_items, read_meta
from etcray_storage.protocol.limits import VERIFY_STEP_BYTES, VERIFY_STEP_ROWS

_BATCH_ROWS: Final = 64
_NO_END: Final = 2**63 - 1

FindDifference = Callable[[Sequence[RevisionRow]], RevisionRow | None]
"""Compares rows with memory: `StateMachine.find_difference`, under the lock that it needs."""


class Tables(Protocol):
    """What the check needs of `tables.Tables`."""

    @property
    def name(self) -> str: ...

    def reading(self) -> AbstractContextManager[Engine | None]: ...

    def drop_cache(self) -> bool: ...


class Verifier:
    """Scrubs the tables in endless passes. Not thread-safe; any time may pass between steps."""

    def __init__(self, tables: Tables, find_difference: FindDifference) -> None:
        self._tables = tables
        self._find_difference = find_difference
        self._begun = False
        self._last = (0, -1)
        """Main and sub of the last row that was checked in this pass."""

    def step(self) -> bool:
        """Check some more rows; True at the end of a pass, and the next step begins the next.

        Raises StorageCorruptError: this member's disk has lost or changed something."""
        if not self._begun:
            if not self._tables.drop_cache():
                return False
            self._begun, self._last = True, (0, -1)
        with self._tables.reading() as engine:
            if engine is None or self._check_rows(engine):
                return False
            meta = read_meta(engine)
            for _ in engine.query_batches(current_items(engine, meta.applied_index)):
                pass  # a block that cannot be read raises
            self._begun = False
            return True
        return False

    def _check_rows(self, engine: Engine) -> int:
        """Check the next rows, and return how many were checked."""
        rows = 0
        size = 0
        first = self._last[0]
        last = revision_after(engine, first + 1, VERIFY_STEP_BYTES)  # or DuckDB would read 2,048 values
        for batch in engine.query_batches(EVENTS, [first, last or _NO_END], _BATCH_ROWS):
            fresh = list(map(RevisionRow._make, batch))
            if not rows:  # the step begins with rows of the revision at which the last one ended
                fresh = [row for row in fresh if row[:2] > self._last]
            for row in fresh:
                self._check(row)
                size += len(row.key) + len(row.value)
            different = self._find_difference(fresh)
            if different is not None:
                self._refuse(different, "differs from the copy in memory")
            rows += len(fresh)
            if rows >= VERIFY_STEP_ROWS or size >= VERIFY_STEP_BYTES:
                break
        return rows

    def _check(self, row: RevisionRow) -> None:
        place = (row.main, row.sub)
        if place <= self._last:
            self._refuse(row, f"is out of order after {self._last[0]}.{self._last[1]}")
        self._last = place
        if row.tombstone:
            right = not (row.value or row.create_revision or row.version or row.lease)
        else:
            right = 0 < row.create_revision <= row.main and row.version > 0
        if not right:
            self._refuse(row, f"cannot be: {row[4:8]}")

    def _refuse(self, row: RevisionRow, what: str) -> None:
        raise StorageCorruptError(
            f"{self._tables.name}: revision {row.main}.{row.sub} {what}: rebuild this member from its peers"
        )
