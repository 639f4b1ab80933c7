"""Models of disks and actors. An actor's public methods are those that the supervisor calls."""

from __future__ import annotations

import copy
import dataclasses
from contextlib import nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from msgspec.msgpack import decode as decode_as
from msgspec.structs import replace

from etcray.history.links import NoAnswerError
from etcray.history.maintenance.control import ControlCache
from etcray.member.consensus.reconfiguration import LeaderView, check_change
from etcray.protocol import member as api
from etcray.protocol.counts import Durations, MemberCounts, PeerCounts
from etcray.protocol.gateway import GatewayStatus
from etcray.protocol.history import CopyStatus, HistoryStatus
from etcray.protocol.logged_settings import copy_for_member, fixed_in, with_logged
from etcray.protocol.spec import ClusterSpec, Hints, Overrides, Upkeep, decode_spec, encode_spec, peer_url
from etcray.support.process_usage import ProcessUsage
from etcray.support.release import VERSION
from etcray_storage.errors import (
    NOT_CAPABLE,
    DataDirectoryError,
    EtcdError,
    QuarantinedError,
    error_by_number,
)
from etcray_storage.history.erasing import request_erasure
from etcray_storage.history.erasures import Erasure
from etcray_storage.machine.members import ListedMember, Members
from etcray_storage.protocol import commands, control, versions
from etcray_storage.protocol.commands import BatchAnswer, CommandKind
from etcray_storage.protocol.control import NO_LIMIT, Control

if TYPE_CHECKING:
    from tests.simulation.control_plane.world import Host, World

COMMANDS = {
    CommandKind.MEMBER_ADD: (Members.add, commands.decode_member_add),
    CommandKind.MEMBER_PROMOTE: (Members.promote, commands.decode_member_promote),
    CommandKind.MEMBER_REMOVE: (Members.remove, commands.decode_member_remove),
    CommandKind.MEMBER_UPDATE: (Members.update, commands.decode_member_update),
    CommandKind.MEMBER_PUBLISH: (Members.publish, commands.decode_member_publish),
}

NO_DURATIONS = Durations(0.0, [], 0.0)
NO_COUNTS = MemberCounts(
    **dict.fromkeys(MemberCounts.__struct_fields__, 0)
    | dict.fromkeys(("log_writes", "table_writes", "defragmentations"), NO_DURATIONS)
    | {"peers": [], "process": ProcessUsage(0, 0, 0.0, 0.0, 0, 0)}
)


class ViolationError(AssertionError):
    """An invariant does not hold."""


@dataclass(eq=False)
class Entry:
    """A committed log entry, with the replicated state after it."""

    members: Members
    control: Control
    version: int


@dataclass(eq=False)
class Directory:
    cluster: int
    member: int
    """0 for a copy of the history."""
    inode: int
    incarnation: int = 0
    term: int = 0
    log: tuple[Entry, ...] = ()
    written_at: float = 0.0
    spec: ClusterSpec | None = None
    is_damaged: bool = False
    erasures: tuple[Erasure, ...] = ()
    is_copied: bool = False
    """File by file. A clone of the whole disk does not show that it is one."""
    is_stopped: bool = False


@dataclass
class Disk:
    """The cluster's directory on one file system."""

    directories: dict[str, Directory] = field(default_factory=dict)
    spec: ClusterSpec | None = None
    is_read_only: bool = False
    aside: dict[str, Directory | ClusterSpec] = field(default_factory=dict)
    """What was set aside, by path."""

    def specs(self) -> list[ClusterSpec]:
        """The cluster files that are in use."""
        return [spec for spec in (self.spec, *(one.spec for one in self.directories.values())) if spec]


