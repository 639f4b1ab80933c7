"""Proposes the commands that make the replicated state follow the settings: the cluster version, the
quotas and auto-compaction."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from etcray.member.consensus.applier import Applier
from etcray.member.consensus.cluster_version import PeerVersions
from etcray.member.consensus.internal_commands import InternalCommands
from etcray.member.maintenance import pressure
from etcray.member.maintenance.alarms import AlarmMonitor
from etcray.member.maintenance.compactor import Compactor
from etcray.protocol.logged_settings import decode
from etcray.protocol.spec import ClusterSpec, Overrides
from etcray_storage.machine.machine import StateMachine
from etcray_storage.proto.rpc_pb2 import CompactionRequest
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import (
    CommandKind,
    PrefixQuotas,
    encode_cluster_version,
    encode_prefix_quotas,
)
from etcray_storage.protocol.types import MemberId

_FOR_SPACE: Final = "automatic: old revisions took too much of the quota or the memory"
_FOR_RETENTION: Final = "automatic: older revisions are beyond --auto-compaction-retention"


class LeaderDuties:
    """Every member polls them, and only the leader proposes."""

    def __init__(
        self,
        member: MemberId,
        applier: Applier,
        commands: InternalCommands,
        alarms: AlarmMonitor,
        cluster: ClusterSpec,
        clock: Callable[[], float],
        used_bytes: Callable[[], int],
        history_position: Callable[[], int],
        on_compacted: Callable[[int, str], None] = lambda _revision, _reason: None,
    ) -> None:
        """`used_bytes` is what the quota counts. `history_position` is the last revision that the history
        needs no more. `on_compacted` is called once a compaction that this member proposed is applied."""
        self.member = member
        self.applier = applier
        self.alarms = alarms
        self.versions = PeerVersions(cluster.timing.election_seconds)
        self._commands = commands
        self._clock = clock
        self._used_bytes = used_bytes
        self._history_position = history_position
        self._on_compacted = on_compacted
        self._compacting: tuple[int, str] | None = None
        """The revision and the reason of the compaction that was proposed last, until it is applied."""
        self._settling = pressure.Settling(clock())
        self._reads = pressure.Reads()
        self._followed_at = clock()
        self._upkeep = cluster.upkeep
        self._cached = cluster
        """Its settings stand in for the log's while that has none, or older ones."""
        self._overrides = cluster.overrides
        self._lacks_settings = False
        """The log has newer settings than this member has applied, which may keep more revisions."""
        self._known_to_all = max(versions.FLOOR, cluster.founding_version)
        """A cluster version that every member supports, including one that is down."""
        self.compactor = Compactor(self._upkeep, clock())

    def poll(self) -> None:
        """Call often, from one thread."""
        self._follow_settings()
        self.alarms.do_round()
        machine = self.applier.machine
        self._limit_prefixes(machine)
        self._raise_version(machine)
        now = self._clock()
        self._settling.note(now, machine.revision)
        self._report_compaction(machine.compact_revision)
        at = self.compactor.due(now, machine.revision, machine.compact_revision)
        if not self._commands.leads:
            self._followed_at = now
        elif self._upkeep.compacts_when_needed:
            at = self._needed_compaction(machine, now)
        if at is not None and self._commands.leads and not self._lacks_settings:
            request = CompactionRequest(revision=at).SerializeToString()
            if self._commands.propose("compaction", CommandKind.COMPACT, request):
                self._compacting = at, _FOR_SPACE if self._upkeep.compacts_when_needed else _FOR_RETENTION

    def _report_compaction(self, compact_revision: int) -> None:
        if self._compacting is not None and compact_revision >= self._compacting[0]:
            if compact_revision == self._compacting[0]:  # otherwise a client has compacted further
                self._on_compacted(*self._compacting)
            self._compacting = None

    def _needed_compaction(self, machine: StateMachine, now: float) -> int | None:
        freeable, read = machine.freeable, self._reads.note(now, machine.take_oldest_read())
        use = pressure.Use(
            quota=self._upkeep.quota_bytes,
            used=self._used_bytes(),
            current=machine.current_bytes,
            old=freeable.stored,
            old_memory=freeable.memory,
            is_refusing=bool(machine.low_on_space),
        )
        if (relief := pressure.relief_for(use)) is None:
            return None
        with self.applier.state:
            at = min(freeable.revision_leaving(relief.stored, relief.memory), self._settling.revision)
        if not relief.is_urgent:
            knows_reads = now >= self._followed_at + pressure.NEW_LEADER_SECONDS
            at = min(at, self._history_position(), read if knows_reads else 0)
        return at if at > max(machine.compact_revision, 0) else None

    def set_overrides(self, overrides: Overrides) -> None:
        """Take the supervisor's overrides, from any thread."""
        self._overrides = overrides
        self._follow_settings()

    def _follow_settings(self) -> None:
        cached, overrides, control = self._cached, self._overrides, self.applier.machine.control
        version, upkeep = cached.settings_version, cached.upkeep
        if control.settings and control.settings_version >= version:
            version, upkeep = control.settings_version, decode(control.settings).settings.upkeep
        self._lacks_settings = version < overrides.settings_version
        upkeep = overrides.applied_to(upkeep, version)
        before, self._upkeep = self._upkeep, upkeep
        self.alarms.quota_bytes = upkeep.quota_bytes
        if (upkeep.keep_seconds, upkeep.keep_revisions) != (before.keep_seconds, before.keep_revisions):
            self.compactor = Compactor(upkeep, self._clock())

    def _raise_version(self, machine: StateMachine) -> None:
        if self._upkeep.cluster_version > machine.cluster_version and self._commands.leads:
            peers = [member.id for member in machine.members if member.id != self.member]
            supported = max(self._known_to_all, self.versions.supported(peers, self._clock()))
            version = min(self._upkeep.cluster_version, supported)
            if version > machine.cluster_version:
                self._commands.propose(
                    "version", CommandKind.CLUSTER_VERSION, encode_cluster_version(version)
                )

    def _limit_prefixes(self, machine: StateMachine) -> None:
        """Replicate the configured quotas."""
        quotas = tuple((prefix.encode(), size) for prefix, size in self._upkeep.prefix_quotas)
        bounds_queues = machine.cluster_version >= versions.QUEUE_SPACE
        wanted = PrefixQuotas(quotas, self._upkeep.quota_bytes if bounds_queues else 0)
        if wanted != machine.quota_limits and self._commands.leads:
            self._commands.propose("prefix quotas", CommandKind.PREFIX_QUOTAS, encode_prefix_quotas(wanted))
