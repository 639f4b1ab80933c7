"""`OpenMember`: a member's parts and threads, from `open` until `close`."""

from __future__ import annotations

import os
import random
import sys
import time
import traceback
from collections.abc import Callable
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
from etcray.member.maintenance.flusher import Flusher, Maintainer
from etcray.member.recovery import RecoveredMember, enforce_minimum, founders_of, open_directory, recover
from etcray.member.relay.relay import Relay
from etcray.member.replica import Dependencies, Replica
from etcray.member.snapshots.backups import Backups
from etcray.member.snapshots.installer import SnapshotInstaller
from etcray.member.snapshots.sender import SnapshotSender
from etcray.member.storage import MemberStorage
from etcray.protocol.member import MemberStatus, PeerView
from etcray.protocol.spec import ClusterSpec, MemberSpec, Transport, waiting_polls_max
from etcray.raft.config import RaftConfig
from etcray.raft.ready import SoftState
from etcray.support.tick_clock import TickClock, wall_ms
from etcray.support.waiters import Waiter, run
from etcray_storage import versions
from etcray_storage.errors import OperatingError, StorageCorruptError
from etcray_storage.limits import (
    DISK_FREE_LOW_BYTES,
)
from etcray_storage.log import LogWriter
from etcray_storage.progress import Job
from etcray_storage.proto.rpc_pb2 import CORRUPT
from etcray_storage.types import MemberId

APPEND_DELAY_SECONDS: Final = {Transport.DIRECT: 0.025, Transport.RAY: 0.075}
"""`RaftConfig.append_delay_s` for each transport. After a late response, every entry goes to all followers
for a second. On `ray` that doubles the leader's calls, and a busy follower often takes 25 ms."""

CATCH_UP_SECONDS_MAX: Final = 10.0
"""How long a start waits for unflushed entries to be applied. Half a second is usual after heavy load."""

EXIT_FATAL: Final = 70