class Actor:
    began_with: ClusterSpec

    def __init__(self, world: World, host: Host, ray_name: str, spec: bytes) -> None:
        self.world, self.host, self.ray_name, self.node = world, host, ray_name, host.node
        self.name = ray_name.rpartition("/")[2]
        self.process_id = next(world.numbers)
        self.cluster: Any = spec and decode_spec(spec)
        self.is_alive, self.is_open = True, False
        self.trouble = ""
        """Why the supervisor gets no answer: the actor is "hung", "busy" or "out of reach"."""
        self.directory: Any = None
        self.addresses: dict[int, int] = {}
        """Process IDs, by member."""

    @property
    def is_running(self) -> bool:
        return self.is_open and self.is_alive and not self.host.is_paused and self.trouble != "hung"

    def locate(self) -> tuple[int, str, str, bytes]:
        return self.process_id, self.node, VERSION, api.encode(fixed_in(self.began_with))

    @property
    def protocol(self) -> object:
        """Processes understand each other only if this is equal."""
        return self.began_with.transport, self.began_with.client_tls and self.began_with.authority

    def set_streams(self, addresses: dict[int, Any], is_partial: bool = False) -> None:
        if self.is_open and not is_partial and not isinstance(self, Member):
            self._check_links(set(addresses))
        self.addresses = (self.addresses if is_partial else {}) | {
            member: one.port if isinstance(one, api.StreamAddress) else one._handle.process_id
            for member, one in addresses.items()
        }

    def _check_links(self, remaining: set[int]) -> None:
        for member in self.world.running(Member):
            is_cut = self.addresses.get(member.id) == member.process_id and member.id not in remaining
            if is_cut and member.has_quorum and member.node in self.world.nodes:
                raise ViolationError(f"{self.name} loses its link to the leader, {member.name}")

    def member_died(self, _member: int) -> None:
        pass

    def stop(self) -> None:
        if self.is_open and self.directory is not None:
            self.directory.is_stopped = True
        self.is_open = False

    def _open_directory(self, member: int) -> None:
        disk, cluster = self.host.disk, self.cluster.cluster_id
        if disk.is_read_only:
            raise DataDirectoryError("read-only file system")
        if self.name not in disk.directories:
            self.world.check_creation(self)
            disk.directories[self.name] = Directory(cluster, member, next(self.world.numbers))
        found = disk.directories[self.name]
        if (found.cluster, found.member) != (cluster, member):
            raise DataDirectoryError("the directory belongs to another cluster")
        if found.is_damaged:
            raise QuarantinedError("the log is damaged")
        self.directory = found


class Gateway(Actor):
    history: Any = None
    urls: tuple[str, ...] = ()
    supported_version = versions.NEWEST

    def __init__(self, world: World, host: Host, ray_name: str, _spec: bytes) -> None:
        super().__init__(world, host, ray_name, b"")

    def open(self) -> str:
        self.world.check_process(self)
        self.is_open = True
        return ""

    def set_client_urls(self, urls: tuple[str, ...]) -> None:
        self.urls = urls

    def set_history(self, handle: Any) -> None:
        if handle is None and self.history is not None and self.history.is_running:
            raise ViolationError(f"{self.name} loses its link to {self.history.name}, and gets no other")
        self.history = handle

    def set_history_copies(self, _handles: dict[str, Any]) -> None:
        pass

    def status(self) -> bytes:
        return api.encode(
            GatewayStatus(
                index=0,
                endpoint="",
                process_id=self.process_id,
                counters=None,
                supported_version=self.supported_version,
            )
        )


class Store:
    """What `ControlCache` needs of a history's store."""

    directory = Path("/nonexistent")
    changing = nullcontext()

    def __init__(self, directory: Directory) -> None:
        self.manifest = directory

    @property
    def position(self) -> int:
        return len(self.manifest.log)

    def snapshot(self) -> Any:
        return SimpleNamespace(release=lambda: None, sealed=(), tail=(), erasures=self.manifest.erasures)

    def amend(self, erasures: tuple[Erasure, ...]) -> None:
        self.manifest.erasures = erasures


class History(Actor):
    """It runs the real `ControlCache`, and is that cache's way to the leader."""

    is_active = False
    control: Any = None

    def open(self) -> bytes:
        if not self.is_open:
            self.world.check_process(self)
            self._open_directory(0)
            self.is_open = True
            self.control = ControlCache(self.cluster, Store(self.directory), self, bool)
        return self.status()

    def read_settings(self, version: int) -> None:
        self.control.read_settings(version)

    def erase(self, key: bytes) -> bool:
        """True if it is acknowledged."""
        request_erasure(
            Store(self.directory), key, is_prefix=False, before=NO_LIMIT, requested_by="", now_ms=0
        )
        return not self.control.confirm() and not self.control.propose_own()

    def read(self, questions: list[tuple[int, bytes]], *_options: object) -> Any:
        records = self._leader().log[-1].control
        return SimpleNamespace(
            bodies=[b"" if questions[0][1] == control.encode(records.version) else control.encode(records)]
        )

    def propose(self, _kind: int, request: bytes, _is_cancelled: object) -> None:
        self._leader().change_control(request)

    def _leader(self) -> Member:
        for member in self.world.running(Member):
            if self.addresses.get(member.id) == member.process_id and member.has_quorum:
                return member
        raise NoAnswerError("there is no leader")

    def set_peers(self, _peers: dict[str, Any], is_active: bool, _is_one_starting: bool) -> None:
        self.is_active = is_active

    def discard(self) -> None:
        own = self.directory
        others = [one for one in self.world.directories() if one.cluster == own.cluster and one is not own]
        if not any(not one.member and len(one.log) >= len(own.log) for one in others):
            raise ViolationError(f"{self.name}, the most complete copy of the history, is discarded")
        self.host.disk.directories.pop(self.name, None)
        self.is_open = False

    def follow(self, members: list[Member]) -> None:
        if self.world.time % 10 == 0 and not self.control.confirm():
            self.world.check_copy(self)
            self.control.propose_own()
        for member in members:
            is_ahead = self.addresses.get(member.id) == member.process_id and len(member.log) > len(
                self.directory.log
            )
            if is_ahead and not self.control.require(member.log[-1].control.version):
                self.directory.log, self.directory.written_at = member.log, self.world.time

    def status(self) -> bytes:
        zeros = (
            "first_revision",
            "lag_revisions",
            "source",
            "rows",
            "parts",
            "size_bytes",
            "queries",
            "query_count",
        )
        status = HistoryStatus(
            process_id=self.process_id,
            revision=len(self.directory.log),
            is_following=True,
            problem="",
            damage=[],
            copy=CopyStatus(),
            has_backup_schedule=bool(self.cluster.history and self.cluster.history.backups),
            supported_version=versions.NEWEST,
            **dict.fromkeys(zeros, 0),
        )
        return api.encode(status)


