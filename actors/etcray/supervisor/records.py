"""The supervisor's record of each actor, with a subclass for each kind: member, gateway and history copy.

`lifecycle` maintains the records, itself or through `placement.locating`. The controllers mostly read them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Any, ClassVar, Final

import msgspec

from etcray.protocol.gateway import GatewayCounters, GatewayStatus
from etcray.protocol.history import HistoryStatus
from etcray.protocol.history import decode_status as decode_history_status
from etcray.protocol.history_copies import copies_of
from etcray.protocol.member import MemberStatus, decode_status
from etcray.protocol.spec import (
    HISTORY_NAME,
    ClusterSpec,
    GatewaySpec,
    HistoryCopy,
    HistorySpec,
    MemberSpec,
    NodePin,
    Transport,
    encode_spec,
    gateway_actor_name,
    history_actor_name,
    member_actor_name,
)
from etcray.protocol.status import ActorReport, GatewayReport, HistoryReport, MemberReport
from etcray.runtime.ray_runtime import call_if_present
from etcray.supervisor.placement.disks import Copy, DiskSearch
from etcray.supervisor.placement.matching import check_directory
from etcray.transport.link import Address
from etcray.transport.ray import RayAddress
from etcray_storage import urls
from etcray_storage.limits import WATCH_POLLS_MAX
from etcray_storage.progress import Progress
from etcray_storage.types import NOBODY, MemberId, Term

MEMBER_CONCURRENCY: Final = 16
"""Threads for the supervisor's calls, some of which wait, and for gateways that ask for the status."""

MEMBER_THREADS: Final = {"peers": 8, "requests": 64 + WATCH_POLLS_MAX}
"""Concurrency groups of the transport `ray`, for Raft messages and for calls from gateways and the history. A
call holds its thread until it is answered; further calls queue in Ray."""

HISTORY_CONCURRENCY: Final = 48
"""Each query holds a thread, up to the limit of the query pool; the other threads serve all other calls."""

ActorFactory = Callable[[], type[Any]]
"""Returns an actor's class. The import is slow, so it is left to the supervisor's process."""


@dataclass(frozen=True, slots=True)
class Known:
    """The addresses and incarnations that an introduction gives to an actor."""

    members: dict[int, Address]
    """By member ID."""
    history: Any
    """The handle of the active copy; None while there is none."""
    client_urls: tuple[str, ...]
    """The URLs that gateways advertise to clients."""
    incarnations: dict[int, int] = field(default_factory=dict)
    """By member ID. Messages from earlier incarnations must be ignored."""


class ActorRecord(ABC):
    """Everything that the supervisor knows about one actor."""

    options: ClassVar[dict[str, Any]] = {}
    """Ray's actor options for this kind."""

    reports_progress: ClassVar[bool] = False
    """Whether the actor's status is also polled while it opens."""

    is_let_go: ClassVar[bool] = False
    """Whether its death triggers an introduction at once, so that the others stop using its handle."""

    def __init__(self, name: str, ray_name: str, pin: NodePin | None, place: int) -> None:
        self.name: Final = name
        self.ray_name: Final = ray_name
        self.pin = pin
        """The machine where the actor runs, or last ran. None: on the supervisor's node."""
        self.home = pin
        """The machine where it last opened."""
        self.is_at_home = True
        """False while it tries to open a directory that was found on another machine."""
        self.directory = ""
        """The actor's data directory, if any. The actor runs on the node that has it."""
        self.placed_on = ""
        """The Ray node chosen for the actor, valid while that node lives. Empty: none is chosen yet."""
        self.neighbours: frozenset[str] = frozenset()
        """The Ray nodes that were alive when the actor was placed."""
        self.search: DiskSearch | None = None
        """The search for a missing directory, until the actor has opened again."""
        self.gone_since: float | None = None
        """Since when no live Ray node has its directory, by the supervisor's clock."""
        self.is_drained = False
        """Whether the node where the actor runs, or last ran, was drained."""
        self.place: Final = place
        """The actor's index among its kind. Actors with the same pin are dealt round-robin to the nodes that
        match it."""
        self.handle: Any = None
        self.process_id = 0
        self.ray_node = ""
        self.asked_at = 0.0
        self.status_calls = 0
        """Status calls in flight."""
        self.version = ""
        self.has_opened = False
        """Whether the actor has opened since this supervisor started."""
        self.introduced = 0
        """The number of the last introduction that was sent to the actor."""
        self.introductions_awaited = 0
        """Unanswered calls of the last introduction. No other introduction is sent meanwhile: a paused
        process could run both in either order when it resumes, and end up with the older one."""
        self.introduce_after = 0.0
        self.open_again_at = inf
        """When to repeat an `open` call whose request or reply was lost."""

    def is_placed_on(self, node: str) -> bool:
        return self.ray_node == node

    def move_to(self, node: str, pin: NodePin, living: Iterable[str]) -> None:
        """Choose the Ray node on which the actor is created."""
        self.placed_on, self.pin, self.neighbours = node, pin, frozenset(living)
        self.gone_since, self.is_drained = None, False

    def accepts(self, copy: Copy, cluster: ClusterSpec) -> bool:
        """Whether a directory that a search found can belong to this actor."""
        return True

    def forget_process(self) -> None:
        """Clear what was known about a process that has ended."""
        self.process_id, self.status_calls, self.version = 0, 0, ""
        self.introduced, self.introductions_awaited, self.introduce_after = 0, 0, 0.0
        self.open_again_at = inf

    def check(self, cluster: ClusterSpec) -> None:  # noqa: B027
        """Raise OperatingError if the actor could not open on this machine. Called before it is created
        here."""

    @abstractmethod
    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        """The arguments of the actor's constructor."""

    def introductions(self, known: Known) -> list[tuple[Any, Any]]:
        """The calls of an introduction, as pairs of method and argument."""
        return [(self.handle.set_streams, known.members)]

    @abstractmethod
    def opened(self, answer: Any) -> None:
        """Store the result of `open`."""

    def answered(self, status: bytes) -> None:  # noqa: B027
        """Store the result of `status`."""

    @abstractmethod
    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> ActorReport:
        """The actor's part of the status. `common` has the fields of `ActorReport`; `names` maps member IDs
        to names."""


