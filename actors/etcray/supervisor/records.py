"""The supervisor's record of each actor, with a subclass for each kind: member, gateway and history copy.

Only `lifecycle` writes to a record, itself or through `placement.locating` and `stranding`. The controllers
read them."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any, ClassVar, Final

import msgspec

from etcray.protocol.gateway import GatewayCounters, GatewayStatus
from etcray.protocol.history import HistoryStatus
from etcray.protocol.history import decode_status as decode_history_status
from etcray.protocol.history_copies import copies_of
from etcray.protocol.member import MemberStatus, decode_status
from etcray.protocol.methods import Kind
from etcray.protocol.spec import (
    HISTORY_NAME,
    ClusterSpec,
    GatewaySpec,
    HistoryCopy,
    HistorySpec,
    MemberSpec,
    NodePin,
    Settings,
    Transport,
    encode_spec,
    gateway_actor_name,
    history_actor_name,
    member_actor_name,
    waiting_polls_max,
)
from etcray.protocol.status import ActorReport, GatewayReport, HistoryReport, MemberReport
from etcray.runtime.raylets import Endpoint
from etcray.supervisor.hanging import Hanging
from etcray.supervisor.placement.disks import Copy, DiskSearch
from etcray.supervisor.sickness import Sickness
from etcray.supervisor.supervision import ActorState, Phase
from etcray.transport.link import NEVER_REACHED, Address
from etcray.transport.ray import RayAddress
from etcray_storage.files import urls
from etcray_storage.protocol.types import Term
from etcray_storage.support.progress import Progress

MEMBER_CONCURRENCY: Final = 16
"""Threads for the supervisor's calls, some of which wait, and for gateways that ask for the status."""

PEER_THREADS: Final = 8
REQUEST_THREADS_MAX: Final = 64
"""On the transport `ray`: the threads for Raft messages, and for calls from gateways and the history beside
their watch polls. A call holds its thread until it is answered; further calls queue in Ray."""
THREADS_PER_CALLER: Final = 12
"""A gateway has up to four batches each of writes, reads and renewals in flight. The history and maintenance
calls count as one more caller. Ray starts all threads with the actor, and each takes about 0.1 MiB."""

HISTORY_CONCURRENCY: Final = 48
"""Each query holds a thread, up to the limit of the query pool; the other threads serve all other calls."""

ActorFactory = Callable[[], type[Any]]
"""Returns an actor's class. The import is slow, so it is left to the supervisor's process."""


class ActorRecord(ABC):
    """Everything that the supervisor knows about one actor."""

    reports_progress: ClassVar[bool] = False
    """Whether the actor's status is also polled while it opens."""
    question: ClassVar[tuple[Any, ...]] = ("status",)
    """The method, and its arguments, that a look calls; see `hanging`."""
    status: MemberStatus | GatewayStatus | HistoryStatus | None

    def __init__(self, name: str, ray_name: str, pin: NodePin | None, place: int) -> None:
        self.name: Final = name
        self.ray_name: Final = ray_name
        self.state: Final = ActorState()
        self.pin = pin
        """The machine where the actor runs, or last ran. None: on the supervisor's node."""
        self.home = pin
        """The machine where the actor last opened its directory."""
        self.is_at_home = True
        """This is False while the actor tries to open a directory that was found on another machine."""
        self.directory = ""
        """The actor's data directory, if any. The actor runs on the node that has it."""
        self.placed_on = ""
        """The Ray node chosen for the actor, valid while that node lives. Empty: none is chosen yet."""
        self.neighbours: frozenset[str] = frozenset()
        """The Ray nodes that were alive when the actor was placed."""
        self.search: DiskSearch | None = None
        """The search for a missing directory, until the actor has opened again."""
        self.gone_since: float | None = None
        """Since when no live Ray node has the actor's directory, by the supervisor's clock."""
        self.is_stranded = False
        """Whether the actor's node is silent, although Ray lists it; see `stranding`."""
        self.is_drained = False
        """Whether the node where the actor runs, or last ran, was drained."""
        self.place: Final = place
        """The actor's index among its kind. Actors with the same pin are dealt round-robin to the nodes that
        match it."""
        self.handle: Any = None
        self.process_id = 0
        self.ray_node = ""
        self.created_at = -inf
        """The last attempt to create the actor."""
        self.asked_at = 0.0
        self.status_calls = 0
        """Status calls in flight."""
        self.unanswered_since: float | None = None
        """When the first status call after the last answer was made."""
        self.hanging: Final = Hanging()
        """Not used for members."""
        self.version = ""
        self.settings: Settings | None = None
        """The settings with which the process began, if they are known."""
        self.has_opened = False
        """Whether the actor has opened since this supervisor started."""
        self.locate_again_at = inf
        self.open_again_at = inf
        """When to repeat a `locate` or an `open` call whose request or reply was lost."""

    @property
    def is_serving(self) -> bool:
        """Whether the actor has opened, and is not known to be dead."""
        return self.state.phase is Phase.SERVING

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the actor was taken over from an earlier supervisor, and has not answered this one's
        `open`. It may well be serving."""
        return self.state.phase is Phase.OPENING and self.created_at == -inf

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
        self.unanswered_since = self.settings = None
        self.hanging.forget()
        self.is_stranded = False
        self.locate_again_at = self.open_again_at = inf

    def silent_seconds(self, now: float) -> float:
        """Return how long a call to the actor has been unanswered. The time between polls does not count."""
        if not self.is_serving:
            return self.state.silent_seconds(now)
        return 0.0 if self.unanswered_since is None else now - self.unanswered_since

    def options(self, cluster: ClusterSpec) -> dict[str, Any]:
        """Ray's options for the actor."""
        return {}

    @abstractmethod
    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        """The arguments of the actor's constructor."""

    @abstractmethod
    def opened(self, answer: Any) -> None:
        """Store the result of `open`."""

    def answered(self, status: bytes) -> None:  # noqa: B027
        """Store the result of `status`."""

    @abstractmethod
    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> ActorReport:
        """The actor's part of the status. `common` has the fields of `ActorReport`; `names` maps the IDs
        of the members that answer to their names."""