class OpenMember:
    """One incarnation of a member. Creates its parts, connects them, and starts and stops their threads."""

    def __init__(
        self,
        cluster: ClusterSpec,
        spec: MemberSpec,
        ray_node: str,
        measure_free: Callable[[Path], int],
        opening: Job,
        links: PeerLinks,
    ) -> None:
        """Recover from disk and join consensus, reporting the progress to `opening`."""
        begun = time.monotonic()
        self._spec = spec
        self._ray_node = ray_node
        self._opening = opening
        self.directory = open_directory(cluster, spec)
        try:
            recovered = recover(self.directory, cluster, opening)
            enforce_minimum(recovered, spec)
        except BaseException:
            self.directory.close()
            raise
        self.commit_at_start = recovered.commit_index
        self.clock = TickClock(time.monotonic, cluster.timing.heartbeat_seconds)
        """The clock for timeouts. The Raft timer reads it often enough to keep it running."""
        self._leader_log = LeaderLog(self.directory.path, spec.name)
        self._notes = EventNotes(
            self.directory.path, spec.name, recovered.machine, recovered.commit_index, self._name_of
        )
        self.links = links
        self._create_parts(cluster, recovered, measure_free)

        self.applier.start()
        self.flusher.start()
        self.maintainer.start()
        self.replica.begin()
        self.driver.start_timer(self.clock.tick_seconds / 2)
        self.replica.leases.start()
        self._catch_up()
        self._notes.opened(time.monotonic() - begun)

    def _create_parts(
        self, cluster: ClusterSpec, recovered: RecoveredMember, measure_free: Callable[[Path], int]
    ) -> None:
        """Each part is given the earlier parts that it uses. It reaches a later part only through a lambda,
        which is not called before `__init__` starts the threads."""
        self.writer = LogWriter(
            recovered.log,
            self.fail,
            self.directory.check_owned,
            lambda: self.storage.disk_is_full(),
            self._notes.slow_write,
        )
        self.replica: Replica = self._make_replica(cluster, recovered)
        member, replica, applier, driver = self._spec.id, self.replica, self.applier, self.driver
        storage = MemberStorage(
            cluster,
            self.directory,
            recovered,
            replica,
            measure_free=measure_free,
            limit_log_compaction=lambda through: self.sender.compactable(through, self.clock()),
            history_position=lambda: self.row_feed.progress.read_through,
            on_disk_full=self._notes.disk_is_full,
        )
        self.storage: MemberStorage = storage
        self.maintainer = Maintainer(storage.maintain, self.fail)
        self.flusher = Flusher(storage.flush, storage.is_flush_due, self._poll, self.fail)
        self.sender: SnapshotSender = SnapshotSender(storage, replica, self.links, self.maintainer)
        self.installer: SnapshotInstaller = SnapshotInstaller(
            storage, replica.fence, driver, self.maintainer, self._notes.snapshot_refused
        )
        storage.measure_space()
        election_seconds = cluster.timing.election_seconds
        self.relay: Relay = Relay(replica, self.links, self.clock, election_seconds, self.request_failed)
        self.watching = WatchServer(
            member, storage, applier, driver, replica.calls.held, waiting_polls_max(cluster)
        )
        self.row_feed: RowFeed = RowFeed(member, storage, applier, driver, self.clock)
        backups = self.directory.path / "backups"
        self.backups = Backups(member, storage, driver, founders_of(cluster), backups, self.clock)

    def _catch_up(self) -> None:
        """Wait until the committed entries that the tables lack are applied, so that serializable reads do
        not see an older state than before the restart."""
        first = self.storage.tables.applied_index
        self._opening.begin_counted(
            "catches up",
            self.commit_at_start - first,
            "entries",
            lambda: self.applier.machine.applied_index - first,
        )
        caught_up: Waiter[bool] = Waiter()
        self.applier.when_applied(self.commit_at_start, caught_up)
        caught_up.wait(CATCH_UP_SECONDS_MAX)

    def _make_replica(self, cluster: ClusterSpec, recovered: RecoveredMember) -> Replica:
        config = RaftConfig(
            member=self._spec.id,
            election_s=cluster.timing.election_seconds,
            heartbeat_s=cluster.timing.heartbeat_seconds,
            append_delay_s=APPEND_DELAY_SECONDS[cluster.transport],
            append_bytes_max=cluster.tuning.append_bytes,
            appends_in_flight_max=cluster.tuning.appends_in_flight,
        )
        dependencies = Dependencies(
            clock=self.clock,
            time_ms=wall_ms,
            rng=random.Random(os.urandom(16)),
            writer=self.writer,
            on_snapshot_wanted=lambda wanted: self.sender.want(wanted),
            on_snapshot=lambda meta: self.installer.want(meta),
            hold_back=lambda messages: self.installer.hold_back_unready(messages),
            on_failure=self.fail,
            on_request_failed=self.request_failed,
            on_leader=self._leader_changed,
            on_slow_apply=self._notes.slow_apply,
            throttle=lambda: self.storage.flush_if_behind(),
            on_state=self._notes.compare,
            upkeep=cluster.upkeep,
            live_bytes=lambda: self.storage.tables.size_in_use_bytes,
            streams=self.links,
        )
        return Replica(
            cluster.cluster_id,
            self.directory.incarnation,
            config,
            recovered.log,
            recovered.log.hard_state,
            recovered.tables.membership,
            recovered.machine,
            dependencies,
        )

    def _leader_changed(self, before: SoftState, now: SoftState) -> None:
        self._leader_log.note(before, now)
        self.relay.leader_changed()

    @property
    def applier(self) -> Applier:
        return self.replica.applier

    @property
    def driver(self) -> Driver:
        return self.replica.driver

    # --- background work ------------------------------------------------------------------------

    def configure(self, cluster: ClusterSpec) -> None:
        """Apply changed quota and compaction settings, from any thread."""
        self.storage.cluster = cluster
        self.replica.set_upkeep(cluster.upkeep)

    def _poll(self) -> None:
        """The flusher's short periodic jobs. Ownership is checked first: if the directory was replaced, it
        belongs to another member, and nothing may be created in it."""
        self.directory.check_owned()
        self.storage.maintain_log()
        self._leader_log.write(self._name_of)
        self._notes.write()
        self.backups.poll()
        self.installer.poll()
        self.storage.check_free_space()
        self.replica.poll()

    def _name_of(self, member: MemberId) -> str:
        names = {one.id: one.name for one in self.storage.cluster.members}
        names |= {one.id: one.name for one in self.applier.machine.members if one.name}
        return names.get(member, f"{member:x}")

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
            disk_use=self.storage.disk_use,
            incarnation=self.directory.incarnation,
            process_id=os.getpid(),
            ray_node=self._ray_node,
            data_directory=self._spec.data_directory,
            size_bytes=self.storage.tables.size_bytes,
            size_in_use_bytes=self.storage.tables.size_in_use_bytes,
            quota_bytes=self.storage.quota_bytes,
            prefix_quotas=machine.prefix_quotas,
            ready=ready,
            opening=None if ready else self._opening.progress,
            counts=count(self.replica, self.storage, self.writer, self.links, self.row_feed.progress),
            cluster_version=machine.cluster_version,
            supported_version=versions.NEWEST,
            host=os.uname().nodename,
            is_auth_disabled=machine.is_open,
            wall_ms=wall_ms(),
            replicated_ms=machine.time_ms,
            compaction_due=self.replica.compactor.target,
        )

    def hand_over(self) -> None:
        """If this member leads, transfer the leadership, so that clients need not wait for an election. Takes
        a bounded time, during which the member must still serve calls."""
        run(self.replica.calls.hand_over())

    def close(self) -> None:
        """Leave consensus, flush everything applied, and close all files."""
        self.backups.close()
        self.relay.close()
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
        self.storage.close()
