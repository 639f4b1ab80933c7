"""`OpenMember`: a member's parts and threads, from `open` until `close`."""

from __future__ import annotations

import os
import random
import sys
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.driver import Driver
from etcray.member.consensus.leader_log import LeaderLog
from etcray.member.consensus.peer_links import PeerLinks
from etcray.member.counts import count
from etcray.member.event_notes import EventNotes
from etcray.member.feeds.row_feed import RowFeed
from etcray.member.feeds.watching import WatchServer
from etcray.member.maintenance import disk_use
from etcray.member.maintenance.flusher import Flusher, Maintainer
from etcray.member.recovery import RecoveredMember, founders_of, hold_to_minimum, open_directory, recover
from etcray.member.replica import Replica, Surroundings
from etcray.member.snapshots.backups import Backups
from etcray.member.snapshots.installer import SnapshotInstaller
from etcray.member.snapshots.sender import SnapshotSender
from etcray.protocol.member import MemberStatus, PeerView
from etcray.protocol.spec import ClusterSpec, MemberSpec, Transport
from etcray.raft.config import RaftConfig
from etcray.support.tick_clock import TickClock, wall_ms
from etcray.support.waiters import Waiter, run
from etcray_storage import versions
from etcray_storage.errors import OperatingError, StorageCorruptError, StorageFullError
from etcray_storage.files.disk_space import Ballast
from etcray_storage.histogram import Histogram, disk_histogram
from etcray_storage.limits import (
    BALLAST_BYTES,
    DISK_FREE_ENOUGH_BYTES,
    DISK_FREE_LOW_BYTES,
    FLUSH_ROWS,
    MAINTENANCE_RETRY_SECONDS,
    MIB,
)
from etcray_storage.log import SEGMENT_FORMAT_COLUMNS, LogWriter
from etcray_storage.mvcc.rows import RevisionRow
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD, QUOTA_TIGHT_SHARE
from etcray_storage.mvcc.tables.tables import Tables
from etcray_storage.mvcc.tables.verification import Verifier
from etcray_storage.progress import Job
from etcray_storage.proto.rpc_pb2 import CORRUPT
from etcray_storage.types import Index, MemberId
from etcray_storage.versions import LOG_COLUMNS

APPEND_PATIENCE_SECONDS: Final = {Transport.DIRECT: 0.025, Transport.RAY: 0.075}
"""`RaftConfig.append_delay_s` for each transport. After a late response, every entry goes to all followers
for a second. On `ray` that doubles the leader's calls, and a busy follower often takes 25 ms."""

DISK_LOOK_SECONDS: Final = 1.0
"""How often a member looks how much room its disk has."""

LOG_CATCH_UP_ENTRIES: Final = 5_000
LOG_CATCH_UP_BYTES: Final = 128 * MIB
"""Entries kept behind the flushed index, so that a short absence needs no snapshot: as many as both
numbers allow."""

FLUSH_BYTES: Final = 24 * MIB
"""The tables are also written once so many bytes of rows or of the log wait for it: large values would take
too much memory and room."""
UNFLUSHED_BYTES_MAX: Final = 2 * FLUSH_BYTES
"""With so many bytes of rows in memory, apply waits for the tables."""
FLUSH_BYTES_MIN: Final = 4 * MIB
"""They are also written when so many bytes could exceed the quota, which counts only what they hold."""

VERIFY_STEP_SECONDS: Final = 10.0
"""Between two steps of the check of what is stored; they take turns between the log and the tables."""


CATCH_UP_SECONDS_MAX: Final = 10.0
"""How long a start waits for unflushed entries to be applied. Half a second is usual after heavy load."""

EXIT_FATAL: Final = 70


