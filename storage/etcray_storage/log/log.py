"""The log of one member: appends, reads, compaction, reset.

Lock order: `_append_lock` (writing rows), `_files_lock` (converting and removing files), `_read_lock`
(reading from disk, closing a file, and the DuckDB connection), `_lock` (fields in memory; never held over
I/O).
"""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from etcray_storage.errors import StorageBusyError, StorageCorruptError, StorageFatalError, StorageFullError
from etcray_storage.files.syncing import sync_directory
from etcray_storage.log.high_water_mark import HighWaterMarkFile
from etcray_storage.log.journal import Journal
from etcray_storage.log.positions import Place, entries_at
from etcray_storage.log.preallocation import PreallocatedFiles
from etcray_storage.log.record import (
    FORMAT,
    Checksum,
    LogRecord,
    SegmentHeader,
    Sequence,
    check_record,
    encode_entries,
    encode_header,
    make_row,
)
from etcray_storage.log.recovery import RecoveredLog, file_numbers, open_directory, recover, remove_void_files
from etcray_storage.log.segment import (
    LOG_CONVERT_BYTES_MAX,
    LOG_FREE_BYTES_MIN,
    LOG_JOURNAL_SECONDS,
    LOG_SEGMENT_BYTES,
    LOG_SEGMENT_ROWS,
    Segment,
    SegmentDatabase,
)
from etcray_storage.log.segment_writer import SegmentWriter
from etcray_storage.log.verification import Verifier
from etcray_storage.protocol import limits
from etcray_storage.protocol.types import Entry, HardState, Index, Term

LOG_PREALLOCATE_ROWS: Final = 64
LOG_PREALLOCATE_ROW_BYTES: Final = 32 * limits.KIB
"""Once a journal has this many rows, of at most this size on average, the next one is preallocated. For
larger rows, writing every block twice would cost more than it saves."""


class CompactedError(Exception):
    """The entry was compacted, so the caller needs a snapshot. Arguments: its index, and the base index."""

    def __str__(self) -> str:
        return f"entry {self.args[0]} is compacted, the log begins after {self.args[1]}"


def _has_small_rows(journal: Journal) -> bool:
    return journal.bytes <= (journal.rows - 1) * LOG_PREALLOCATE_ROW_BYTES  # the first row is the header


