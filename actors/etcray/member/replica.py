"""`Replica`: a member's consensus, state machine and leader duties, without files or threads.

Everything here runs on the calling thread, and uses only the clocks and the random generator in its
`Dependencies`. `opened.OpenMember` supplies those and the threads, which call:

    driver.tick()              the Raft timer, when a timeout is due
    applier.apply_queued()     the applier
    leases.do_round()          the lease thread, four times a second
    poll()                     the flusher, ten times a second
    exchange.take(bytes)       the transport, for a peer's messages
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import count

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.calls import Calls
from etcray.member.consensus.cluster_version import PeerVersions
from etcray.member.consensus.driver import Driver, RecordWriter
from etcray.member.consensus.exchange import Exchange
from etcray.member.consensus.fence import Fence, SelfReport
from etcray.member.consensus.internal_commands import InternalCommands
from etcray.member.consensus.peers import Peers, Streams
from etcray.member.leases.expiry import LeaseManager
from etcray.member.maintenance.alarms import AlarmMonitor
from etcray.member.maintenance.compactor import Compactor
from etcray.member.maintenance.reports import PeerReports, StateHashes
from etcray.protocol.envelope import Envelope
from etcray.protocol.spec import NO_UPKEEP, Upkeep
from etcray.raft.config import RaftConfig
from etcray.raft.log import LogReader
from etcray.raft.messages import Message
from etcray.raft.raft import Raft
from etcray.raft.ready import SnapshotWanted, SoftState
from etcray_storage.commands import CommandKind, PrefixQuotas, encode_cluster_version, encode_prefix_quotas
from etcray_storage.machine.machine import StateMachine
from etcray_storage.proto.rpc_pb2 import CompactionRequest
from etcray_storage.types import (
    ClusterId,
    Entry,
    HardState,
    Incarnation,
    Index,
    MemberId,
    Membership,
    SnapshotMeta,
)


@dataclass(frozen=True, kw_only=True)
class Dependencies:
    """The clocks, I/O and callbacks that a replica is given."""

    clock: Callable[[], float]
    """Monotonic seconds, for all timeouts; see `tick_clock`."""
    time_ms: Callable[[], int]
    """The wall clock for new entries, in milliseconds since 1970."""
    rng: random.Random
    """Must be seeded differently on each member, or they would draw the same election timeouts."""
    writer: RecordWriter
    on_snapshot_wanted: Callable[[SnapshotWanted], None]
    on_snapshot: Callable[[SnapshotMeta], None]
    """The core accepted a snapshot: install it, then `driver.reset_log`."""
    hold_back: Callable[[list[Message]], AbstractContextManager[list[Message]]]
    """Filters out install requests whose snapshot has not arrived. The snapshots of the remaining requests
    are kept while the core handles those requests."""
    on_failure: Callable[[BaseException], None]
    on_leader: Callable[[SoftState, SoftState], None]
    """Called with the old and new state when the leader changes. Must not block."""
    streams: Streams
    """The links to the peers."""
    on_request_failed: Callable[[Exception], None]
    """An unexpected error has failed a request, and the member goes on."""
    on_slow_apply: Callable[[float, int], None] = lambda seconds, size: None
    throttle: Callable[[], None] = lambda: None
    """See `Applier`."""
    on_state: Callable[[StateMachine], None] = lambda machine: None
    """Called after each entry and each installed snapshot, under `Applier.state`. Must not block."""
    upkeep: Upkeep = NO_UPKEEP
    live_bytes: Callable[[], int] = lambda: 0
    """The bytes on disk that count towards the quota."""


class Replica:
    """One incarnation of one member."""

    def __init__(
        self,
        cluster: ClusterId,
        incarnation: Incarnation,
        config: RaftConfig,
        log: LogReader,
        hard_state: HardState,
        membership: Membership,
        machine: StateMachine,
        dependencies: Dependencies,
    ) -> None:
        """`membership` and `machine` must both be as of the tables' applied index."""
        self.member = config.member
        self._on_state = dependencies.on_state
        self.free_bytes = 0
        """Free space on the member's disk. `MemberStorage` sets it, first before `begin`."""
        self._writer = dependencies.writer
        self.hashes = StateHashes()
        self.hashes.applied(machine.applied_index, machine.state_hash)
        self.reports = PeerReports(self.hashes)
        self._versions = PeerVersions()
        self._told_removed = False
        self._clock = clock = dependencies.clock
        on_failure = dependencies.on_failure
        self.fence = Fence(cluster, config.member, incarnation, self._is_removed, self._self_report)
        self.applier = Applier(
            machine,
            self._applied,
            self._membership_applied,
            on_failure,
            dependencies.on_slow_apply,
            dependencies.throttle,
        )
        self.driver = self._make_driver(config, log, hard_state, membership, dependencies)
        sequences = count(dependencies.rng.getrandbits(56) + 1)
        self.leases = LeaseManager(
            self.applier,
            self.driver,
            clock,
            dependencies.time_ms,
            extend_seconds=config.election_s,
            sequences=sequences,
            on_failure=on_failure,
        )
        self._commands = InternalCommands(self.driver, clock, dependencies.time_ms, sequences)
        self.alarms = AlarmMonitor(
            self.applier,
            self._commands,
            self.reports,
            self.member,
            lambda: self.free_bytes,
            dependencies.live_bytes,
            dependencies.upkeep.quota_bytes,
            clock,
        )
        self._upkeep = dependencies.upkeep
        self.compactor = Compactor(self._upkeep, clock())
        self.peers = Peers(
            self.fence, self._replied, self.driver.peer_unreachable, on_failure, dependencies.streams
        )
        self.exchange = Exchange(self.fence, self.driver, self._heard, dependencies.hold_back)
        self.calls = Calls(
            self.member,
            self.applier,
            self.driver,
            self.leases,
            clock,
            dependencies.time_ms,
            config.election_s,
            dependencies.on_request_failed,
        )

    def _make_driver(
        self,
        config: RaftConfig,
        log: LogReader,
        hard_state: HardState,
        membership: Membership,
        dependencies: Dependencies,
    ) -> Driver:
        raft = Raft(
            config,
            log,
            hard_state,
            membership,
            self.applier.machine.applied_index,
            dependencies.rng,
            dependencies.clock(),
        )
        return Driver(
            raft,
            dependencies.writer,
            hard_state,
            self.applier,
            dependencies.clock,
            dependencies.on_snapshot_wanted,
            dependencies.on_snapshot,
            dependencies.on_failure,
            dependencies.on_leader,
            dependencies.streams.mutex,
        )

    def settle(self, write_seconds_max: float) -> None:
        """Write and apply the results of `exchange.take` or `calls.propose` on this thread, which saves a
        wake-up. Call once for a batch of them, since a synced write costs the same for one record as for
        many. If writes take longer than `write_seconds_max`, they are left to the log's own thread."""
        self._writer.write(write_seconds_max)
        self.applier.apply_here()

    def begin(self) -> None:
        """Start taking part in consensus. Starts no thread."""
        self.driver.begin(self.peers)

    def poll(self) -> None:
        """Periodic work, mostly the leader's. Call often, from one thread."""
        self.alarms.do_round()
        self.calls.held.expire()
        machine = self.applier.machine
        self._limit_prefixes(machine)
        self._raise_version(machine)
        at = self.compactor.due(self._clock(), machine.revision, machine.compact_revision)
        if at is not None and self._commands.leads:
            request = CompactionRequest(revision=at).SerializeToString()
            self._commands.propose("compaction", CommandKind.COMPACT, request)

    def set_upkeep(self, upkeep: Upkeep) -> None:
        """Change the quota and compaction settings, from any thread. The next `poll` acts on them."""
        before, self._upkeep = self._upkeep, upkeep
        self.alarms.quota_bytes = upkeep.quota_bytes
        if (upkeep.keep_seconds, upkeep.keep_revisions) != (before.keep_seconds, before.keep_revisions):
            self.compactor = Compactor(upkeep, self._clock())

    def _raise_version(self, machine: StateMachine) -> None:
        if self._upkeep.cluster_version > machine.cluster_version and self._commands.leads:
            peers = [member.id for member in machine.members if member.id != self.member]
            version = min(self._upkeep.cluster_version, self._versions.supported(peers, self._clock()))
            if version > machine.cluster_version:
                self._commands.propose(
                    "version", CommandKind.CLUSTER_VERSION, encode_cluster_version(version)
                )

    def _limit_prefixes(self, machine: StateMachine) -> None:
        """Replicate the configured prefix quotas."""
        quotas = tuple((prefix.encode(), size) for prefix, size in self._upkeep.prefix_quotas)
        if quotas != tuple(one[::2] for one in machine.prefix_quotas) and self._commands.leads:
            wanted = encode_prefix_quotas(PrefixQuotas(quotas))
            self._commands.propose("prefix quotas", CommandKind.PREFIX_QUOTAS, wanted)

    @property
    def is_removed(self) -> bool:
        """Whether this member was removed from the cluster."""
        return self._told_removed or self.applier.machine.is_removed(self.member)

    def adopt(self, machine: StateMachine) -> None:
        """Switch to the state machine of an installed snapshot. The caller holds `applier.state`."""
        self.applier.replace(machine)
        self._on_state(machine)
        self.hashes.applied(machine.applied_index, machine.state_hash)
        for member in machine.removed_ids:
            self.peers.remove(member)

    def close(self) -> None:
        self.driver.close()
        self.peers.close()

    # --- callbacks between the parts ------------------------------------------------------------

    def _is_removed(self, member: MemberId) -> bool:
        return self.applier.machine.is_removed(member)

    def _self_report(self) -> SelfReport:
        return SelfReport(*self.hashes.newest, self.free_bytes)

    def _applied(self, entry: Entry, machine: StateMachine) -> None:
        self.hashes.applied(entry.index, machine.state_hash)
        self.leases.applied(entry, machine)
        self._on_state(machine)

    def _membership_applied(self, index: Index, membership: Membership) -> None:
        """Tell the core first: it may send a last message to a removed member before its peer is dropped."""
        self.driver.membership_applied(index, membership)
        for member in self.applier.machine.removed_ids:
            self.peers.remove(member)
            self.reports.forget(member)
            self._versions.forget(member)

    def _heard(self, envelope: Envelope) -> None:
        now = self._clock()
        self.reports.heard_free_bytes(envelope.sender, envelope.free_bytes, now)
        self._versions.heard(envelope.sender, envelope.version, now)
        if self.reports.heard(envelope.sender, envelope.applied, envelope.state_hash):
            self.alarms.do_round()

    def _replied(self, answer: Envelope) -> None:
        if answer.removed and not self.is_removed:
            self._told_removed = True
            self.driver.retire()
            return
        self._heard(answer)