class OpenMember:
    """One incarnation of a member on its directory."""

    def __init__(
        self,
        cluster: ClusterSpec,
        spec: MemberSpec,
        ray_node: str,
        measure_free: Callable[[Path], int],
        opening: Job,
        links: PeerLinks,
    ) -> None:
        """Recover from disk, and begin to take part. `opening` is told how far that is."""
        begun = time.monotonic()
        self.cluster = cluster
        self._spec = spec
        self._ray_node = ray_node
        self._measure_free = measure_free
        self.directory = open_directory(cluster, spec)
        self._opening = opening
        try:
            recovered = recover(self.directory, cluster, opening)
            hold_to_minimum(recovered, spec)
        except BaseException:
            self.directory.close()
            raise
        self.clock = TickClock(time.monotonic, cluster.timing.heartbeat_seconds)
        """For whoever is patient with others. The raft timer sees to it that it is read often enough."""
        self._leader_log = LeaderLog(self.directory.path, spec.name)
        self._notes = EventNotes(
            self.directory.path, spec.name, recovered.machine, recovered.commit_index, self._name_of
        )
        self._last_time_ms = 0
        self._time_lock = threading.Lock()
        self._ballast = Ballast(self.directory.path)
        self._look_at = 0.0
        """When to measure the disk's room again."""
        self.tables = recovered.tables
        """Replaced when a snapshot is installed, under `flushing` and `Applier.state`."""
        self.log = recovered.log
        self._log_verifier = self.log.verifier()
        self._tables_verifier: tuple[Tables, Verifier] | None = None
        """With the tables that it checks, because an installed snapshot brings others."""
        self._maintain_at = 0.0
        """When to look after the tables again, for which there was no room."""
        self._verify_at = 0.0
        """When to take the next step of the check,"""
        self._verifies_tables = False
        """and what the last one was of."""
        self.writer = LogWriter(
            self.log, self.fail, self.directory.check_owned, self.disk_is_full, self._notes.slow_write
        )
        self.maintainer = Maintainer(self._maintain, self.fail)
        self.flusher = Flusher(self.flush, self._is_flush_due, self._look, self.fail)
        self.flushing = threading.Lock()
        self.table_writes = disk_histogram()
        self.defragmentations = Histogram(0.1, 13)
        self._flush_again_at = 0.0
        """When to try again what found no room; 0 if the last flush was written."""
        self.sender = SnapshotSender(self)
        self.installer = SnapshotInstaller(self, self._notes.snapshot_refused)
        self.links = links
        self.replica = self._make_replica(recovered)
        self._measure_space()
        self.watching = WatchServer(spec.id, self, self.driver)
        self.row_feed = RowFeed(spec.id, self, self.driver, self.clock)
        backups = self.directory.path / "backups"
        self.backups = Backups(spec.id, self, self.driver, founders_of(cluster), backups, self.clock)
        self.commit_at_start = recovered.commit_index
        self.applier.start()
        self.flusher.start()
        self.maintainer.start()
        self.replica.begin()
        self.driver.start_timer(self.clock.tick_seconds / 2)
        self.replica.leases.start()
        self._catch_up()
        self._notes.opened(time.monotonic() - begun)

    def _measure_space(self) -> None:
        """Before the member takes part, so that its first report raises no alarm without a reason."""
        if 0 < self.cluster.upkeep.quota_bytes * QUOTA_TIGHT_SHARE < self.tables.size_bytes:
            self.tables.count_space()  # until then the whole file counts
        self._disk_use: dict[str, int] = {}
        self._measure_at = 0.0
        self._look_at_disk()

    def _catch_up(self) -> None:
        """Wait until the committed entries that the tables lack are applied, so that serializable reads do
        not see an older state than before the restart."""
        first = self.tables.applied_index
        self._opening.begin_counted(
            "catches up",
            self.commit_at_start - first,
            "entries",
            lambda: self.applier.machine.applied_index - first,
        )
        caught_up: Waiter[bool] = Waiter()
        self.applier.when_applied(self.commit_at_start, caught_up)
        caught_up.wait(CATCH_UP_SECONDS_MAX)

    def _make_replica(self, recovered: RecoveredMember) -> Replica:
        config = RaftConfig(
            member=self._spec.id,
            election_s=self.cluster.timing.election_seconds,
            heartbeat_s=self.cluster.timing.heartbeat_seconds,
            append_patience_s=APPEND_PATIENCE_SECONDS[self.cluster.transport],
            append_bytes_max=self.cluster.tuning.append_bytes,
            appends_in_flight_max=self.cluster.tuning.appends_in_flight,
        )
        surroundings = Surroundings(
            clock=self.clock,
            time_ms=self.time_ms,
            rng=random.Random(os.urandom(16)),
            writer=self.writer,
            on_snapshot_wanted=self.sender.want,
            on_snapshot=self.installer.want,
            hold_back=self.installer.hold_back_unready,
            on_failure=self.fail,
            on_request_failed=self.request_failed,
            on_leader=self._leader_log.note,
            on_slow_apply=self._notes.slow_apply,
            throttle=self._flush_if_behind,
            on_state=self._notes.compare,
            upkeep=self.cluster.upkeep,
            live_bytes=lambda: self.tables.size_in_use_bytes,
            streams=self.links,
        )
        return Replica(
            self.cluster.cluster_id,
            self.directory.incarnation,
            config,
            recovered.log,
            recovered.log.hard_state,
            recovered.tables.membership,
            recovered.machine,
            surroundings,
        )

    @property
    def applier(self) -> Applier:
        return self.replica.applier

    @property
    def driver(self) -> Driver:
        return self.replica.driver

    def time_ms(self) -> int:
        """The wall clock for new entries; never goes back within this process. (Across leaders the
        state machine keeps it monotonic, because it sees the entries of all of them.)"""
        with self._time_lock:
            self._last_time_ms = max(self._last_time_ms, wall_ms())
            return self._last_time_ms

    # --- background work ------------------------------------------------------------------------

    def flush(self) -> None:
        """Write what was applied since the last flush, then let go of the log that it covers. On a full
        disk it stays staged, for a later call: the log has it."""
        with self.flushing:
            with self.applier.state:
                flush = self.applier.machine.take_flush()
                if flush is not None:
                    self.tables.stage(flush)
            begun = time.monotonic()
            try:
                if self.tables.write():  # also what a read of history has staged
                    self.table_writes.note(time.monotonic() - begun)
            except StorageFullError:
                self.disk_is_full()
                self._flush_again_at = time.monotonic() + DISK_LOOK_SECONDS
                return
            self._flush_again_at = 0.0
            settled = self.applier.settled_index
            through = self._compactable(min(self.tables.applied_index, settled))
            # The state of a snapshot is ahead of the core and of the log until both are reset to it, and a
            # log that reaches as far may hold other entries there.
            if self.log.base_index < through and settled <= self.driver.applied_index:
                # The core first: it must not look for an entry that the log has just let go of.
                self.driver.log_compacted_to(through)
                self.log.compact(through)

    def _flush_if_behind(self) -> None:
        """Writes that arrive faster than the tables take them wait here, instead of filling the memory."""
        waiting = self.applier.machine.unflushed_bytes + self.tables.staged_bytes
        if waiting >= UNFLUSHED_BYTES_MAX and not self._flush_again_at:
            self.flush()

    def _is_flush_due(self) -> bool:
        """Whether enough waits to be written, or there was no room for it a while ago."""
        if self._flush_again_at:
            return time.monotonic() >= self._flush_again_at
        machine, tables = self.applier.machine, self.tables
        if machine.low_on_space and machine.compact_revision > tables.compact_revision:
            return True  # puts are refused until it counts
        most, quota = FLUSH_BYTES, self.cluster.upkeep.quota_bytes
        if quota:
            most = min(most, max(quota - tables.size_in_use_bytes, FLUSH_BYTES_MIN))
        return (
            machine.unflushed_rows + tables.staged_rows >= FLUSH_ROWS
            or machine.unflushed_bytes + tables.staged_bytes >= most
            or self.log.first_within(most) - 1 > tables.applied_index
        )

    def _compactable(self, stored: Index) -> Index:
        """Up to where the log may forget: what the tables hold, less what lagging peers may want. After a
        defragmentation it also forgets what every peer has, which may include erased values."""
        by_bytes = self.log.first_within(LOG_CATCH_UP_BYTES) - 1
        retired = self.log.retired_through
        if retired > self.log.base_index:
            retired = min([retired, *(peer.match_index for peer in self.driver.status().peers)])
        through = Index(min(stored, max(stored - LOG_CATCH_UP_ENTRIES, by_bytes, retired)))
        if self.replica.free_bytes < DISK_FREE_ENOUGH_BYTES:
            return through
        # A longer log than this costs more than another snapshot.
        longest = self.log.first_within(LOG_CATCH_UP_BYTES + self.tables.size_bytes) - 1
        return Index(min(through, max(longest, self.sender.compactable(through, self.clock()))))

    def _look(self) -> None:
        """What is short and has to be done often. First of all: a directory that another one has replaced
        belongs to somebody else, and nothing may be created in it."""
        self.directory.check_owned()
        if self.applier.machine.cluster_version >= LOG_COLUMNS:
            self.log.segment_format = SEGMENT_FORMAT_COLUMNS
        try:
            self.log.maintain()
        except StorageFullError:
            self.disk_is_full()
        self._leader_log.write(self._name_of)
        self._notes.write()
        self.backups.look()
        self.installer.look()
        now = time.monotonic()
        if now >= self._look_at:
            self._look_at = now + DISK_LOOK_SECONDS
            if self._look_at_disk() >= DISK_FREE_LOW_BYTES + BALLAST_BYTES:
                self._ballast.make()
        self.replica.look()

    def _look_at_disk(self) -> int:
        """Returns the free bytes. What takes the space is measured before an alarm can be raised for it."""
        free = self._measure_free(self.directory.path)
        if free < DISK_FREE_ENOUGH_BYTES and not self._disk_use:
            self._disk_use = disk_use.measure(self.directory.path, self.cluster, free)
        self.replica.free_bytes = free
        return free

    def _name_of(self, member: MemberId) -> str:
        names = {one.id: one.name for one in self.cluster.members}
        names |= {one.id: one.name for one in self.applier.machine.members if one.name}
        return names.get(member, f"{member:x}")

    def disk_is_full(self) -> bool:
        """Something found no room. Give up the reserve, and say so in the next envelope. True if there
        was a reserve: trying again makes sense then."""
        self.replica.free_bytes = 0
        self._notes.disk_is_full()
        return self._ballast.release()

    @property
    def read_by_history(self) -> int:
        """What follows this revision the tables keep for the history, if there is one, and if the disk is not
        short of room."""
        if self.cluster.history is None or self.replica.free_bytes < DISK_FREE_LOW_BYTES:
            return NOTHING_UNREAD
        return self.row_feed.progress.read_through

    def _maintain(self) -> None:
        """What may take long, or can wait: run when no other job does. One piece of the check at a time,
        so that it never takes the disk from anybody: all of it is read again and again, slowly."""
        now = time.monotonic()
        with suppress(StorageFullError):  # the file is being reopened; the next round counts
            self.tables.count_space()
        if now >= self._measure_at:
            self._measure_at = now + disk_use.MEASURE_SECONDS
            self._disk_use = disk_use.measure(self.directory.path, self.cluster, self.replica.free_bytes)
        if now >= self._maintain_at:
            try:
                quota = self.cluster.upkeep.quota_bytes
                self.tables.maintain(
                    read_through=self.read_by_history, quota_bytes=quota, pinned=self.applier.values.pinned
                )
            except StorageFullError:  # it needs more room than is free, which may still be much
                self._maintain_at = now + MAINTENANCE_RETRY_SECONDS
        if now >= self._verify_at:
            self._verify_at = now + VERIFY_STEP_SECONDS
            self._verifies_tables = not self._verifies_tables
            if self._verifies_tables:
                self._tables_verifier_now().step()
            else:
                self._log_verifier.step()

    def _tables_verifier_now(self) -> Verifier:
        tables = self.tables
        if self._tables_verifier is None or self._tables_verifier[0] is not tables:
            self._tables_verifier = (tables, tables.verifier(self._find_difference))
        return self._tables_verifier[1]

    def _find_difference(self, rows: Sequence[RevisionRow]) -> RevisionRow | None:
        with self.applier.state:
            return self.applier.machine.find_difference(rows)

    def request_failed(self, error: Exception) -> None:
        """Log an unexpected error that has failed one request and changed nothing."""
        text = "".join(traceback.format_exception(error))
        self._notes.request_failed(error, text)

    def fail(self, error: BaseException) -> None:
        """Exit the process: a member whose memory and disk may disagree must send nothing more. The
        supervisor restarts it, and it recovers from disk. A damaged directory is quarantined first."""
        text = "".join(traceback.format_exception(error))
        try:
            self.directory.check_owned()  # or the report would go into another member's directory
            if isinstance(error, StorageCorruptError):
                self.directory.quarantine(str(error))
            details = self.directory.path / "last-failure.txt"
            details.write_text(text)
            self._notes.failed(error, details)
        except (OSError, OperatingError) as e:
            text += f"(and no note of it was left in {self.directory.path}: {e})\n"
        finally:
            sys.stderr.write(text)
            sys.stderr.flush()
            os._exit(EXIT_FATAL)

    # --- status and shutdown --------------------------------------------------------------------

    def status(self) -> MemberStatus:
        raft = self.driver.status()
        with self.applier.state:
            machine = self.applier.machine
            applied_index, state_hash = machine.applied_index, machine.state_hash
        now = self.clock()
        ready = applied_index >= self.commit_at_start
        return MemberStatus(
            member=self._spec.id,
            name=self._spec.name,
            role=str(self.driver.soft_state.role),
            term=raft.term,
            leader=self.driver.soft_state.leader,
            last_index=raft.last_index,
            commit_index=raft.commit,
            applied_index=applied_index,
            revision=machine.revision,
            compact_revision=machine.compact_revision,
            membership=machine.membership,
            members=machine.members,
            removed_ids=tuple(sorted(machine.removed_ids)),
            alarms=machine.alarms,
            is_learner=self._spec.id in machine.membership.learners,
            removed=self.replica.is_removed,
            corrupt=(self._spec.id, CORRUPT) in machine.alarms,
            state_hash=state_hash,
            transfer_target=raft.transfer_target,
            peers=tuple(
                PeerView(peer.member, peer.match_index, max(0.0, now - peer.heard_at), peer.is_learner)
                for peer in raft.peers
            ),
            free_bytes=self.replica.free_bytes,
            low_on_space=self.replica.free_bytes < DISK_FREE_LOW_BYTES,
            disk_use=self._disk_use,
            incarnation=self.directory.incarnation,
            process_id=os.getpid(),
            ray_node=self._ray_node,
            data_directory=self._spec.data_directory,
            size_bytes=self.tables.size_bytes,
            size_in_use_bytes=self.tables.size_in_use_bytes,
            quota_bytes=self.cluster.upkeep.quota_bytes,
            prefix_quotas=machine.prefix_quotas,
            ready=ready,
            opening=None if ready else self._opening.progress,
            counts=count(self),
            cluster_version=machine.cluster_version,
            supported_version=versions.NEWEST,
        )

    def hand_over(self) -> None:
        """If this member leads, transfer the leadership, so that clients need not wait for an election. Takes
        a bounded time, during which the member must still serve calls."""
        run(self.replica.calls.hand_over())

    def close(self) -> None:
        """Leave consensus, flush everything applied, and close all files."""
        self.backups.close()
        self.replica.leases.close()
        self.replica.close()
        self.maintainer.close()  # a snapshot that is being installed still needs the writer
        self.installer.close()
        self.writer.close()
        self.applier.close()
        self.flusher.close()
        self._leader_log.write(self._name_of)
        self._leader_log.close()
        self._notes.close()
        self.log.close()
        self.tables.close()
        self.directory.close()