class MemberRecord(ActorRecord):
    """A member, which runs on the node that has its directory."""

    reports_progress: ClassVar[bool] = True

    def __init__(self, cluster: str, spec: MemberSpec, place: int) -> None:
        super().__init__(spec.name, member_actor_name(cluster, spec.name), spec.pin, place)
        self.spec = spec
        self.status: MemberStatus | None = None
        """The member's latest status; None until it has opened."""
        self.opening: Progress | None = None
        """The progress of the actor's start."""
        self.sickness: Final = Sickness()
        self.has_progressed = False
        """Whether the start has made progress since the last turn."""
        self.is_quarantined = False
        """The member refused to open because its disk is damaged or lacks acknowledged data."""
        self.directory = spec.data_directory
        self.is_drained = spec.is_drained
        self.minimum = spec.minimum
        """See `minimum_state`."""
        self.leadership = (Term(0), inf)
        """The last term in which the member reported that it leads, and when it first did."""
        self.may_have_voted = False
        """The spec lets the member start empty, but it may have opened; see `SpecStore.possible_voters`."""
        self.moved_copy: Copy | None = None
        """The directory on another machine from which the member waits to start; see `placement.moved`."""
        self.warning = ""
        """A risk that its placement has taken, until that is logged."""
        self.is_misplaced = False
        """The actor runs on a machine that the member has left, according to another member's disk."""

    def accepts(self, copy: Copy, cluster: ClusterSpec) -> bool:
        is_own = copy.owner == (f"{cluster.cluster_id:x}", f"{self.spec.id:x}")
        return is_own and copy.incarnation >= self.minimum.incarnation

    def forget_process(self) -> None:
        super().forget_process()
        self.status = self.opening = None
        self.has_progressed = self.is_misplaced = False

    @property
    def has_had_directory(self) -> bool:
        """The spec may not say so yet, if an earlier supervisor was lost just after the member opened."""
        return self.has_opened or not self.spec.joining or self.minimum.index > 0 or self.may_have_voted

    def needs_directory(self, cluster: ClusterSpec) -> bool:
        """Whether the member has had a directory, and so must not start with an empty one."""
        return self._is_formed(cluster) and self.has_had_directory

    def _is_formed(self, cluster: ClusterSpec) -> bool:
        return cluster.formed or self.has_opened or self.may_have_voted

    def options(self, cluster: ClusterSpec) -> dict[str, Any]:
        requests = REQUEST_THREADS_MAX
        if cluster.gateway_plan is None:  # no gateway is added while the cluster runs
            requests = min(requests, THREADS_PER_CALLER * (len(cluster.gateways) + 1))
        polls = waiting_polls_max(cluster) if cluster.transport is Transport.RAY else 0
        threads = {"peers": PEER_THREADS, "requests": requests + polls}
        return {"max_concurrency": MEMBER_CONCURRENCY, "concurrency_groups": threads}

    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        joining = not self.has_had_directory
        members = tuple(
            msgspec.structs.replace(one, pin=self.pin, minimum=self.minimum, joining=joining)
            if one.id == self.spec.id
            else one
            for one in cluster.members
        )
        known = msgspec.structs.replace(cluster, members=members, formed=self._is_formed(cluster))
        return encode_spec(known), self.name

    def address(self, transport: Transport, raylet: Endpoint | None = None) -> Address | None:
        """The member's address; None until it has opened."""
        if self.status is None:
            return None
        if transport is Transport.RAY:
            return RayAddress(self.handle, self.status.ray_node, raylet)
        return self.status.stream

    def opened(self, answer: Any) -> None:
        self.status = decode_status(answer)
        self.is_quarantined = self.may_have_voted = False

    def answered(self, status: bytes) -> None:
        """Replies can arrive out of order. An older status replaces a newer one only to report a stall."""
        reply = decode_status(status)
        if self.status is None:
            self.has_progressed = self.opening not in (None, reply.opening)
            self.opening = reply.opening
        elif reply.stall or (reply.role != "closed" and reply.applied_index >= self.status.applied_index):
            self.status = reply

    def note_leadership(self, now: float) -> None:
        if (
            self.status is not None
            and self.status.role == "leader"
            and self.status.term != self.leadership[0]
        ):
            self.leadership = self.status.term, now

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> MemberReport:
        """The caller adds the fields that come from the replicated member list."""
        fields = {"opening": self.opening} | _matching_fields(MemberReport, self.spec, self.status) | common
        peers = self.status.counts.peers if self.status and self.status.counts else []
        fields |= _unreachable_fields({peer.member: peer.problem for peer in peers}, names)
        return MemberReport(**fields, quarantined=self.is_quarantined)


