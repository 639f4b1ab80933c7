"""Opening a log: every row of every file is read and verified.

DuckDB checks the blocks of a segment, and a journal ends at its first incomplete row. The rest is checked
here: a lost tail (against the high-water mark), a missing file (they are numbered consecutively, and the mark
names the first), and a row of another log or time (the checksum chain). Nothing is repaired. A log that fails
a check is left unchanged, so it fails the same check again.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

import msgspec

from etcray_storage.errors import DataDirectoryError, OperatingError, StorageCorruptError
from etcray_storage.files.file_errors import refusal
from etcray_storage.files.syncing import sync_directory
from etcray_storage.log.high_water_mark import HighWaterMark, HighWaterMarkFile
from etcray_storage.log.journal import Journal, journal_numbers, journal_path
from etcray_storage.log.positions import Positions
from etcray_storage.log.preallocation import remove_preallocated
from etcray_storage.log.record import (
    FORMAT,
    Checksum,
    Row,
    SegmentHeader,
    Sequence,
    decode_entries,
    decode_header,
    row_checksum,
)
from etcray_storage.log.segment import (
    Segment,
    SegmentDatabase,
    remove_database,
    remove_spare,
    segment_numbers,
    segment_path,
)
from etcray_storage.protocol.types import HardState, Index, Term

_MARK_NAME = "tip"
_REMEDY = (
    "This member must not vote with this log: remove the member from the cluster, and add it again with an "
    "empty data directory."
)


class _RefusedError(StorageCorruptError):
    """A check failed here: the message is complete."""


class RecoveredLog:
    """What a log's files hold."""

    def __init__(self, cache_bytes: int) -> None:
        self.positions = Positions(cache_bytes)
        self.files: list[Journal | Segment] = []
        """The open files, ascending; empty for a new log."""
        self.empty: Journal | Segment | None = None
        """A last file without rows, which may be removed."""
        self.opened: list[Journal] = []
        """All opened journals, including a damaged one, to be closed if recovery fails."""
        self.hard_state = HardState()
        self.sequence = Sequence(0)
        self.checksum = Checksum(0)
        self.reset_sequence = Sequence(0)
        """The row that last voided everything before it."""


def sync_files(directory: Path) -> None:
    """Sync the writes of a process that crashed before syncing. They may now be read from the page cache and
    acknowledged, so they must survive a power loss. Nothing in the directory may be open: closing a database
    file here would release DuckDB's lock on it."""
    for path in sorted(directory.iterdir()):
        with path.open("rb") as file:
            os.fsync(file.fileno())
    sync_directory(directory)


def open_directory(directory: Path) -> HighWaterMarkFile:
    """Create the directory, or sync it and remove its temporary files, and open its high-water mark.
    Raises StorageCorruptError if there are log files without a mark."""
    if not directory.exists():
        directory.mkdir(mode=0o700)
        sync_directory(directory.parent)
    sync_files(directory)
    remove_spare(directory)
    remove_preallocated(directory)
    path = directory / _MARK_NAME
    if path.exists():
        return HighWaterMarkFile.open(path)
    if file_numbers(directory):
        raise StorageCorruptError(
            f"{path}: expected the record of the log's end beside its segments, found no file; "
            "replace this member (remove it from the cluster, then add it with an empty directory)"
        )
    return HighWaterMarkFile.create(path)


def recover(
    database: SegmentDatabase, directory: Path, mark: HighWaterMark, cache_bytes: int, *, is_synced: bool
) -> RecoveredLog:
    """Open and read all files that the high-water mark does not call void.

    Raises StorageCorruptError if anything that was acknowledged may be missing or changed."""
    recovered = RecoveredLog(cache_bytes)
    try:
        _read_files(recovered, database, directory, mark, is_synced)
        _check_end(recovered, directory, mark)
    except BaseException:
        for file in recovered.opened:
            file.close()
        raise
    return recovered