class MemberRecord(ActorRecord):
    """A member, which runs on the node that has its directory."""

    options: ClassVar[dict[str, Any]] = {
        "max_concurrency": MEMBER_CONCURRENCY,
        "concurrency_groups": MEMBER_THREADS,
    }
    reports_progress: ClassVar[bool] = True

    def __init__(self, cluster: str, spec: MemberSpec, place: int) -> None:
        super().__init__(spec.name, member_actor_name(cluster, spec.name), spec.pin, place)
        self.spec = spec
        self.status: MemberStatus | None = None
        """The member's latest status; None until it has opened."""
        self.opening: Progress | None = None
        """The progress of its start."""
        self.is_quarantined = False
        """The member refused to open because its disk is damaged or lacks acknowledged data."""
        self.directory = spec.data_directory
        self.is_drained = spec.is_drained
        self.minimum = spec.minimum
        """See `minimum_state`."""
        self.leadership = (Term(0), inf)
        """The last term in which the member reported that it leads, and when it first did."""

    def accepts(self, copy: Copy, cluster: ClusterSpec) -> bool:
        is_own = copy.owner == (f"{cluster.cluster_id:x}", f"{self.spec.id:x}")
        return is_own and copy.incarnation >= self.minimum.incarnation

    def forget_process(self) -> None:
        super().forget_process()
        self.status = self.opening = None

    def check(self, cluster: ClusterSpec) -> None:
        if self._is_formed(cluster) and not self.spec.joining:
            check_directory(self.spec)

    def _is_formed(self, cluster: ClusterSpec) -> bool:
        return cluster.formed or self.has_opened

    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        members = tuple(
            msgspec.structs.replace(one, pin=self.pin, minimum=self.minimum)
            if one.id == self.spec.id
            else one
            for one in cluster.members
        )
        known = msgspec.structs.replace(cluster, members=members, formed=self._is_formed(cluster))
        return encode_spec(known), self.name

    def introductions(self, known: Known) -> list[tuple[Any, Any]]:
        fence, incarnations = call_if_present("fence"), known.incarnations
        fencing = (
            [(self.handle.__ray_call__, lambda actor: fence(actor, incarnations))] if incarnations else []
        )
        return [*fencing, *super().introductions(known)]

    def address(self, transport: Transport) -> Address | None:
        """The member's address; None until it has opened."""
        if self.status is None:
            return None
        if transport is Transport.RAY:
            return RayAddress(self.handle, self.status.ray_node)
        return self.status.stream

    def opened(self, answer: Any) -> None:
        self.status = decode_status(answer)
        self.is_quarantined = False

    def answered(self, status: bytes) -> None:
        """Replies can arrive out of order, so an older status never replaces a newer one."""
        heard = decode_status(status)
        if self.status is None:
            self.opening = heard.opening
        elif heard.role != "closed" and heard.applied_index >= self.status.applied_index:
            self.status = heard

    def note_leadership(self, now: float) -> None:
        if (
            self.status is not None
            and self.status.role == "leader"
            and self.status.term != self.leadership[0]
        ):
            self.leadership = self.status.term, now

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> MemberReport:
        """The caller adds the fields that come from the replicated member list."""
        told = {"opening": self.opening} | _matching_fields(MemberReport, self.spec, self.status) | common
        peers = self.status.counts.peers if self.status and self.status.counts else []
        unreachable = _describe_unreachable({peer.member: peer.problem for peer in peers}, names)
        return MemberReport(**told, quarantined=self.is_quarantined, unreachable=unreachable)


