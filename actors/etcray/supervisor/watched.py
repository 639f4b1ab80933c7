"""The kinds of actors that the supervisor keeps alive, and what is particular about each.

What they have in common (create, introduce, ask, bury) is the `keeper`'s. A new kind is a new subclass of
`Watched` here, and its place in the report.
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
from etcray_storage.limits import WATCH_POLLS_MAX
from etcray_storage.progress import Progress
from etcray_storage.types import NOBODY, MemberId, Term

MEMBER_CONCURRENCY: Final = 16
"""Threads for the supervisor's calls, some of which wait, and for gateways that ask for the status."""

MEMBER_THREADS: Final = {"peers": 8, "requests": 64 + WATCH_POLLS_MAX}
"""Of the transport `ray`: for Raft messages, and for calls of gateways and the history. A call holds its
thread until it is answered; further calls wait in Ray.
"""

HISTORY_CONCURRENCY: Final = 48
"""Every query holds a thread of the actor, until its pool refuses more; the rest is for everybody else."""

ActorFactory = Callable[[], type[Any]]
"""Gives the class of an actor. A function, because importing the class is slow and is for the
supervisor's process to do."""


@dataclass(frozen=True, slots=True)
class Known:
    """Whom the actors are told of."""

    members: dict[int, Address]
    """By their ids."""
    history: Any
    """The active copy; None while there is none."""
    client_urls: tuple[str, ...]
    """Where clients find the gateways."""
    incarnations: dict[int, int] = field(default_factory=dict)
    """By member id; earlier ones are to be ignored."""


class Watched(ABC):
    """What the supervisor holds of one actor, beside its `Charge`."""

    options: ClassVar[dict[str, Any]] = {}
    """What Ray is told about actors of this kind, beyond what it is told about all."""

    tells_progress: ClassVar[bool] = False
    """It is asked how it is while it opens, too."""

    is_let_go: ClassVar[bool] = False
    """Others are told at once when it has ended, by another introduction without it."""

    def __init__(self, name: str, ray_name: str, pin: NodePin | None, place: int) -> None:
        self.name: Final = name
        self.ray_name: Final = ray_name
        self.pin = pin
        """The machine where it runs, or last ran. None: with the supervisor."""
        self.home = pin
        """The machine where it last opened."""
        self.is_at_home = True
        """False while it tries to open a directory that was found on another machine."""
        self.directory = ""
        """If it has one, it runs on whichever node has that."""
        self.placed_on = ""
        """The Ray node where it is created while that node lives. Empty: one has to be found."""
        self.neighbours: frozenset[str] = frozenset()
        """The nodes that were alive when it was placed."""
        self.search: DiskSearch | None = None
        """From the loss of its node or directory until it has opened again."""
        self.gone_since: float | None = None
        """Since when no live Ray node has its directory, by the supervisor's clock."""
        self.is_drained = False
        """The node where it runs, or last ran, was told to end."""
        self.place: Final = place
        """Its number among its kind: several actors with one pin take turns over the nodes that match it."""
        self.handle: Any = None
        self.process_id = 0
        self.ray_node = ""
        self.asked_at = 0.0
        self.status_calls = 0
        """Those that are under way."""
        self.version = ""
        self.has_opened = False
        """Since this supervisor started."""
        self.introduced = 0
        """The number of the last introduction that it was given."""
        self.introductions_awaited = 0
        """Calls that introduce and are not answered. There is no second introduction meanwhile: a process
        that was stopped would take both in any order when it goes on, and could end with the older one."""
        self.introduce_after = 0.0
        self.open_again_at = inf
        """Its `open` was lost on the way there, or back."""

    def is_placed_on(self, node: str) -> bool:
        """Whether it runs on that Ray node."""
        return self.ray_node == node

    def move_to(self, node: str, pin: NodePin, living: Iterable[str]) -> None:
        """It is to be created on that Ray node."""
        self.placed_on, self.pin, self.neighbours = node, pin, frozenset(living)
        self.gone_since, self.is_drained = None, False

    def accepts(self, copy: Copy, cluster: ClusterSpec) -> bool:
        """Whether a directory that was found may be its own."""
        return True

    def forget_process(self) -> None:
        """It has ended."""
        self.process_id, self.status_calls, self.version = 0, 0, ""
        self.introduced, self.introductions_awaited, self.introduce_after = 0, 0, 0.0
        self.open_again_at = inf

    def check(self, cluster: ClusterSpec) -> None:  # noqa: B027
        """Before it is created on this machine: raises OperatingError if it could not open there."""

    @abstractmethod
    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        """Of its constructor."""

    def introductions(self, known: Known) -> list[tuple[Any, Any]]:
        """The methods that tell it of others, each with what it is told."""
        return [(self.handle.set_streams, known.members)]

    @abstractmethod
    def opened(self, answer: Any) -> None:
        """What its `open` returned."""

    def answered(self, status: bytes) -> None:  # noqa: B027
        """What its `status` returned."""

    @abstractmethod
    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> ActorReport:
        """For people and programs. `common` has the fields of every `ActorReport`; `names` are those of the
        members, by id."""