def _read_files(
    recovered: RecoveredLog, database: SegmentDatabase, directory: Path, mark: HighWaterMark, is_synced: bool
) -> None:
    numbers = [number for number in sorted(file_numbers(directory)) if number >= mark.first_segment]
    journals = journal_numbers(directory)
    _check_files(directory, mark, numbers)
    for number in numbers:
        is_journal = number in journals
        path = journal_path(directory, number) if is_journal else segment_path(directory, number)
        file: Journal | Segment
        with reading(path):
            if is_journal:
                file = Journal.open(directory, number, is_synced=is_synced)
                recovered.opened.append(file)
            else:
                file = Segment(database.engine(), directory, number)
            _Replay(recovered, file, mark, is_first=number == mark.first_segment).run()
        if file.rows:
            if recovered.empty is not None:
                _refuse(recovered.empty.path, "rows, because a later file has some", "none")
            recovered.files.append(file)
        else:
            recovered.empty = file


@contextmanager
def reading(path: Path) -> Iterator[None]:
    """Classify the errors of reading a file of the log; those for damage name the file and the remedy."""
    try:
        yield
    except (AssertionError, MemoryError, _RefusedError):
        raise
    except StorageCorruptError as e:
        message = str(e) if str(path) in str(e) else f"{path} cannot be read: {e}"
        raise StorageCorruptError(f"{message}. {_REMEDY}") from e
    except OperatingError:
        raise
    except OSError as e:
        raise refusal(path, e) from e
    except Exception as e:  # a damaged file can raise anything
        raise StorageCorruptError(f"{path} cannot be read: {e}. {_REMEDY}") from e


def file_numbers(directory: Path) -> set[int]:
    """The numbers of all journals and segments."""
    return segment_numbers(directory) | journal_numbers(directory)


def remove_void_files(directory: Path, first_segment: int) -> None:
    """Finish what a crash interrupted: remove files that the high-water mark declares obsolete, and journals
    that have a segment."""
    segments = segment_numbers(directory)
    for number in sorted(file_numbers(directory)):
        if number < first_segment:
            remove_database(segment_path(directory, number))
        if number < first_segment or number in segments:
            journal_path(directory, number).unlink(missing_ok=True)
    sync_directory(directory)


def _check_files(directory: Path, mark: HighWaterMark, numbers: list[int]) -> None:
    if not numbers:
        if mark.sequence:
            _refuse(journal_path(directory, mark.first_segment), f"{mark.sequence} rows in all", "no file")
        return
    for expected, number in enumerate(numbers, start=mark.first_segment):
        if number != expected:
            _refuse(segment_path(directory, expected), f"a file, because number {number} exists", "no file")


def _check_end(recovered: RecoveredLog, directory: Path, mark: HighWaterMark) -> None:
    positions = recovered.positions
    if recovered.sequence < mark.sequence:
        found = recovered.files[-1] if recovered.files else recovered.empty
        _refuse(
            found.path if found else directory,
            f"rows up to {mark.sequence} (entry {mark.last_index} of term {mark.last_term})",
            f"rows up to {recovered.sequence} (entry {positions.last_index} of term {positions.last_term})",
        )
    if not recovered.files:
        return
    if mark.base_index >= positions.base_index:
        # The mark's base is at least as recent as the oldest segment's.
        if mark.base_index > positions.last_index:
            _refuse(
                directory,
                f"entries from the base {mark.base_index} on",
                f"the last is {positions.last_index}",
            )
        if mark.base_index > positions.base_index and positions.term(mark.base_index) != mark.base_term:
            found_term = positions.term(mark.base_index)
            _refuse(directory, f"term {mark.base_term} at entry {mark.base_index}", f"term {found_term}")
        positions.compact(mark.base_index, mark.base_term)
    elif recovered.reset_sequence < max(mark.sequence, 1):
        _refuse(
            segment_path(directory, mark.first_segment),
            f"entries from {mark.base_index + 1} on",
            f"entries from {positions.base_index + 1} on",
        )


