"""`OpenMember`: a member's parts and threads, from `open` until `close`."""

from __future__ import annotations

import os
import random
import sys
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Final

import msgspec

from etcray.member.cluster_time import ClusterTime
from etcray.member.consensus.applier import Applier
from etcray.member.consensus.calls import Calls
from etcray.member.consensus.driver import Driver
from etcray.member.consensus.exchange import Exchange
from etcray.member.consensus.fence import Fence, SelfReport
from etcray.member.consensus.internal_commands import InternalCommands
from etcray.member.consensus.leader_log import LeaderLog
from etcray.member.consensus.peers import LinkEvents, Peers
from etcray.member.consensus.raft_config import raft_config
from etcray.member.event_notes import EventNotes
from etcray.member.feeds.row_feed import RowFeed
from etcray.member.feeds.watching import WatchServer
from etcray.member.leases.expiry import LeaseManager
from etcray.member.maintenance.alarms import AlarmMonitor
from etcray.member.maintenance.duties import LeaderDuties
from etcray.member.maintenance.flusher import IDLE_CALLS_PER_SECOND, Flusher, Maintainer
from etcray.member.maintenance.purge import needed_compaction
from etcray.member.maintenance.reports import PeerReports, StateHashes
from etcray.member.outcome_ring import OutcomeRing
from etcray.member.recovery import RecoveredMember, enforce_minimum, founders_of, open_directory, recover
from etcray.member.relay.relay import Relay
from etcray.member.snapshots.backups import Backups
from etcray.member.snapshots.installer import SnapshotInstaller
from etcray.member.snapshots.sender import SnapshotSender
from etcray.member.stalls import BACKGROUND_TIMEOUTS
from etcray.member.storage import MemberStorage
from etcray.member.watchdog import Watchdog
from etcray.member.work import Activity, Work
from etcray.protocol.counts import MemberCounts, PeerCounts, durations
from etcray.protocol.envelope import Envelope
from etcray.protocol.log_entries import LogEntriesReply, LogEntriesRequest
from etcray.protocol.member import (
    DefragmentReply,
    HashKVReply,
    MemberStatus,
    Outcome,
    PeerView,
    decode_hash_kv_request,
)
from etcray.protocol.raft_events import RaftEventsReply
from etcray.protocol.spec import ClusterSpec, MemberSpec, Overrides, Transport, waiting_polls_max
from etcray.raft.events import RaftEvent
from etcray.raft.raft import Raft
from etcray.raft.ready import Role, SoftState
from etcray.support import timers
from etcray.support.process_usage import own_usage
from etcray.support.tick_clock import TickClock, wall_ms
from etcray.support.waiters import Waiter, run
from etcray.transport.link import PeerTransport
from etcray_storage.errors import EtcdError, OperatingError, StorageCorruptError, StorageFullError
from etcray_storage.log import LogWriter
from etcray_storage.log.table import read_piece
from etcray_storage.machine.machine import StateMachine
from etcray_storage.mvcc.tables.space import NOTHING_UNREAD
from etcray_storage.proto.rpc_pb2 import CORRUPT
from etcray_storage.protocol import versions
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES
from etcray_storage.protocol.types import NOBODY, Entry, Index, MemberId, Membership
from etcray_storage.support.progress import Job

PROPOSAL_WRITE_SECONDS_MAX: Final = {Transport.DIRECT: 0.001, Transport.RAY: 0.02}
"""A proposal's own thread writes the log while a write takes no longer than this. On `direct` that thread
also reads the gateway's next calls."""

CATCH_UP_SECONDS_MAX: Final = 10.0
"""How long a start waits for unflushed entries to be applied. Half a second is usual after heavy load."""

EXIT_FATAL: Final = 70


