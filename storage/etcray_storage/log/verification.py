"""Scrubs the log: reads every row from disk again, in small steps.

Acknowledged entries may be needed much later, when a follower returns or this member restarts. So a pass
follows the checksum chain from the oldest segment to the newest row, as recovery does. Segments that are
removed meanwhile are skipped, and the chain resumes at the next one's header.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Final, NoReturn, Protocol

import msgspec

from etcray_storage.errors import StorageCorruptError
from etcray_storage.log.journal import Journal
from etcray_storage.log.record import Checksum, Row, decode_header, row_checksum
from etcray_storage.log.segment import Segment
from etcray_storage.protocol.limits import VERIFY_STEP_BYTES, VERIFY_STEP_ROWS

_BATCH_ROWS: Final = 64


class LogFiles(Protocol):
    """What the verifier needs of a `Log`."""

    def drop_cache(self) -> None: ...

    def reading_files(self) -> AbstractContextManager[list[Journal | Segment] | None]: ...


class Verifier:
    """Scrubs the log in endless passes. Not thread-safe; any time may pass between steps."""

    def __init__(self, log: LogFiles) -> None:
        self._log = log
        self._file = 0
        """The number of the file being checked; 0 between two passes."""
        self._row = 0
        """The position of the next row in the current file."""
        self._checksum = Checksum(0)
        """The checksum of the row before it."""
        self._goes_on = False
        """Whether the previous segment was checked to its end, so that this one must continue its chain. That
        holds only if both existed in one step, because otherwise:

        1. A step ends in the middle of segment 2, or at its end so far.
        2. Segment 2 gets more rows, segment 3 begins, and a compaction removes 2.
        3. The next step begins with 3, without having seen the row before it.
        """

    def step(self) -> bool:
        """Check some more rows; True at the end of a pass, and the next step begins the next.

        Raises StorageCorruptError: an acknowledged row is damaged or gone."""
        if not self._file:
            self._log.drop_cache()
        with self._log.reading_files() as files:
            if files is None:
                return False
            left = VERIFY_STEP_ROWS, VERIFY_STEP_BYTES
            finished = 0
            for file in files:
                if file.number < self._file:
                    continue
                if file.number > self._file:
                    self._goes_on = 0 < finished == file.number - 1
                    self._file, self._row = file.number, 0
                left = self._check_some(file, *left)
                if min(left) <= 0:
                    return False
                finished = file.number
        self._file = 0
        return True

    def _check_some(self, file: Journal | Segment, rows_max: int, bytes_max: int) -> tuple[int, int]:
        """Returns the remaining budget of rows and bytes. Both are positive only if the file was checked to
        its end."""
        end = file.rows  # before the read: appends go on meanwhile
        for row in self._read(file, end):
            self._check(file, row)
            rows_max -= 1
            bytes_max -= len(row.payload)
            if rows_max <= 0 or bytes_max <= 0:
                return rows_max, bytes_max
        if self._row < end:
            _refuse(file, f"{end} rows", f"{self._row}")
        return rows_max, bytes_max

    def _read(self, file: Journal | Segment, end: int) -> Iterator[Row]:
        count = min(_BATCH_ROWS, 1 + VERIFY_STEP_BYTES * end // (1 + file.bytes))  # fewer of large rows
        while self._row < end:
            last = min(self._row + count, end) - 1
            rows = [row for _, row in file.rows_between(self._row, last)]
            yield from rows
            if not rows:
                return

    def _check(self, file: Journal | Segment, row: Row) -> None:
        previous = self._checksum
        if self._row == 0:
            try:
                previous = decode_header(row.payload).previous_checksum
            except msgspec.DecodeError as e:
                _refuse(file, "a row that opens a segment", str(e))
            if self._goes_on and previous != self._checksum:
                _refuse(file, f"a segment after checksum {self._checksum:08x}", f"one after {previous:08x}")
        expected = row_checksum(previous, row)
        if row.checksum != expected:
            _refuse(file, f"checksum {expected:08x} of row {row.sequence}", f"{row.checksum:08x}")
        self._checksum = row.checksum
        self._row += 1


def _refuse(file: Journal | Segment, expected: str, found: str) -> NoReturn:
    raise StorageCorruptError(
        f"{file.path}: expected {expected}, found {found}: rebuild this member from its peers"
    )