class Member(Actor):
    def __init__(self, world: World, host: Host, ray_name: str, spec: bytes) -> None:
        super().__init__(world, host, ray_name, spec)
        self.spec = next(one for one in self.cluster.members if one.name == self.name)
        self.id = self.spec.id
        self.overrides = self.cluster.overrides
        self.leader = 0
        self.peers: list[Member] = []
        """The running members with which this one is connected."""
        name = self.cluster.name
        self._founders = Members(
            [ListedMember(one.id, one.name, (peer_url(name, one.name),), ()) for one in self.cluster.founders]
        )

    @property
    def log(self) -> tuple[Entry, ...]:
        return self.directory.log if self.directory else ()

    @property
    def members(self) -> Members:
        return self.last.members

    @property
    def last(self) -> Entry:
        return self.log[-1] if self.log else Entry(self._founders, Control(), versions.FIRST)

    @property
    def has_quorum(self) -> bool:
        is_current = all(one.directory.term <= self.directory.term for one in self._followers())
        return self.leader == self.id and is_current and self._is_quorum(self._followers())

    def open(self) -> bytes:
        """Refuses what `member.recovery` refuses."""
        if not self.is_open:
            found, minimum = self.host.disk.directories.get(self.name), self.spec.minimum
            if found is None and self.cluster.formed and not self.spec.joining:
                raise self.world.data_lost(self.host, self.name)
            if found is not None and found.member == self.id and found.incarnation < minimum.incarnation:
                raise QuarantinedError("an outdated copy")
            self._open_directory(self.id)
            self.directory.incarnation += 1
            self.directory.is_stopped = False
            if len(self.log) < minimum.index:
                raise QuarantinedError("an outdated copy")
            self.is_open, self.directory.is_copied = True, False
        return self.status()

    def fence(self, _incarnations: dict[int, int]) -> None:
        """Two processes of one member never run at once here."""

    def set_overrides(self, overrides: bytes) -> None:
        self.overrides = decode_as(overrides, type=Overrides)

    @property
    def upkeep(self) -> Upkeep:
        """The quotas, the compaction and the cluster version that are in force."""
        log = self.last.control
        if log.settings_version > self.cluster.settings_version:
            self.cluster = with_logged(self.cluster, log.settings_version, log.settings)
        return self.overrides.applied_to(self.cluster.upkeep, self.cluster.settings_version)

    def store_hints(self, hints: bytes, overrides: bytes) -> None:
        parts = decode_as(hints, type=Hints), decode_as(overrides, type=Overrides)
        if self.host.disk.is_read_only:
            raise DataDirectoryError("read-only file system")
        self.directory.spec = decode_spec(
            encode_spec(copy_for_member(self.began_with, self.last.control, *parts))
        )

    def read_spec(self, _directory: str) -> bytes:
        found = self.host.disk.directories.get(self.name)
        return encode_spec(found.spec) if found and found.spec else b""

    def status(self, _after_seconds: float = 0.0) -> bytes:
        index, leads = len(self.log), self.leader == self.id
        status = api.MemberStatus(
            member=self.id,
            name=self.name,
            role="closed" if not self.is_open else "leader" if leads else "follower",
            term=self.directory.term if self.is_open else 0,
            leader=self.leader,
            last_index=index,
            commit_index=index,
            applied_index=index,
            revision=index,
            compact_revision=0,
            membership=self.members.membership,
            incarnation=self.directory.incarnation if self.is_open else 0,
            process_id=self.process_id,
            ray_node=self.node,
            data_directory=self.spec.data_directory,
            size_bytes=0,
            size_in_use_bytes=0,
            ready=self.is_open,
            members=self.members.all,
            removed_ids=tuple(self.members.removed),
            peers=tuple(api.PeerView(one.id, len(one.log), 0.0, False) for one in self.peers if leads),
            counts=self._counts() if self.is_open else None,
            stream=api.StreamAddress(hostname=self.host.name, unix_path="", port=self.process_id),
            cluster_version=self.last.version,
            supported_version=versions.NEWEST,
            settings_version=self.last.control.settings_version,
            settings=self.last.control.settings,
        )
        return api.encode(status)

    def _counts(self) -> MemberCounts:
        """Only the state of its links."""
        reached = {self.id, *(one.id for one in self.peers)}
        peers = [PeerCounts(one, one in reached, 0, 0, 0, NO_DURATIONS, 0, 0) for one in self.addresses]
        return replace(NO_COUNTS, peers=peers)

    def propose(self, encoded: bytes) -> bytes:
        batch = commands.decode_batch(encoded)
        kind, request, number = batch.kinds[0], batch.requests[0], 0
        if self.leader != self.id or not self._is_quorum(self._followers()):
            return api.encode(api.ProposeReply(api.Outcome.NOT_LEADER, 0, 0, self.id, None))
        matched = {one.id: len(one.log) for one in self._followers()}
        view = LeaderView(self.id, self.members.all, len(self.log), matched, frozenset([self.id, *matched]))
        try:
            if kind == CommandKind.CONTROL:
                self.change_control(request)
            elif (error := check_change(kind, request, view)) is not None:
                raise error
            else:
                apply, decode = COMMANDS[kind]
                apply(changed := copy.copy(self.members), decode(request))
                self.world.check_change(self, decode(request))
                self._commit(self._followers(), members=changed)
        except EtcdError as error:
            number = error.number
        answer = BatchAnswer(0, 0, [0], [number], [b""])
        return api.encode(api.ProposeReply(api.Outcome.ANSWERED, self.id, 0, self.id, answer))

    def change_control(self, request: bytes) -> None:
        if self.last.version < versions.CONTROL_RECORDS:
            raise error_by_number(NOT_CAPABLE.number)
        change, now_ms = control.decode_change(request), int(self.world.time * 1000)
        self._commit(
            self._followers(), control=control.changed(self.last.control, change, len(self.log), now_ms)
        )

    def transfer_leadership(self, request: bytes) -> bytes:
        target, outcome = api.decode_transfer_request(request).target, api.Outcome.NOT_LEADER
        for successor in self._followers() if self.leader == self.id else ():
            if successor.id == target:
                successor.directory.log = self.log
                if successor.campaign():
                    outcome = api.Outcome.ANSWERED
        return api.encode(api.TransferReply(outcome, self.leader, 0, self.id, 0))

    def campaign(self) -> bool:
        voters = [one for one in self._followers() if len(one.log) <= len(self.log)]
        if self.id not in self.members.membership.voters or not self._is_quorum(voters):
            return False
        term = 1 + max(one.directory.term for one in (self, *voters))
        for one in (self, *voters):
            one.directory.term, one.leader = term, self.id
        self._commit(voters)
        return True

    def lead(self) -> None:
        """Commit a client's write, which some followers miss; or step down."""
        followers = self._followers()
        is_current = all(one.directory.term <= self.directory.term for one in followers)
        if not (is_current and self._is_quorum(followers) and self.id in self.members.membership.voters):
            self.leader = 0
            return
        wanted = self.upkeep.cluster_version
        if len(followers) + 1 < len(self.members.all):
            wanted = min(wanted, max(versions.FLOOR, self.cluster.founding_version))
        if wanted > self.last.version:
            self._commit(followers, version=wanted)
        if not self.world.has_clients and all(one.log is self.log for one in followers):
            return
        quick = [one for one in followers if self.world.random.random() < 0.8]
        self._commit(quick if self.world.has_clients and self._is_quorum(quick) else followers)

    def _followers(self) -> list[Member]:
        listed = {one.id for one in self.members.all}
        return [one for one in self.peers if one.id in listed and one.is_running]

    def _is_quorum(self, others: list[Member]) -> bool:
        voters = self.members.membership.voters
        return 2 * sum(one.id in voters for one in (self, *others)) > len(voters)

    def _commit(self, followers: list[Member], **changes: Any) -> None:
        log = (*self.log, dataclasses.replace(self.last, **changes))
        self.world.acknowledge(self.cluster.cluster_id, log)
        for one in (self, *followers):
            one.leader = self.id
            one.directory.log, one.directory.term = log, self.directory.term
            one.directory.written_at = self.world.time