class _Replay:
    """Reads one file into what was recovered before it."""

    def __init__(
        self, recovered: RecoveredLog, file: Journal | Segment, mark: HighWaterMark, is_first: bool
    ) -> None:
        self._recovered = recovered
        self._file = file
        self._mark = mark
        self._is_first = is_first

    def run(self) -> None:
        for position, row in enumerate(self._file.scan()):
            if position == 0:
                self._begin(row)
            else:
                self._check_chain(row)
                self._read_entries(position, row)
            self._recovered.sequence = row.sequence
            self._recovered.checksum = row.checksum
            self._recovered.hard_state = row.hard_state
        if self._is_first and self._mark.sequence and not self._file.rows:
            _refuse(self._file.path, "at least the row that opens a file", "no rows")

    def _begin(self, row: Row) -> None:
        try:
            header = decode_header(row.payload)
        except msgspec.DecodeError as e:
            _refuse(self._file.path, "a row that opens a segment", str(e))
        if header.format != FORMAT:
            raise DataDirectoryError(
                f"{self._file.path} has format {header.format}, this version reads {FORMAT}: "
                "start it with a newer version"
            )
        recovered, positions = self._recovered, self._recovered.positions
        if header.segment != self._file.number:
            _refuse(self._file.path, f"segment {self._file.number}", f"segment {header.segment}")
        if self._is_first:
            recovered.sequence = Sequence(row.sequence - 1)
            recovered.checksum = header.previous_checksum
            if self._mark.sequence and row.sequence > self._mark.sequence:
                _refuse(self._file.path, f"a first row of at most {self._mark.sequence}", f"{row.sequence}")
        self._check_chain(row)
        if header.resets or self._is_first:
            positions.reset(header.base_index, header.base_term)
        if header.resets:
            recovered.reset_sequence = row.sequence
        self._check_base(header)

    def _check_base(self, header: SegmentHeader) -> None:
        positions = self._recovered.positions
        found = (header.base_index, header.base_term)
        if found != (positions.last_index, positions.last_term):
            _refuse(
                self._file.path,
                f"a segment after entry {positions.last_index} of term {positions.last_term}",
                f"one after entry {found[0]} of term {found[1]}",
            )

    def _check_chain(self, row: Row) -> None:
        expected = self._recovered.sequence + 1
        if row.sequence != expected:
            _refuse(self._file.path, f"row {expected}", f"row {row.sequence}")
        checksum = row_checksum(self._recovered.checksum, row)
        if row.checksum != checksum:
            _refuse(
                self._file.path,
                f"checksum {checksum:08x} of row {row.sequence} and those before it",
                f"{row.checksum:08x}",
            )
        if row.sequence == self._mark.sequence and row.checksum != self._mark.checksum:
            _refuse(
                self._file.path,
                f"row {row.sequence} with checksum {self._mark.checksum:08x}, as the high-water mark records",
                f"{row.checksum:08x}",
            )

    def _read_entries(self, position: int, row: Row) -> None:
        if row.last_index < row.first_index:
            return
        positions = self._recovered.positions
        entries = decode_entries(row.payload)
        ends = (entries[0].index, entries[-1].index) if entries else (0, 0)
        if ends != (row.first_index, row.last_index):
            _refuse(self._file.path, f"entries {row.first_index}..{row.last_index}", f"{ends[0]}..{ends[1]}")
        if row.first_index <= positions.base_index:
            # A suffix that begins in a segment that is gone was replaced: the log goes on before
            # where this segment began. Only the high-water mark has the preceding term.
            positions.reset(Index(row.first_index - 1), Term(0))
        positions.append(entries, self._file.number, position, len(row.payload))


def _refuse(path: Path, expected: str, found: str) -> NoReturn:
    raise _RefusedError(f"{path}: expected {expected}, found {found}. {_REMEDY}")