class Log:
    """The durable Raft log; open it with `Log.open`. One thread at a time calls `append` and `reset`, and one
    at a time `maintain` and `compact`. Any thread may call the other methods."""

    def __init__(
        self,
        directory: Path,
        database: SegmentDatabase,
        mark_file: HighWaterMarkFile,
        recovered: RecoveredLog,
        segment_bytes: int,
        segment_rows: int,
        is_synced: bool,
    ) -> None:
        self.directory = directory
        self.journal_seconds = LOG_JOURNAL_SECONDS
        self.retired_through = Index(0)
        self._segment_bytes = segment_bytes
        self._segment_rows = segment_rows
        self._is_synced = is_synced
        self._mark_file = mark_file
        self._database = database
        """It is used only under `_read_lock`."""
        self._segment_writer = SegmentWriter(directory)
        """It is used only under `_files_lock`."""
        self._append_lock = threading.Lock()
        self._files_lock = threading.Lock()
        self._read_lock = threading.Lock()
        self._lock = threading.Lock()
        self._failure: BaseException | None = None
        """Once this is set, the files' state is unknown, and every call raises."""
        self._closed = False
        self._positions = recovered.positions
        self._replacements = 0
        """Counts rows that replaced entries, for readers that need several reads."""
        self._hard_state = recovered.hard_state
        self._end = (recovered.sequence, recovered.checksum)
        """The sequence and checksum of the newest durable row. Replaced as a whole, so reading
        needs no lock."""
        self._files = {file.number: file for file in recovered.files}
        """All journals and segments, by ascending number. The last one is the journal that is written to."""
        self._maintained = recovered.sequence
        """The newest row at the last `maintain`."""
        self.is_new = not self._files
        """The log was created by this `open`, so it holds no votes or entries."""
        self._preallocated = PreallocatedFiles(directory, segment_bytes if is_synced else 0)
        if recovered.empty is not None:
            self._drop(recovered.empty)
        newest = recovered.files[-1] if recovered.files else None
        if isinstance(newest, Journal):
            newest.trim()
            self._journal = newest
        else:
            end = (self._positions.last_index, self._positions.last_term)
            self._journal = self._begin_journal(self._hard_state, *end, resets=self.is_new)

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        segment_bytes: int = LOG_SEGMENT_BYTES,
        segment_rows: int = LOG_SEGMENT_ROWS,
        cache_bytes: int = limits.LOG_CACHE_BYTES,
        is_synced: bool = True,
    ) -> Log:
        """Create the log of an empty or missing directory, or recover the one that is there.

        The caller holds the data directory's lock, and has run `migrations`. Raises StorageCorruptError (a
        file is damaged or missing; nothing was changed), DataDirectoryError (a newer format).

        If not `is_synced`, an append does not wait for the disk: it survives a crash of the process, but not
        a power loss. The high-water mark is still synced, so a loss below it is detected."""
        mark_file = open_directory(directory)
        database = SegmentDatabase()
        try:
            mark = mark_file.mark
            remove_void_files(directory, mark.first_segment)
            recovered = recover(database, directory, mark, cache_bytes, is_synced=is_synced)
            if recovered.sequence > mark.sequence:
                positions = recovered.positions
                end = (positions.last_index, positions.last_term)
                mark_file.advance(recovered.sequence, recovered.checksum, *end)
            log = cls(directory, database, mark_file, recovered, segment_bytes, segment_rows, is_synced)
            log._rebase()  # finishes a reset or a compaction that a crash cut short
        except BaseException:
            database.close()
            mark_file.close()
            raise
        return log

    # --- reading --------------------------------------------------------------------------------

    @property
    def hard_state(self) -> HardState:
        return self._hard_state

    @property
    def base_index(self) -> Index:
        return self._positions.base_index

    @property
    def base_term(self) -> Term:
        return self._positions.base_term

    @property
    def first_index(self) -> Index:
        return Index(self._positions.base_index + 1)

    @property
    def last_index(self) -> Index:
        return self._positions.last_index

    def extent(self) -> tuple[int, Index, Index]:
        """A consistent reading of the replacement count (for `locate`), the first index and the
        last index."""
        with self._lock:
            return self._replacements, self.first_index, self.last_index

    def term(self, index: Index) -> Term:
        """Term of an entry, or of the base. Raises CompactedError below the base."""
        with self._lock:
            self._check(index, self._positions.base_index)
            return self._positions.term(index)

    def first_within(self, bytes_max: int) -> Index:
        """The first index from which the rest of the log fits in `bytes_max`; `last_index` + 1 if even the
        last row is larger."""
        with self._lock:
            return self._positions.first_within(bytes_max)

    def first_in_newest(self, files: int) -> Index:
        """The first index in the newest `files` files; `last_index` + 1 if they hold no entry."""
        with self._lock:
            return self._positions.first_in(self._journal.number - files + 1)

    def entries(self, first: Index, last: Index, bytes_max: int) -> list[Entry]:
        """Entries from `first` to at most `last`: one or more, up to `bytes_max`. Raises CompactedError.
        If a conflict replaces entries meanwhile, returns only those read before it, which may be none."""
        assert first <= last, f"no entries in {first}..{last}"
        with self._lock:
            self._check(first, self.first_index)
            assert last <= self.last_index, f"entry {last} is beyond the last, {self.last_index}"
            cached = self._positions.cached(first, last, bytes_max)
            replacements = self._replacements
        if cached is not None:
            return cached
        entries: list[Entry] = []
        size = 0
        index = first
        while index <= last and (size <= bytes_max or not entries):
            part = self._read(index, last, bytes_max - size, replacements)
            for entry in part:
                size += len(entry.data)
                if size > bytes_max and entries:
                    return entries
                entries.append(entry)
            if not part:
                break
            index = Index(index + len(part))
        return entries

    def _read(self, first: Index, last: Index, bytes_max: int, replacements: int) -> list[Entry]:
        """Read some of the entries from `first` on from disk. The result is empty if entries were replaced
        meanwhile."""
        with self.locate(first, last, bytes_max, replacements) as (file, places):
            if not places:
                return []
            payloads = {at: row.payload for at, row in file.rows_between(places[0].row, places[-1].row)}
        return entries_at(places, payloads)

    @contextmanager
    def locate(
        self, first: Index, last: Index, bytes_max: int, replacements: int
    ) -> Iterator[tuple[Journal | Segment, list[Place]]]:
        """Yield the file that holds entry `first`, and the places of its entries up to `last`. There are no
        places if entries were replaced since `extent` returned `replacements`. The file stays open within the
        block. Raises CompactedError."""
        with self._read_lock:
            places: list[Place] = []
            with self._lock:
                if self._replacements == replacements:
                    self._check(first, self.first_index)
                    places = self._positions.places(first, last, bytes_max)
                file = self._files[places[0].segment] if places else self._journal
            with self._poisoning():
                yield file, places

    # --- writing --------------------------------------------------------------------------------

    def append(self, record: LogRecord) -> None:
        """Make a record durable, in one commit. After StorageFullError nothing changed, and a later append
        may succeed. After StorageFatalError the files' contents are unknown, and every call raises it."""
        with self._append_lock:
            self._check_usable()
            entries = record.entries
            check_record(record, self._hard_state, self.base_index, self.last_index)
            journal = self._journal
            is_full = journal.rows >= self._segment_rows or journal.bytes >= self._segment_bytes
            if is_full or (journal.is_outgrown and self._preallocated.is_ready and _has_small_rows(journal)):
                journal = self._rotate()
            first = entries[0].index if entries else Index(self.last_index + 1)
            last = entries[-1].index if entries else self.last_index
            payload = encode_entries(entries) if entries else b""
            self._end = self._write(journal, record.hard_state, first, last, payload)
            with self._lock:
                self._hard_state = record.hard_state
                if entries:
                    self._replacements += first <= self.last_index
                    self._positions.append(entries, journal.number, journal.rows - 1, len(payload))

    def reset(self, index: Index, term: Term, hard_state: HardState) -> None:
        """Become an empty log whose base is the last entry of an installed snapshot. All or nothing:
        after a crash the log is either what it was or what it became. Raises as `append` does."""
        with self._append_lock:
            self._check_usable()
            assert index >= self.base_index, f"reset to {index}, below the base {self.base_index}"
            assert hard_state.term >= self._hard_state.term, f"term goes back to {hard_state.term}"
            self._begin_journal(hard_state, index, term, resets=True)
            self._rebase()

    def compact(self, through: Index) -> None:
        """Drop the entries up to and including `through`, and remove the files that held only those."""
        self._check_usable()
        with self._lock:
            if through <= self.base_index:
                return
            assert through <= self.last_index, f"compaction through {through}, the last is {self.last_index}"
            self._positions.compact(through, self._positions.term(through))
        self._rebase()

    def retire_files(self) -> None:
        """Start a new journal, so that a compaction at `retired_through` leaves no byte of the earlier
        files."""
        with self._append_lock:
            self._check_usable()
            self._preallocated.discard(self._journal.path)
            self._rotate()
            self.retired_through = self.last_index

    def maintain(self) -> None:
        """Background work: sync the high-water mark, preallocate the next journal, and convert old journals
        to segments. Call it from one thread, every 100 ms while the log grows. Raises StorageFullError: the
        journal stays, and a later call tries again."""
        self._check_usable()
        self._sync_mark()
        self._preallocate()
        converted = 0
        for journal in self._old_journals():
            if not self._has_space(2 * journal.bytes):
                continue
            self._close_journal(journal)
            with self._files_lock, suppress(StorageBusyError):  # another process has the segment open
                if self._files.get(journal.number) is journal:
                    self._make_segment(journal)
                    converted += journal.bytes
            if converted >= LOG_CONVERT_BYTES_MAX:
                break
        if self._end[0] - self._maintained <= 1:  # idle, apart from the header of a new journal
            with self._files_lock:
                self._segment_writer.release_if_unused()
        self._maintained = self._end[0]

    def _preallocate(self) -> None:
        journal = self._journal
        is_useful = journal.rows >= LOG_PREALLOCATE_ROWS and _has_small_rows(journal)
        if is_useful and not self._preallocated.is_ready and self._has_space(self._segment_bytes):
            with self._poisoning():
                self._preallocated.grow()

    def _old_journals(self) -> list[Journal]:
        now = time.monotonic()
        with self._lock:
            journals = [file for file in self._files.values() if isinstance(file, Journal)]
        if journals[-1].rows <= 1:  # only its header
            journals.pop()
        old: list[Journal] = []
        for journal in journals:
            if journal.used_since is None:
                journal.used_since = now
            if now - journal.used_since >= self.journal_seconds:
                old.append(journal)
        return old

    def _close_journal(self, journal: Journal) -> None:
        if self._journal is journal:  # otherwise there is no reason to wait for an append
            with self._append_lock:
                self._check_usable()
                if self._journal is journal:
                    self._rotate()

    def _make_segment(self, journal: Journal) -> None:
        with self._poisoning():
            self._segment_writer.write(journal)
        with self._read_lock, self._poisoning():
            segment = Segment.attach_copy(self._database.engine(), self.directory, journal)
            with self._lock:
                self._files[journal.number] = segment
            self._drop(journal)

    def verifier(self) -> Verifier:
        """A scrubber for the log. Any one thread may run its steps."""
        return Verifier(self)

    @contextmanager
    def reading_files(self) -> Iterator[list[Journal | Segment] | None]:
        """Give the verifier all files in ascending order, or None if the log is closed. Reads and removals
        wait meanwhile."""
        with self._read_lock:
            with self._lock:
                files = None if self._closed else list(self._files.values())
            yield files

    def drop_cache(self) -> None:
        """Evict cached blocks, so that later reads come from disk."""
        with self._read_lock:
            if not self._closed:
                self._database.drop_cache()
                for file in list(self._files.values()):
                    if isinstance(file, Journal):
                        file.drop_cache()

    def close(self) -> None:
        """Sync the high-water mark and close the files. Idempotent."""
        with self._append_lock, self._files_lock, self._read_lock, self._lock:
            if self._closed:
                return
            self._closed = True
            try:
                if self._failure is None:
                    self._mark_file.advance(*self._end, self._positions.last_index, self._positions.last_term)
                    self._preallocated.discard(self._journal.path)
                self._segment_writer.release()
                self._database.close()
                for file in self._files.values():
                    if isinstance(file, Journal):
                        file.close()
            finally:
                self._mark_file.close()

    # --- files ----------------------------------------------------------------------------------

    def _rotate(self) -> Journal:
        end = (self._positions.last_index, self._positions.last_term)
        return self._begin_journal(self._hard_state, *end, resets=False)

    def _begin_journal(
        self, hard_state: HardState, base_index: Index, base_term: Term, *, resets: bool
    ) -> Journal:
        """Start a new journal. Its first row repeats the hard state, so that earlier files can be removed. On
        a full disk the log keeps its current journal."""
        number = max(file_numbers(self.directory), default=self._mark_file.mark.first_segment - 1) + 1
        header = SegmentHeader(FORMAT, number, base_index, base_term, self._end[1], resets)
        with self._poisoning():
            journal = Journal.create(self.directory, number, self._preallocated, is_synced=self._is_synced)
            try:
                first = Index(base_index + 1)
                end = self._write(journal, hard_state, first, base_index, encode_header(header))
                sync_directory(self.directory)  # before the high-water mark may refer to the file
            except StorageFullError:
                self._drop(journal)
                raise
        self._end = end
        with self._lock:
            self._files[number] = self._journal = journal
            self._hard_state = hard_state
            if resets:
                self._replacements += 1
                self._positions.reset(base_index, base_term)
        self._sync_mark()
        return journal

    def _rebase(self) -> None:
        """Durably record the base, then remove the files that it makes obsolete."""
        with self._files_lock:
            with self._lock:
                needed = self._positions.first_segment() or self._journal.number
                void = [file for number, file in self._files.items() if number < needed]
                base = (self._positions.base_index, self._positions.base_term)
            mark = self._mark_file.mark
            if (*base, needed) != (mark.base_index, mark.base_term, mark.first_segment):
                with self._poisoning():
                    self._mark_file.rebase(*base, needed)
            if not void:
                return
            with self._read_lock, self._poisoning():
                for file in void:
                    with self._lock:
                        del self._files[file.number]
                    self._drop(file)
                sync_directory(self.directory)

    def _drop(self, file: Journal | Segment) -> None:
        if isinstance(file, Journal):
            file.drop(self._preallocated)
        else:
            file.drop()

    def _has_space(self, needed_bytes: int) -> bool:
        """No segment is started on a nearly full disk: appends need the space."""
        return shutil.disk_usage(self.directory).free > needed_bytes + LOG_FREE_BYTES_MIN

    # --- checks ---------------------------------------------------------------------------------

    def _write(
        self, journal: Journal, hard_state: HardState, first: Index, last: Index, payload: bytes
    ) -> tuple[Sequence, Checksum]:
        sequence, checksum = self._end
        row = make_row(Sequence(sequence + 1), hard_state, first, last, payload, checksum)
        try:
            journal.append(row)
        except Exception:
            with self._poisoning():
                raise
        return row.sequence, row.checksum

    def _sync_mark(self) -> None:
        """Durably advance the high-water mark to the end of the log."""
        with self._lock:
            last = (self._positions.last_index, self._positions.last_term)
        with self._poisoning():
            self._mark_file.advance(*self._end, *last)
            self._mark_file.sync()

    @contextmanager
    def _poisoning(self) -> Iterator[None]:
        """Turn any failure into a permanent StorageFatalError; damage keeps its type. Only a full disk and a
        locked file pass through, since they leave everything unchanged."""
        try:
            yield
        except (StorageFullError, StorageBusyError):
            raise
        except StorageCorruptError as e:
            self._failure = e
            raise
        except Exception as e:
            self._failure = e
            raise StorageFatalError(f"{self.directory}: {e}") from e

    def _check_usable(self) -> None:
        assert not self._closed, f"log {self.directory} is closed"
        if self._failure is not None:
            raise StorageFatalError(
                f"{self.directory}: unusable after a failure; restart the member: {self._failure}"
            ) from self._failure

    def _check(self, index: Index, lowest: Index) -> None:
        self._check_usable()
        if index < lowest:
            raise CompactedError(index, self.base_index)
        assert index <= self.last_index, f"entry {index} is beyond the last, {self.last_index}"
