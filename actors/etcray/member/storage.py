"""An open member's files: the tables, the log, and the disk space that they use.

`MemberStorage` decides when to flush, trim the log, rewrite the tables and verify stored data. It starts no
thread; each section of the class says which thread runs it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.driver import Driver
from etcray.member.maintenance import disk_use
from etcray.member.maintenance.purge import Purge
from etcray.member.recovery import RecoveredMember, machine_of
from etcray.protocol.spec import ClusterSpec
from etcray.support.memory import free_memory
from etcray_storage.errors import StorageFullError
from etcray_storage.files.data_directory import DataDirectory
from etcray_storage.files.disk_space import Ballast
from etcray_storage.machine.machine import StateMachine
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD, QUOTA_TIGHT_SHARE
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.mvcc.tables.verification import Verifier
from etcray_storage.protocol.limits import (
    BALLAST_BYTES,
    DISK_FREE_ENOUGH_BYTES,
    DISK_FREE_LOW_BYTES,
    FLUSH_ROWS,
    MAINTENANCE_RETRY_SECONDS,
    MIB,
)
from etcray_storage.protocol.types import Index
from etcray_storage.support.histogram import Histogram, disk_histogram

DISK_POLL_SECONDS: Final = 1.0
"""How often a member measures its free disk space."""

LOG_CATCH_UP_ENTRIES: Final = 5_000
LOG_CATCH_UP_BYTES: Final = 128 * MIB
LOG_CATCH_UP_FILES: Final = 64
"""The log keeps flushed entries up to these limits, so that a peer that was briefly away needs no snapshot.
A trickle of writes makes a file a minute, and a start opens them all."""

FLUSH_BYTES: Final = 24 * MIB
"""A flush is due at this many unflushed bytes of rows or log, so that large values fill neither the memory
nor the disk."""

UNFLUSHED_BYTES_MAX: Final = 2 * FLUSH_BYTES
"""At this many unflushed bytes of rows, the applier waits for a flush."""

UNFLUSHED_QUOTA_SHARE_MAX: Final = 0.05
"""The size in use counts only flushed rows, and clients decide by it. So it may lag by this share at most."""

FLUSH_BYTES_MIN: Final = 4 * MIB
"""The lowest flush threshold. The quota counts only flushed rows, so the threshold falls near the quota."""

TRIM_ROUNDS_MAX: Final = 2_000
TRIM_PAUSE_SECONDS: Final = 0.001
"""In one turn, the maintainer frees compacted changes in so many steps, with this pause after each."""

VERIFY_STEP_SECONDS: Final = 10.0
"""The interval between two steps of scrubbing, which alternate between the log and the tables."""


class MemberStorage:
    """Owns the tables and the log, from recovery until `close`."""

    def __init__(
        self,
        cluster: ClusterSpec,
        directory: DataDirectory,
        recovered: RecoveredMember,
        applier: Applier,
        driver: Driver,
        *,
        measure_free: Callable[[Path], int],
        limit_log_compaction: Callable[[Index], Index],
        history_position: Callable[[], int],
        on_disk_full: Callable[[], None],
        on_install: Callable[[StateMachine], None],
    ) -> None:
        """`limit_log_compaction` lowers an index to keep the entries that snapshot recipients need.
        `history_position` returns the revision that the history has read."""
        self.cluster = cluster
        self.quota_bytes = cluster.upkeep.quota_bytes
        """Replaced as a whole when the settings change."""
        self.directory: Final = directory
        self.log: Final = recovered.log
        self.tables = recovered.tables
        """Replaced by `install`, together with the state machine. Read both under `Applier.state`."""
        self.free_bytes = 0
        self._on_install = on_install
        self._applier = applier
        self._driver = driver
        self._measure_free = measure_free
        self._limit_log_compaction = limit_log_compaction
        self._history_position = history_position
        self._on_disk_full = on_disk_full
        self._ballast = Ballast(directory.path)
        self._purge = Purge(directory.path)
        self._retired_at = 0
        """The compact revision when this process last retired the log's files."""
        self.table_writes = disk_histogram()
        self.defragmentations = Histogram(0.1, 13)
        self.free_memory_bytes: int | None = None
        self.disk_use: dict[str, int] = {}
        """See `disk_use.measure`. The flusher and the maintainer replace it as a whole."""

        self._flushing = threading.Lock()
        self._flush_again_at = 0.0
        """When to retry a flush that found the disk full; 0 after a success. Written under `_flushing`."""

        self._poll_disk_at = 0.0
        """Only the flusher uses it."""

        # Only the maintainer uses these.
        self._measure_at = 0.0
        self._maintain_at = 0.0
        self._verify_at = 0.0
        self._verifies_tables = False
        self._log_verifier = self.log.verifier()
        self._tables_verifier: tuple[Tables, Verifier] | None = None

    # --- before the threads start, and after they have ended ------------------------------------

    def measure_space(self) -> None:
        """Call before the member joins consensus, so that its first report raises no false alarm."""
        if 0 < self.quota_bytes * QUOTA_TIGHT_SHARE < self.tables.size_bytes:
            self.tables.count_space()  # until then the whole file counts
        self._poll_disk()

    def close(self) -> None:
        self.log.close()
        self.tables.close()
        self.directory.mark_stopped()
        self.directory.close()

    # --- any thread -----------------------------------------------------------------------------

    def flush(self) -> None:
        """Write the applied changes to the tables, then trim the log. On a full disk the changes stay
        staged for a later call; the log still has them."""
        with self._flushing:
            with self._applier.state:
                flush = self._applier.machine.take_flush()
                if flush is not None:
                    self.tables.stage(flush)
            begun = time.monotonic()
            try:
                if self.tables.write():  # includes rows that a history read has staged
                    self.table_writes.note(time.monotonic() - begun)
            except StorageFullError:
                self.disk_is_full()
                self._flush_again_at = time.monotonic() + DISK_POLL_SECONDS
                return
            self._flush_again_at = 0.0
            applied = self._applier.compactable_index
            through = self._compactable(min(self.tables.applied_index, applied))
            # An installed snapshot is ahead of the core and the log until both are reset to it, and until
            # then the log may hold different entries at those indexes.
            if self.log.base_index < through and applied <= self._driver.applied_index:
                # Tell the core first, so that it never reads an entry that the log has dropped.
                self._driver.log_compacted_to(through)
                self.log.compact(through)

    def _compactable(self, stored: Index) -> Index:
        """The index up to which the log may be trimmed: the flushed index, less the entries that lagging
        peers may need. After a defragmentation, entries that all peers have are dropped too, since they may
        hold erased values."""
        by_size = (
            max(self.log.first_within(LOG_CATCH_UP_BYTES), self.log.first_in_newest(LOG_CATCH_UP_FILES)) - 1
        )
        retired = self.log.retired_through
        if retired > self.log.base_index:
            retired = min([retired, *(peer.match_index for peer in self._driver.status().peers)])
        through = Index(min(stored, max(stored - LOG_CATCH_UP_ENTRIES, by_size, retired)))
        if self.free_bytes < DISK_FREE_ENOUGH_BYTES:
            return through
        # A longer log than this costs more than another snapshot.
        longest = self.log.first_within(LOG_CATCH_UP_BYTES + self.tables.size_bytes) - 1
        return Index(min(through, max(longest, self._limit_log_compaction(through))))

    def flush_if_behind(self) -> None:
        """Backpressure for the applier: writes that outpace the tables wait instead of filling the memory."""
        waiting = self._applier.machine.unflushed_bytes + self.tables.staged_bytes
        if waiting >= UNFLUSHED_BYTES_MAX and not self._flush_again_at:
            self.flush()

    def defragment(self) -> None:
        """Rewrite the tables without compacted revisions, and retire the old log files. Raises
        StorageFullError."""
        begun = time.monotonic()
        self.flush()
        self._purge.record(defragmented=self.tables.compact_revision)
        self.tables.maintain(True, self.read_by_history, self.quota_bytes, self._applier.values.pinned)
        self._retire_log()
        self.defragmentations.note(time.monotonic() - begun)

    def _retire_log(self) -> None:
        compact_revision = self.tables.compact_revision
        self.log.retire_files()
        self._retired_at = compact_revision
        self.flush()

    @property
    def has_erased_values(self) -> bool:
        """Whether the files may still hold erased values that are compacted."""
        machine = self._applier.machine
        due = self._purge.due(machine.control.erasures, machine.compact_revision)
        return due > min(self.tables.complete_from, self._purge.progress.log_dropped)

    def disk_is_full(self) -> bool:
        """Called when a write found the disk full: report it to the peers, and release the ballast. Returns
        whether there was a ballast to release, in which case a retry may succeed."""
        self.free_bytes = 0
        self._on_disk_full()
        return self._ballast.release()

    @property
    def read_by_history(self) -> int:
        """The revision that the history has read; the tables keep later revisions for it. NOTHING_UNREAD if
        there is no history or disk space is low."""
        if self.cluster.history is None or self.free_bytes < DISK_FREE_LOW_BYTES:
            return NOTHING_UNREAD
        return self._history_position()

    # --- the flusher thread ---------------------------------------------------------------------

    def is_flush_due(self) -> bool:
        """Whether enough is unflushed, or it is time to retry after a full disk."""
        if self._flush_again_at:
            return time.monotonic() >= self._flush_again_at
        machine, tables = self._applier.machine, self.tables
        if machine.low_on_space and machine.compact_revision > tables.compact_revision:
            return True  # puts are refused until the compaction is flushed
        most, quota = FLUSH_BYTES, self.quota_bytes
        if quota:
            uncounted_max = min(quota - tables.size_in_use_bytes, int(quota * UNFLUSHED_QUOTA_SHARE_MAX))
            most = min(most, max(uncounted_max, FLUSH_BYTES_MIN))
        return (
            machine.unflushed_rows + tables.staged_rows >= FLUSH_ROWS
            or machine.unflushed_bytes + tables.staged_bytes >= most
            or self.log.first_within(most) - 1 > tables.applied_index
        )

    def maintain_log(self) -> None:
        try:
            self.log.maintain()
        except StorageFullError:
            self.disk_is_full()

    def check_free_space(self) -> None:
        """Measure the free space if that is due, and restore the ballast once it fits."""
        now = time.monotonic()
        if now >= self._poll_disk_at:
            self._poll_disk_at = now + DISK_POLL_SECONDS
            if self._poll_disk() >= DISK_FREE_LOW_BYTES + BALLAST_BYTES:
                self._ballast.make()

    def _poll_disk(self) -> int:
        """Returns the free bytes. `disk_use` is set first, so that an alarm can name what fills the disk."""
        free = self._measure_free(self.directory.path)
        if free < DISK_FREE_ENOUGH_BYTES and not self.disk_use:
            self.disk_use = disk_use.measure(self.directory.path, self.cluster, free)
        self.free_bytes = free
        return free

    # --- the maintainer thread ------------------------------------------------------------------

    def install(self, prepared: Path) -> None:
        """Replace the tables and the state machine by those of a snapshot, in one step for all readers."""
        with self._flushing, self._applier.state:
            self.tables.close()
            self.tables = Tables.open_installed(self.directory.path / "tables", prepared)
            self._on_install(machine_of(self.tables, self.cluster))

    def maintain(self) -> None:
        """The slow or deferrable work, run while the maintainer has no job. Scrubbing reads one piece at a
        time, so that it never competes for the disk, and starts over when it has read everything."""
        self._free_compacted()
        now = time.monotonic()
        with suppress(StorageFullError):  # the file is being reopened; the next round counts
            self.tables.count_space()
        if now >= self._measure_at:
            self._measure_at = now + disk_use.MEASURE_SECONDS
            self.disk_use = disk_use.measure(self.directory.path, self.cluster, self.free_bytes)
            self.free_memory_bytes = free_memory()
        if now >= self._maintain_at:
            try:
                self._maintain_files()
            except StorageFullError:  # a rewrite does not fit, which does not mean that the disk is full
                self._maintain_at = now + MAINTENANCE_RETRY_SECONDS
        if now >= self._verify_at:
            self._verify_at = now + VERIFY_STEP_SECONDS
            self._verifies_tables = not self._verifies_tables
            if self._verifies_tables:
                self._current_tables_verifier().step()
            else:
                self._log_verifier.step()

    def _maintain_files(self) -> None:
        """Rewrite the tables if that is worthwhile, and remove erased values. Raises StorageFullError."""
        due = self._purge.due(self._applier.machine.control.erasures, self.tables.compact_revision)
        if due > max(self._purge.progress.log_dropped, self._retired_at):
            self._retire_log()
        retired_at = self._retired_at  # read first, because a defragmentation may retire more files
        if self.log.base_index >= min(self.log.retired_through, self.log.last_index):
            self._purge.record(log_dropped=retired_at)
        read_through, pinned = self.read_by_history, self._applier.values.pinned
        is_due = self.tables.complete_from < due <= min(read_through, pinned)
        self.tables.maintain(is_due, read_through, self.quota_bytes, pinned)

    def _free_compacted(self) -> None:
        """Entries free only a few changes each, and an idle member has no entries."""
        for _ in range(TRIM_ROUNDS_MAX):
            with self._applier.state:
                if not self._applier.machine.trim():
                    return
            time.sleep(TRIM_PAUSE_SECONDS)  # or this thread would take the lock again before any other

    def _current_tables_verifier(self) -> Verifier:
        """The verifier of the current tables. It is recreated after a snapshot has replaced them."""
        tables = self.tables
        if self._tables_verifier is None or self._tables_verifier[0] is not tables:
            self._tables_verifier = (tables, tables.verifier(self._find_difference))
        return self._tables_verifier[1]

    def _find_difference(self, rows: Sequence[RevisionRow]) -> RevisionRow | None:
        with self._applier.state:
            return self._applier.machine.find_difference(rows)