class OpenMember:
    """One incarnation of a member. Creates its parts, connects them, and starts and stops their threads.

    Each part is given the earlier parts that it uses. It reaches a later part only through a lambda, which is
    not called before `__init__` starts the threads."""

    def __init__(
        self,
        cluster: ClusterSpec,
        spec: MemberSpec,
        ray_node: str,
        measure_free: Callable[[Path], int],
        opening: Job,
        transport: PeerTransport,
    ) -> None:
        """Recover from disk and join consensus, reporting the progress to `opening`."""
        begun = time.monotonic()
        self._spec = spec
        self.member = spec.id
        self._rng = random.Random(os.urandom(16))
        self._hashing = threading.Lock()
        self._defragmenting = threading.Lock()
        self._ray_node = ray_node
        self._opening = opening
        self.directory = open_directory(cluster, spec)
        try:
            recovered = recover(self.directory, cluster, opening)
            enforce_minimum(recovered, spec, self.directory)
        except BaseException:
            self.directory.close()
            raise
        self.commit_at_start = recovered.commit_index
        self.clock = TickClock(time.monotonic, cluster.timing.heartbeat_seconds)
        """The clock for timeouts. The Raft timer reads it often enough to keep it running."""
        self._leader_log = LeaderLog(self.directory.path, spec.name, self._name_of)
        self._notes = EventNotes(
            self.directory.path, spec.name, recovered.machine, recovered.commit_index, self._name_of
        )
        self._create_consensus(cluster, recovered, transport)
        self.time = ClusterTime(
            self.member,
            recovered.machine.time_ms,
            lambda: self.applier.machine.membership.voters,
            wall_ms,
            timers.since_boot,
        )
        self._create_leader_parts(cluster)
        self._create_services(cluster, recovered, measure_free)

        self.applier.start()
        self.flusher.start()
        self.maintainer.start()
        self.driver.begin()
        self.driver.start_timer(self.clock.tick_seconds / 2, self.watchdog.timer_ran)
        self.leases.start()
        self._catch_up()
        self._last_status = self._current_status()
        self.watchdog.start()
        self._notes.opened(time.monotonic() - begun)

    def _create_consensus(
        self, cluster: ClusterSpec, recovered: RecoveredMember, transport: PeerTransport
    ) -> None:
        machine, log = recovered.machine, recovered.log
        self.writer = LogWriter(
            log,
            self.fail,
            self._after_sync,
            lambda: self.storage.disk_is_full(),
            self._notes.slow_write,
        )
        self.hashes = StateHashes()
        self.hashes.applied(machine.applied_index, machine.state_hash)
        self.reports = PeerReports(self.hashes)
        self.outcomes = OutcomeRing(machine)
        self.applier: Applier = Applier(
            machine,
            self._applied,
            self._membership_applied,
            self.fail,
            self._notes.slow_apply,
            lambda: self.storage.flush_if_behind(),
        )
        self.fence = Fence(
            cluster.cluster_id,
            self.member,
            self.directory.incarnation,
            lambda member: self.applier.machine.is_removed(member),
            self._self_report,
        )
        events = LinkEvents(
            received=lambda envelope: self.exchange.receive([envelope]),
            rejected=lambda envelope: self.exchange.rejected(envelope),
            lost=lambda member: self.driver.peer_unreachable(member),
            failed=self.fail,
        )
        self.peers = Peers(transport, self.fence, events)
        config = raft_config(self.member, cluster.timing, cluster.transport, cluster.tuning)
        membership, applied = recovered.tables.membership, machine.applied_index
        self.driver: Driver = Driver(
            Raft(config, log, log.hard_state, membership, applied, self._rng, self.clock()),
            self.writer,
            log.hard_state,
            self.applier,
            self.clock,
            lambda wanted: self.sender.want(wanted),
            lambda meta: self.installer.want(meta),
            self.fail,
            lambda: self.relay.leader_changed(),
            self._decided,
            self.peers,
        )
        self.exchange: Exchange = Exchange(
            self.fence,
            self.driver,
            self.peers,
            self._record_report,
            lambda messages: self.installer.hold_back_unready(messages),
        )

    def _create_leader_parts(self, cluster: ClusterSpec) -> None:
        member, applier, driver, clock = self.member, self.applier, self.driver, self.clock
        election_seconds = cluster.timing.election_seconds
        sequences = count(self._rng.getrandbits(56) + 1)
        self.leases = LeaseManager(
            applier,
            driver,
            clock,
            self.time,
            extend_seconds=election_seconds,
            sequences=sequences,
            on_failure=self.fail,
        )
        commands = InternalCommands(driver, clock, self.time, sequences)
        self.alarms = AlarmMonitor(
            applier,
            commands,
            self.reports,
            member,
            lambda: self.storage.free_bytes,
            lambda: self.storage.tables.size_in_use_bytes,
            cluster.upkeep.quota_bytes,
            clock,
            election_seconds,
        )
        self.duties = LeaderDuties(
            member,
            applier,
            commands,
            self.alarms,
            cluster,
            clock,
            lambda: self.storage.tables.size_in_use_bytes,
            lambda: self.row_feed.progress.position if cluster.history else NOTHING_UNREAD,
            self._notes.compacted,
        )
        write_seconds_max = PROPOSAL_WRITE_SECONDS_MAX[cluster.transport]
        self.calls = Calls(
            self.fence,
            applier,
            driver,
            self.leases,
            clock,
            self.time,
            election_seconds,
            write_seconds_max,
            cluster.transport is Transport.RAY,
            self.request_failed,
        )
        self.relay = Relay(
            self.fence, applier, driver, self.peers, self.calls, clock, election_seconds, self.request_failed
        )

    def _create_services(
        self, cluster: ClusterSpec, recovered: RecoveredMember, measure_free: Callable[[Path], int]
    ) -> None:
        member, applier, driver = self.member, self.applier, self.driver
        storage = MemberStorage(
            cluster,
            self.directory,
            recovered,
            applier,
            driver,
            measure_free=measure_free,
            limit_log_compaction=lambda through: self.sender.compactable(through, self.clock()),
            history_position=lambda: self.row_feed.progress.read_through,
            on_disk_full=self._notes.disk_is_full,
            on_install=self._adopt,
        )
        self.storage: MemberStorage = storage
        self.maintainer = Maintainer(storage.maintain, self.fail)
        self.flusher: Flusher = Flusher(storage.flush, storage.is_flush_due, self._poll, self.fail)
        self.sender: SnapshotSender = SnapshotSender(storage, self.fence, driver, self.peers, self.maintainer)
        self.installer: SnapshotInstaller = SnapshotInstaller(
            storage, self.fence, driver, self.maintainer, self._notes.snapshot_refused
        )
        storage.measure_space()
        self.watching = WatchServer(
            member, storage, applier, driver, self.calls.held, waiting_polls_max(cluster)
        )
        self.row_feed: RowFeed = RowFeed(member, storage, applier, driver, self.clock, self.time)
        backups = self.directory.path / "backups"
        self.backups = Backups(member, storage, driver, founders_of(cluster), backups, self.clock)
        self.watchdog: Watchdog = Watchdog(
            driver,
            self._works,
            self.calls.working.__len__,
            cluster.timing.election_seconds,
            self._stalled,
        )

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

    # --- callbacks between the parts ------------------------------------------------------------

    def _decided(self, events: Sequence[RaftEvent]) -> None:
        self._leader_log.note(events)
        self.flusher.wake()

    def _after_sync(self) -> None:
        self.directory.check_owned()
        self.flusher.wake()

    def _applied(self, entry: Entry, machine: StateMachine) -> None:
        self.hashes.applied(entry.index, machine.state_hash)
        self.outcomes.add(machine, self.driver.soft_state, self.storage.log.base_index)
        self.leases.applied(entry, machine)
        self._notes.compare(machine)

    def _membership_applied(self, index: Index, membership: Membership) -> None:
        """Tell the core first: it may send a last message to a removed member before its peer is dropped."""
        self.driver.membership_applied(index, membership)
        for member in self.applier.machine.removed_ids:
            self.peers.remove(member)
            self.reports.forget(member)
            self.time.forget(member)
            self.duties.versions.forget(member)

    def _adopt(self, machine: StateMachine) -> None:
        """Switch to the state machine of an installed snapshot. The caller holds `applier.state`."""
        self.applier.replace(machine)
        self.outcomes = OutcomeRing(machine)
        self._notes.compare(machine)
        self.hashes.applied(machine.applied_index, machine.state_hash)
        for member in machine.removed_ids:
            self.peers.remove(member)

    def _works(self) -> list[Work]:
        loops = (
            self.applier.work,
            self.leases.work,
            self.flusher.work,
            self.maintainer.work,
            *self.relay.works,
        )
        return [self.driver.writing, self.driver.ticking, *loops, *self.applier.values.reads.copy()]

    def _stalled(self, activity: Activity) -> None:
        self._notes.stalled(activity.value)
        self.applier.events.end_polls()

    def _self_report(self) -> SelfReport:
        applied, state_hash = self.hashes.newest
        return SelfReport(
            applied,
            state_hash,
            self.storage.free_bytes,
            self.watchdog.stall is not None,
            self.watchdog.is_leader_sought,
            self.time.reading(),
        )

    def _record_report(self, envelope: Envelope) -> None:
        self.watchdog.record(envelope)
        if envelope.reading is not None:
            leads = self.driver.soft_state.role is Role.LEADER
            self.time.heard(envelope.sender, envelope.reading, leads=leads)
        now = self.clock()
        self.reports.record_free_bytes(envelope.sender, envelope.free_bytes, now)
        self.duties.versions.record(envelope.sender, envelope.version, now)
        if self.reports.record(envelope.sender, envelope.applied, envelope.state_hash):
            self.alarms.do_round()

    # --- background work ------------------------------------------------------------------------

    def set_overrides(self, overrides: Overrides) -> None:
        """See `LeaderDuties.set_overrides`."""
        self.duties.set_overrides(overrides)
        self.storage.quota_bytes = self.alarms.quota_bytes
        self.flusher.wake()

    def _poll(self) -> None:
        """The flusher's short periodic jobs. Ownership is checked first: if the directory was replaced, it
        belongs to another member, and nothing may be created in it."""
        self.directory.check_owned()
        state = self.driver.soft_state
        self.time.review(state.term if state.role is Role.LEADER else 0)
        self.storage.maintain_log()
        self._leader_log.write()
        self._notes.write()
        self.backups.poll()
        self.installer.poll()
        self.storage.check_free_space()
        self.calls.held.expire()
        meter = self.calls.meter
        meter.update(self.clock(), self.driver.status())
        if meter.load is not None and meter.load.calls_per_second > IDLE_CALLS_PER_SECOND:
            self.flusher.wake()  # gateways choose relays by this report, also if they only read
        self.duties.poll()
        self.storage.quota_bytes = self.alarms.quota_bytes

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
            self._leader_log.write()
        except (OSError, OperatingError) as e:
            text += f"(and no note of it was left in {self.directory.path}: {e})\n"
        finally:
            sys.stderr.write(text)
            sys.stderr.flush()
            os._exit(EXIT_FATAL)

    # --- calls that need only the storage -------------------------------------------------------

    def hash_kv(self, encoded_request: bytes) -> HashKVReply:
        """Hash this member's stored keys at a revision. Takes about a second for a million rows."""
        request = decode_hash_kv_request(encoded_request)
        term, machine = self.driver.soft_state.term, self.applier.machine
        if not self._hashing.acquire(blocking=False):
            return HashKVReply(Outcome.BUSY, self.member, term, 0, 0, 0, 0, 0)
        try:
            self.storage.flush()
            found = self.storage.tables.hash_kv(request.revision)
        except EtcdError as e:
            about = (machine.revision, machine.compact_revision, 0, 0, e.number)
            return HashKVReply(Outcome.ANSWERED, self.member, term, *about)
        finally:
            self._hashing.release()
        if found is None:  # a snapshot is being installed
            return HashKVReply(Outcome.NOT_LEADER, self.member, term, 0, 0, 0, 0, 0)
        about = (machine.revision, found.compact_revision, found.hash, found.revision, 0)
        return HashKVReply(Outcome.ANSWERED, self.member, term, *about)

    def defragment(self, _request: bytes) -> DefragmentReply:
        """Reclaim the space of compacted revisions and old log files. The member keeps serving meanwhile."""
        outcome, lack_of_room = Outcome.BUSY, ""
        if self._defragmenting.acquire(blocking=False):
            try:
                self.storage.defragment()
                outcome = Outcome.ANSWERED
            except StorageFullError as e:
                lack_of_room = f"{self._spec.name}: {e}"
            finally:
                self._defragmenting.release()
        term, revision = self.driver.soft_state.term, self.applier.machine.revision
        return DefragmentReply(outcome, self.member, term, revision, lack_of_room)

    def log_entries(self, encoded_request: bytes) -> LogEntriesReply:
        """Return a piece of this member's log, for `raft_log()` and `raft_commands()` in the history."""
        request = msgspec.msgpack.decode(encoded_request, type=LogEntriesRequest)
        if self.outcomes.revision < request.revision:
            return LogEntriesReply(None)
        first, last = request.first_index, request.last_index
        piece = read_piece(self.storage.log, first, last, with_payload=request.with_payload)
        return LogEntriesReply(piece, self.outcomes.of(piece.rows) if request.with_outcomes else {})

    def raft_events(self, _empty: bytes) -> RaftEventsReply:
        self.directory.check_owned()
        return RaftEventsReply(self._leader_log.lines())

    # --- status and shutdown --------------------------------------------------------------------

    def status(self) -> MemberStatus:
        """A stalled member amends its last status, because any lock may be stuck, and so may the disk."""
        stall, status = self.watchdog.stall, self._last_status
        if stall is None or stall in BACKGROUND_TIMEOUTS:
            self._last_status = status = self._current_status()
        if stall is None:
            return status
        state, is_withdrawn = self.driver.soft_state, self.watchdog.is_withdrawn
        if is_withdrawn and state.role is Role.LEADER:
            state = SoftState(role=Role.FOLLOWER, leader=NOBODY, term=state.term)
        return msgspec.structs.replace(
            status,
            stall=stall.value,
            stalled_seconds=self.watchdog.stalled_seconds,
            role=str(state.role),
            term=state.term,
            leader=state.leader,
            peers=() if is_withdrawn else status.peers,
            working_on=() if is_withdrawn else tuple(self.calls.working),
            wall_ms=wall_ms(),
        )

    def _current_status(self) -> MemberStatus:
        raft = self.driver.status()
        with self.applier.state:
            machine = self.applier.machine
            applied_index, state_hash = machine.applied_index, machine.state_hash
        now = self.clock()
        ready, control = applied_index >= self.commit_at_start, machine.control
        return MemberStatus(
            member=self.member,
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
            is_learner=self.member in machine.membership.learners,
            removed=self.exchange.was_rejected or machine.is_removed(self.member),
            corrupt=(self.member, CORRUPT) in machine.alarms,
            state_hash=state_hash,
            transfer_target=raft.transfer_target,
            peers=tuple(
                PeerView(peer.member, peer.match_index, max(0.0, now - peer.heard_at), peer.is_learner)
                for peer in raft.peers
            ),
            free_bytes=self.storage.free_bytes,
            low_on_space=self.storage.free_bytes < DISK_FREE_LOW_BYTES,
            disk_use=self.storage.disk_use,
            free_memory_bytes=self.storage.free_memory_bytes,
            incarnation=self.directory.incarnation,
            process_id=os.getpid(),
            ray_node=self._ray_node,
            data_directory=self._spec.data_directory,
            size_bytes=self.storage.tables.size_bytes,
            size_in_use_bytes=self.storage.tables.size_in_use_bytes,
            quota_bytes=self.storage.quota_bytes,
            prefix_quotas=machine.prefix_quotas,
            full_queues=machine.full_queues,
            ready=ready,
            opening=None if ready else self._opening.progress,
            counts=self._counts(),
            working_on=tuple(self.calls.working),
            cluster_version=machine.cluster_version,
            settings_version=control.settings_version,
            settings=control.settings,
            write_seconds=self.writer.write_seconds,
            cpu_delay_seconds=self.watchdog.cpu_delay_seconds,
            supported_version=versions.NEWEST,
            host=os.uname().nodename,
            is_auth_disabled=machine.is_open,
            wall_ms=wall_ms(),
            clock_error_ms=self.time.error_ms(),
            replicated_ms=machine.time_ms,
            compaction_due=self.duties.compactor.target,
            has_erased_values=self.storage.has_erased_values,
            erasure_needs=needed_compaction(control.erasures, machine.compact_revision, machine.revision),
        )

    def _counts(self) -> MemberCounts:
        with self.applier.state:
            machine = self.applier.machine
            puts, deletes = machine.writes
            ranges, txns = machine.ranges, machine.txns
            keys, leases = machine.key_count, len(machine.leases)
            revision, waiting_rows = machine.revision, machine.unflushed_rows
        has_history = self.storage.cluster.history is not None
        received = self.exchange.received_bytes
        return MemberCounts(
            log_writes=durations(self.writer.writes),
            log_bytes=self.writer.written_bytes,
            table_writes=durations(self.storage.table_writes),
            defragmentations=durations(self.storage.defragmentations),
            leader_changes=self.driver.leader_changes,
            failed_proposals=self.calls.failed_proposals,
            puts=puts,
            deletes=deletes,
            ranges=ranges,
            txns=txns,
            keys=keys,
            leases=leases,
            waiting_rows=waiting_rows + self.storage.tables.staged_rows,
            unread_revisions=max(0, revision - self.row_feed.progress.read_through) if has_history else 0,
            peers=[
                PeerCounts(
                    peer.member,
                    peer.is_reached,
                    peer.sent_bytes,
                    received.get(peer.member, 0),
                    peer.failures,
                    durations(peer.round_trips),
                    peer.snapshots_sent,
                    peer.snapshots_failed,
                    peer.link.problem,
                )
                for peer in self.peers.all
            ],
            process=own_usage(),
            cached_bytes=machine.cached_bytes,
            uncached_values=machine.uncached_values,
            cache_misses=self.applier.values.misses,
        )

    def hand_over(self) -> None:
        """If this member leads, transfer the leadership, so that clients need not wait for an election. Takes
        a bounded time, during which the member must still serve calls."""
        run(self.calls.hand_over())

    def close(self) -> None:
        """Leave consensus, flush everything applied, and close all files."""
        self.watchdog.close()
        self.backups.close()
        self.relay.close()
        self.leases.close()
        self.driver.close()
        self.peers.close()
        self.maintainer.close()  # a snapshot that is being installed still needs the writer
        self.installer.close()
        self.writer.close()
        self.applier.close()
        self.flusher.close()
        self._leader_log.close()
        self._notes.close()
        self.storage.close()