class GatewayRecord(ActorRecord):
    """A gateway, which runs on the machine of its listen address."""

    def __init__(self, cluster: str, spec: GatewaySpec, *, is_first: bool = True) -> None:
        super().__init__(spec.name, gateway_actor_name(cluster, spec.key), spec.pin, spec.index)
        self.spec = spec
        self.is_first = is_first
        """The gateway was in the spec when the supervisor started, so readiness waits for it."""
        self._unreachable: dict[int, str] = {}
        self.counters: GatewayCounters | None = None
        self.leader_silence_seconds = 0.0
        self.status: GatewayStatus | None = None

    def forget_process(self) -> None:
        super().forget_process()
        self.status, self.counters, self.leader_silence_seconds = None, None, 0.0

    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        return encode_spec(cluster), self.spec.index

    def opened(self, answer: Any) -> None:
        """The endpoint that `open` returns is already in the spec."""

    def answered(self, status: bytes) -> None:
        self.status = reply = msgspec.msgpack.decode(status, type=GatewayStatus)
        self._unreachable, self.counters = reply.unreachable, reply.counters
        self.leader_silence_seconds = reply.leader_silence_seconds

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> GatewayReport:
        fields = _matching_fields(GatewayReport, self.spec) | common
        fields |= _unreachable_fields(self._unreachable, names)
        is_guarded = self.status is not None and self.status.is_guarded
        return GatewayReport(**fields, is_guarded=is_guarded)


class HistoryRecord(ActorRecord):
    """One copy of the history, which runs on the node that has its directory."""

    question: ClassVar[tuple[Any, ...]] = ("probe", bytes([Kind.STATUS]))
    """After a call of `status`, the copy would believe that the supervisor reaches it."""

    def __init__(self, cluster: str, spec: HistorySpec, copy: HistoryCopy | None = None) -> None:
        copy = copy or HistoryCopy(name=HISTORY_NAME, pin=spec.pin)
        super().__init__(copy.name, history_actor_name(cluster, copy.name), copy.pin, 0)
        self.spec = spec
        self.directory = f"{spec.directory.rpartition('/')[0]}/{copy.name}"
        self.status: HistoryStatus | None = None

    def options(self, cluster: ClusterSpec) -> dict[str, Any]:
        return {"max_concurrency": HISTORY_CONCURRENCY}

    def arguments(self, cluster: ClusterSpec) -> tuple[Any, ...]:
        own = msgspec.structs.replace(cluster.history or self.spec, directory=self.directory)
        return (encode_spec(msgspec.structs.replace(cluster, history=own)),)

    def opened(self, answer: Any) -> None:
        self.answered(answer)

    def answered(self, status: bytes) -> None:
        self.status = decode_history_status(status)

    def report(self, common: dict[str, Any], names: Mapping[int, str]) -> HistoryReport:
        fields = _matching_fields(HistoryReport, self.spec, self.status)
        fields |= {"directory": self.directory}
        if self.spec.backups is not None:
            fields["backup_directory"] = urls.shown(self.spec.backups.directory)
            fields["backup_is_continuous"] = self.spec.backups.is_continuous
        if self.status is not None:
            fields |= {"source": names.get(self.status.source, ""), "note": self.status.problem}
            fields["building"] = self.status.copy.building if self.status.copy else ""
            newest = self.status.backup
            if newest is not None:
                fields |= {f"backup_{name}": value for name, value in msgspec.structs.asdict(newest).items()}
        return HistoryReport(**fields | common)


def _unreachable_fields(problems: Mapping[int, str], names: Mapping[int, str]) -> dict[str, Any]:
    """That a member which is down cannot be reached says nothing about the network, so it is left out."""
    found = {names[member]: text for member, text in problems.items() if text and member in names}
    if not found:
        return {}
    listed = ", ".join(f"{name} at {text}" for name, text in found.items())
    if any(text.endswith(NEVER_REACHED) for text in found.values()):
        listed += ": if a firewall is in between, open the ports of --transport-ports, or use --transport ray"
    return {"unreachable": f"cannot reach {listed}", "unreached": tuple(found)}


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
    records: list[ActorRecord] = [
        MemberRecord(cluster.name, member, place) for place, member in enumerate(cluster.members)
    ]
    records += [GatewayRecord(cluster.name, gateway) for gateway in cluster.gateways]
    if cluster.history is not None:
        records += [HistoryRecord(cluster.name, cluster.history, copy) for copy in copies_of(cluster)]
    return records


def members_of(records: dict[str, ActorRecord]) -> list[MemberRecord]:
    return [one for one in records.values() if isinstance(one, MemberRecord)]
