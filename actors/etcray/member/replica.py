"""A member without its files and threads: the parts that think, put together.

Everything here runs on whichever thread calls it, reads only the clocks that it is given, and draws only
from the generator that it is given. `opened.OpenMember` gives it a disk, threads and Ray; a simulation
gives it a disk, a network and a clock of its own, and calls

    driver.tick()              what the raft timer does when something is due
    applier.apply_queued()     what the applier does
    leases.do_round()          what the lease keeper does, four times a second
    look()                     what the flusher does, ten times a second
    peers.peer(id).take_now()  what a stream takes along; what comes back on it goes to peers.take_reply()
    exchange.take(bytes)       what a peer's messages do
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
from etcray.member.consensus.own_commands import OwnCommands
from etcray.member.consensus.peers import Peers, Streams
from etcray.member.leases.expiry import LeaseKeeper
from etcray.member.maintenance.alarms import AlarmKeeper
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
class Surroundings:
    """What a replica needs of the world."""

    clock: Callable[[], float]
    """Seconds, monotonic, for everything that takes patience; see `tick_clock`."""
    time_ms: Callable[[], int]
    """The wall clock for new entries, in milliseconds since 1970; must not go back."""
    rng: random.Random
    """Members that start together must not have the same seed: they would choose the same time-outs."""
    writer: RecordWriter
    on_snapshot_wanted: Callable[[SnapshotWanted], None]
    on_snapshot: Callable[[SnapshotMeta], None]
    """The core accepted a snapshot: install it, then `driver.reset_log`."""
    hold_back: Callable[[list[Message]], AbstractContextManager[list[Message]]]
    """Of a peer's messages, those that may reach the core: not an install request without its snapshot.
    The snapshots of those that may are kept while the core looks at them."""
    on_failure: Callable[[BaseException], None]
    on_leader: Callable[[SoftState, SoftState], None]
    """The leader is another one, or none: what was before, and what is now. It must not wait."""
    streams: Streams
    """To the peers."""
    on_request_failed: Callable[[Exception], None]
    """An unexpected error has failed a request, and the member goes on."""
    on_slow_apply: Callable[[float, int], None] = lambda seconds, size: None
    throttle: Callable[[], None] = lambda: None
    """See `Applier`."""
    on_state: Callable[[StateMachine], None] = lambda machine: None
    """After each entry and each installed snapshot, under `Applier.state`. It must not wait."""
    upkeep: Upkeep = NO_UPKEEP
    live_bytes: Callable[[], int] = lambda: 0
    """What keys take on the member's disk."""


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
        surroundings: Surroundings,
    ) -> None:
        """`membership` and the machine are of the same index: what the tables hold."""
        self.member = config.member
        self._on_state = surroundings.on_state
        self.free_bytes = 0
        """What may still be written to the member's disk. Measured by whoever has one, before `begin`."""
        self._writer = surroundings.writer
        self.hashes = StateHashes()
        self.hashes.applied(machine.applied_index, machine.state_hash)
        self.reports = PeerReports(self.hashes)
        self._versions = PeerVersions()
        self._told_removed = False
        self._clock = clock = surroundings.clock
        on_failure = surroundings.on_failure
        self.fence = Fence(cluster, config.member, incarnation, self._is_removed, self._self_report)
        self.applier = Applier(
            machine,
            self._applied,
            self._membership_applied,
            on_failure,
            surroundings.on_slow_apply,
            surroundings.throttle,
        )
        self.driver = self._make_driver(config, log, hard_state, membership, surroundings)
        sequences = count(surroundings.rng.getrandbits(56) + 1)
        self.leases = LeaseKeeper(
            self.applier,
            self.driver,
            clock,
            surroundings.time_ms,
            extend_seconds=config.election_s,
            sequences=sequences,
            on_failure=on_failure,
        )
        self._commands = OwnCommands(self.driver, clock, surroundings.time_ms, sequences)
        self.alarms = AlarmKeeper(
            self.applier,
            self._commands,
            self.reports,
            self.member,
            lambda: self.free_bytes,
            surroundings.live_bytes,
            surroundings.upkeep.quota_bytes,
            clock,
        )
        self._upkeep = surroundings.upkeep
        self._compactor = Compactor(self._upkeep, clock())
        self.peers = Peers(
            self.fence, self._replied, self.driver.peer_unreachable, on_failure, surroundings.streams
        )
        self.exchange = Exchange(self.fence, self.driver, self._heard, surroundings.hold_back)
        self.calls = Calls(
            self.member,
            self.applier,
            self.driver,
            self.leases,
            clock,
            surroundings.time_ms,
            config.election_s,
            surroundings.on_request_failed,
        )

    def _make_driver(
        self,
        config: RaftConfig,
        log: LogReader,
        hard_state: HardState,
        membership: Membership,
        surroundings: Surroundings,
    ) -> Driver:
        raft = Raft(
            config,
            log,
            hard_state,
            membership,
            self.applier.machine.applied_index,
            surroundings.rng,
            surroundings.clock(),
        )
        return Driver(
            raft,
            surroundings.writer,
            hard_state,
            self.applier,
            surroundings.clock,
            surroundings.on_snapshot_wanted,
            surroundings.on_snapshot,
            surroundings.on_failure,
            surroundings.on_leader,
            surroundings.streams.mutex,
        )

    def settle(self, write_seconds_max: float) -> None:
        """Write and apply what came of `exchange.take` or `calls.propose`, on this thread: no other one has
        to wake up first. Once for all that came together, because a synced write costs the same for one
        record as for many. A disk that takes longer is left to the log's own thread."""
        self._writer.write(write_seconds_max)
        self.applier.apply_here()

    def begin(self) -> None:
        """Begin to take part; no thread is started."""
        self.driver.begin(self.peers)

    def look(self) -> None:
        """Periodic work, most of it a leader's. To be called often, by one thread."""
        self.alarms.do_round()
        self.calls.held.expire()
        machine = self.applier.machine
        self._limit_prefixes(machine)
        self._raise_version(machine)
        at = self._compactor.due(self._clock(), machine.revision, machine.compact_revision)
        if at is not None and self._commands.leads:
            request = CompactionRequest(revision=at).SerializeToString()
            self._commands.give("compaction", CommandKind.COMPACT, request)

    def set_upkeep(self, upkeep: Upkeep) -> None:
        """Change quotas and compaction, from any thread. The next `look` acts on them."""
        before, self._upkeep = self._upkeep, upkeep
        self.alarms.quota_bytes = upkeep.quota_bytes
        if (upkeep.keep_seconds, upkeep.keep_revisions) != (before.keep_seconds, before.keep_revisions):
            self._compactor = Compactor(upkeep, self._clock())

    def _raise_version(self, machine: StateMachine) -> None:
        if self._upkeep.cluster_version > machine.cluster_version and self._commands.leads:
            peers = [member.id for member in machine.members if member.id != self.member]
            version = min(self._upkeep.cluster_version, self._versions.supported(peers, self._clock()))
            if version > machine.cluster_version:
                self._commands.give("version", CommandKind.CLUSTER_VERSION, encode_cluster_version(version))

    def _limit_prefixes(self, machine: StateMachine) -> None:
        """Replicate the configured prefix quotas."""
        quotas = tuple((prefix.encode(), size) for prefix, size in self._upkeep.prefix_quotas)
        if quotas != tuple(one[::2] for one in machine.prefix_quotas) and self._commands.leads:
            wanted = encode_prefix_quotas(PrefixQuotas(quotas))
            self._commands.give("prefix quotas", CommandKind.PREFIX_QUOTAS, wanted)

    @property
    def is_removed(self) -> bool:
        """This member was removed from the cluster, and is of no further use."""
        return self._told_removed or self.applier.machine.is_removed(self.member)

    def adopt(self, machine: StateMachine) -> None:
        """Go on with the state of an installed snapshot. The caller holds `applier.state`."""
        self.applier.replace(machine)
        self._on_state(machine)
        self.hashes.applied(machine.applied_index, machine.state_hash)
        for member in machine.removed_ids:
            self.peers.remove(member)

    def close(self) -> None:
        self.driver.close()
        self.peers.close()

    # --- what the parts tell each other ---------------------------------------------------------

    def _is_removed(self, member: MemberId) -> bool:
        return self.applier.machine.is_removed(member)

    def _self_report(self) -> SelfReport:
        return SelfReport(*self.hashes.newest, self.free_bytes)

    def _applied(self, entry: Entry, machine: StateMachine) -> None:
        self.hashes.applied(entry.index, machine.state_hash)
        self.leases.applied(entry, machine)
        self._on_state(machine)

    def _membership_applied(self, index: Index, membership: Membership) -> None:
        """First the core, which may have a last word for a member that goes; then its peer."""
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