class WatchedMember(Watched):
    """A member: its directory decides where it lives."""

    options: ClassVar[dict[str, Any]] = {
        "max_concurrency": MEMBER_CONCURRENCY,
        "concurrency_groups": MEMBER_THREADS,
    }
    tells_progress: ClassVar[bool] = True

    def __init__(self, cluster: str, spec: MemberSpec, place: int) -> None:
        super().__init__(spec.name, member_actor_name(cluster, spec.name), spec.pin, place)
        self.spec = spec
        self.status: MemberStatus | None = None
        """Its last answer since it has opened; None while it has not."""
        self.opening: Progress | None = None
        """How far it is until then."""
        self.is_quarantined = False
        """It refused to open because its disk is damaged, or lost what it had promised."""
        self.directory = spec.data_directory
        self.is_drained = spec.is_drained
        self.minimum = spec.minimum
        """See `minimum_state`."""
        self.leadership = (Term(0), inf)
        """The last term in which it said that it leads, and when it first did, by the supervisor's clock."""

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
        """None until it has opened."""
        if self.status is None:
            return None
        if transport is Transport.RAY:
            return RayAddress(self.handle, self.status.ray_node)
        return self.status.stream

    def opened(self, answer: Any) -> None:
        self.status = decode_status(answer)
        self.is_quarantined = False

    def answered(self, status: bytes) -> None:
        """Answers may overtake each other: an older one does not replace a newer one, and one from before
        it had opened none at all."""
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
        """What the replicated list says is for whoever has seen the newest one to fill in."""
        told = {"opening": self.opening} | _told(MemberReport, self.spec, self.status) | common
        peers = self.status.counts.peers if self.status and self.status.counts else []
        unreachable = _describe_unreachable({peer.member: peer.problem for peer in peers}, names)
        return MemberReport(**told, quarantined=self.is_quarantined, unreachable=unreachable)


class WatchedGateway(Watched):
    """A gateway: its port decides where it lives."""

    def __init__(self, cluster: str, spec: GatewaySpec, *, has_history: bool) -> None:
        super().__init__(spec.name, gateway_actor_name(cluster, spec.key), spec.pin, spec.index)
        self.spec = spec
        self.is_first = True
        """It was there when the supervisor began, and the cluster is not ready before it has opened."""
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
        """Where it serves was known before."""

    def answered(self, status: bytes) -> None:
        heard = msgspec.msgpack.decode(status, type=GatewayStatus)
        self._unreachable, self.counters = heard.unreachable, heard.counters
        self.leader_silence_seconds = heard.leader_silence_seconds

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> GatewayReport:
        unreachable = _describe_unreachable(self._unreachable, names)
        return GatewayReport(**_told(GatewayReport, self.spec) | common, unreachable=unreachable)


class WatchedHistory(Watched):
    """One copy of the history: its directory decides where it lives."""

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
        """Both are set by `histories`; see `HistoryReport`."""

    @property
    def knows_copies(self) -> bool:
        """False for the process of an older version."""
        return self.status is not None and self.status.copy is not None

    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        own = msgspec.structs.replace(cluster.history or self.spec, directory=self.directory)
        return (encode_spec(msgspec.structs.replace(cluster, history=own)),)

    def opened(self, answer: Any) -> None:
        self.answered(answer)

    def answered(self, status: bytes) -> None:
        self.status = decode_history_status(status)

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> HistoryReport:
        told = _told(HistoryReport, self.spec, self.status)
        told |= {"directory": self.directory, "role": self.role, "is_usable": self.is_usable}
        if self.spec.backups is not None:
            told["backup_directory"] = self.spec.backups.directory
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


def _told(kind: type[ActorReport], *sources: object) -> dict[str, Any]:
    """What they have under the names of that report's fields."""
    return {
        name: getattr(source, name)
        for source in sources
        for name in kind.__struct_fields__
        if hasattr(source, name)
    }


def watched_of(cluster: ClusterSpec) -> list[Watched]:
    """Everything that the spec names."""
    has_history = cluster.history is not None
    watched: list[Watched] = [
        WatchedMember(cluster.name, member, place) for place, member in enumerate(cluster.members)
    ]
    watched += [
        WatchedGateway(cluster.name, gateway, has_history=has_history) for gateway in cluster.gateways
    ]
    if cluster.history is not None:
        watched += [WatchedHistory(cluster.name, cluster.history, copy) for copy in copies_of(cluster)]
    return watched


def members_of(watched: dict[str, Watched]) -> list[WatchedMember]:
    """The members among them."""
    return [one for one in watched.values() if isinstance(one, WatchedMember)]


def member_id_of(watched: Watched) -> MemberId:
    """Of a member; nobody for all others."""
    return watched.spec.id if isinstance(watched, WatchedMember) else NOBODY