class GatewayRecord(ActorRecord):
    """A gateway, which runs on the machine of its listen address."""

    def __init__(self, cluster: str, spec: GatewaySpec, *, has_history: bool) -> None:
        super().__init__(spec.name, gateway_actor_name(cluster, spec.key), spec.pin, spec.index)
        self.spec = spec
        self.is_first = True
        """The gateway was in the spec when the supervisor started, so readiness waits for it."""
        self._has_history = has_history
        self._unreachable: dict[int, str] = {}
        self.counters: GatewayCounters | None = None
        self.leader_silence_seconds = 0.0

    def forget_process(self) -> None:
        super().forget_process()
        self.counters, self.leader_silence_seconds = None, 0.0

    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        return encode_spec(cluster), self.spec.index

    def introductions(self, known: Known) -> list[tuple[Any, Any]]:
        told = [*super().introductions(known), (self.handle.set_client_urls, known.client_urls)]
        return [*told, (self.handle.set_history, known.history)] if self._has_history else told

    def opened(self, answer: Any) -> None:
        """The endpoint that `open` returns is already in the spec."""

    def answered(self, status: bytes) -> None:
        heard = msgspec.msgpack.decode(status, type=GatewayStatus)
        self._unreachable, self.counters = heard.unreachable, heard.counters
        self.leader_silence_seconds = heard.leader_silence_seconds

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> GatewayReport:
        unreachable = _describe_unreachable(self._unreachable, names)
        return GatewayReport(**_matching_fields(GatewayReport, self.spec) | common, unreachable=unreachable)


class HistoryRecord(ActorRecord):
    """One copy of the history, which runs on the node that has its directory."""

    options: ClassVar[dict[str, Any]] = {"max_concurrency": HISTORY_CONCURRENCY}
    is_let_go: ClassVar[bool] = True

    def __init__(self, cluster: str, spec: HistorySpec, copy: HistoryCopy | None = None) -> None:
        copy = copy or HistoryCopy(name=HISTORY_NAME, pin=spec.pin)
        super().__init__(copy.name, history_actor_name(cluster, copy.name), copy.pin, 0)
        self.spec = spec
        self.directory = f"{spec.directory.rpartition('/')[0]}/{copy.name}"
        self.status: HistoryStatus | None = None
        self.role = "standby"
        self.is_usable = False
        """`history.controller` sets this and `role`; see `HistoryReport`."""

    @property
    def knows_copies(self) -> bool:
        """False for a process of a release without history replication."""
        return self.status is not None and self.status.copy is not None

    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        own = msgspec.structs.replace(cluster.history or self.spec, directory=self.directory)
        return (encode_spec(msgspec.structs.replace(cluster, history=own)),)

    def opened(self, answer: Any) -> None:
        self.answered(answer)

    def answered(self, status: bytes) -> None:
        self.status = decode_history_status(status)

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> HistoryReport:
        told = _matching_fields(HistoryReport, self.spec, self.status)
        told |= {"directory": self.directory, "role": self.role, "is_usable": self.is_usable}
        if self.spec.backups is not None:
            told["backup_directory"] = urls.shown(self.spec.backups.directory)
            told["backup_is_continuous"] = self.spec.backups.is_continuous
        if self.status is not None:
            told |= {"source": names.get(self.status.source, ""), "note": self.status.problem}
            told["building"] = self.status.copy.building if self.status.copy else ""
            newest = self.status.backup
            if newest is not None:
                told |= {f"backup_{name}": value for name, value in msgspec.structs.asdict(newest).items()}
        return HistoryReport(**told | common)


def _describe_unreachable(problems: Mapping[int, str], names: Mapping[int, str]) -> str:
    found = [f"{names[member]} at {text}" for member, text in problems.items() if text and member in names]
    if not found:
        return ""
    return (
        f"cannot reach {', '.join(found)}: if a firewall is between the machines, open the ports of "
        "--transport-ports, or use --transport ray"
    )


def _matching_fields(kind: type[ActorReport], *sources: object) -> dict[str, Any]:
    """The attributes of `sources` that have the name of a field of the report."""
    return {
        name: getattr(source, name)
        for source in sources
        for name in kind.__struct_fields__
        if hasattr(source, name)
    }


def records_of(cluster: ClusterSpec) -> list[ActorRecord]:
    """A record for each actor in the spec."""
    has_history = cluster.history is not None
    record: list[ActorRecord] = [
        MemberRecord(cluster.name, member, place) for place, member in enumerate(cluster.members)
    ]
    record += [GatewayRecord(cluster.name, gateway, has_history=has_history) for gateway in cluster.gateways]
    if cluster.history is not None:
        record += [HistoryRecord(cluster.name, cluster.history, copy) for copy in copies_of(cluster)]
    return record


def members_of(record: dict[str, ActorRecord]) -> list[MemberRecord]:
    return [one for one in record.values() if isinstance(one, MemberRecord)]


def member_id_of(record: ActorRecord) -> MemberId:
    """NOBODY unless the actor is a member."""
    return record.spec.id if isinstance(record, MemberRecord) else NOBODY
