"""Hosts, a Ray cluster on them, and the safety invariants. `World` is the supervisor's `Runtime`."""

from __future__ import annotations

import itertools
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

import msgspec
from ray.exceptions import ActorDiedError, ActorUnavailableError

from etcray.history.links import NoAnswerError
from etcray.protocol.logged_settings import fixed_in, shown_in
from etcray.protocol.spec import ClusterSpec, Intent, MemberSpec
from etcray.runtime.node_verdict import Contact
from etcray.supervisor.calls import Method
from etcray.supervisor.records import ActorRecord, GatewayRecord, HistoryRecord, MemberRecord
from etcray_storage.errors import DataDirectoryError, OperatingError, QuarantinedError
from etcray_storage.protocol.commands import MemberAdd, MemberRemove
from tests.simulation.control_plane.actors import (
    Actor,
    Directory,
    Disk,
    Entry,
    Gateway,
    History,
    Member,
    ViolationError,
)
from tests.simulation.control_plane.promises import Promises

REPLACE_AFTER = 20.0
REPORT_SECONDS = 3.0
"""A poll of the leader and its answer."""
KINDS = {MemberRecord: Member, GatewayRecord: Gateway, HistoryRecord: History}


class SupervisorLostError(Exception):
    """The supervisor's host went down while it waited."""


@dataclass(eq=False)
class Host:
    name: str
    volume: Disk = field(default_factory=Disk)
    bare: Disk | None = None
    """The mount point, while the volume is not mounted."""
    node: str = ""
    """The ID of its Ray node; empty while it is down."""
    is_paused: bool = False

    @property
    def disk(self) -> Disk:
        return self.bare or self.volume


@dataclass
class _Call:
    future: Future[Any]
    node: str
    actor: Actor | None
    run: Callable[[], Any]


class World:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.numbers = itertools.count(1)
        self.time = 0.0
        self.events: list[str] = []
        self.hosts: list[Host] = []
        self.nodes: dict[str, dict[str, Any]] = {}
        """The nodes that Ray lists as alive."""
        self.is_patient = False
        """Whether Ray keeps listing a node that has lost power, and ends none that is cut off."""
        self._partitions: list[set[frozenset[Host]]] = []
        """For each network cut, the pairs of hosts between which nothing passes."""
        self.draining: set[str] = set()
        self.actors: dict[str, Actor] = {}
        self.own_node = ""
        self.call_loss = 0.0
        self.has_clients = True
        self.cut: set[frozenset[Host]] = set()
        """Pairs of hosts whose members do not reach each other."""
        self.calls = Counter[tuple[str, str]]()
        """The supervisor's calls, by kind of actor and method."""
        self.acknowledged: dict[int, tuple[Entry, ...]] = {}
        """The committed log, by cluster ID."""
        self.promises = defaultdict[int, Promises](Promises)
        """By cluster ID."""
        self.intents: Callable[[], Sequence[Intent]] = tuple
        """Those that the supervisor has now."""
        self._booted: dict[str, Host] = {}
        self._calls: list[_Call] = []
        self._looks: list[_Call] = []
        self._timers: list[tuple[float, Callable[[], object]]] = []
        self._watched: dict[str, int] = {}
        self._ran_at: dict[int, float] = {}
        self._heard_since: dict[int, float] = {}
        """Since when a leader has heard each member that it hears now."""
        self._known_at: dict[int, float] = {}
        """When the supervisor could last have known that each member runs."""
        self._ran_on: dict[int, Host] = {}
        self.may_share = False
        """Whether the operator has asked for a change of the voters."""
        self._drained: set[int] = set()
        """The members that have run on a draining node."""

    def note(self, event: str, **fields: object) -> None:
        if event == "hung" and "it hung" in str(fields["reason"]):
            self._check_hung(fields["who"])
        if event == "internal_error":
            raise ViolationError(fields["reason"])
        self.events.append(f"{self.time:4.0f} {event} {' '.join(str(one) for one in fields.values())}")

    def after(self, seconds: float, action: Callable[[], object]) -> None:
        self._timers.append((self.time + seconds, action))

    @property
    def is_quiet(self) -> bool:
        """Whether every temporary fault has ended."""
        return not self._timers

    # --- hosts --------------------------------------------------------------------------------

    def add_host(self, volume: Disk | None = None) -> Host:
        self.hosts.append(Host(f"host{next(self.numbers)}", volume or Disk()))
        return self.hosts[-1]

    def boot(self, host: Host) -> None:
        if not host.node and host in self.hosts:
            host.node = f"node{next(self.numbers)}"
            self._booted[host.node] = host
            names = dict.fromkeys(("NodeName", "NodeManagerHostname", "NodeManagerAddress"), host.name)
            self.nodes[host.node] = {"NodeID": host.node, "Labels": {"pool": "all"}, **names}
            self.nodes[host.node]["NodeManagerPort"] = 1
            self.note("boots", host=host.name, node=host.node)

    def halt(self, host: Host, noticed_after: float = 0.0) -> None:
        node, host.node, host.is_paused = host.node, "", False
        self._booted.pop(node, None)
        for actor in self.actors.values():
            actor.is_alive &= actor.node != node

        def declare_dead() -> None:
            self.nodes.pop(node, None)
            self.draining.discard(node)

        if self.is_patient and node not in self.draining:
            return
        if noticed_after:
            self.after(noticed_after, declare_dead)
        else:
            declare_dead()

    def partition(self, host: Host, others: Sequence[Host], seconds: float) -> None:
        pairs = {frozenset((host, other)) for other in others if other is not host}
        self._partitions.append(pairs)
        self.after(seconds, lambda: self._partitions.remove(pairs))

    def are_apart(self, one: Host | None, other: Host | None) -> bool:
        return any(frozenset((one, other)) in pairs for pairs in self._partitions)

    def _is_cut_off(self, host: Host | None) -> bool:
        return self.are_apart(host, self.host_of(self.own_node))

    def contact(self, node: str) -> Contact:
        """A paused host is overloaded, so its kernel answers."""
        if (host := self.host_of(node)) is not None:
            return Contact.SILENT if self._is_cut_off(host) else Contact.ANSWERS
        address = self.nodes.get(node, {}).get("NodeManagerAddress")
        is_back = any(one.name == address and not self._is_cut_off(one) for one in self._booted.values())
        return Contact.ENDED if is_back else Contact.SILENT

    def host_of(self, node: str) -> Host | None:
        return self._booted.get(node)

    def directories(self) -> list[Directory]:
        disks = [disk for host in self.hosts for disk in (host.volume, host.bare) if disk]
        return [directory for disk in disks for directory in disk.directories.values()]

    def running(self, kind: type[Actor]) -> list[Any]:
        return [actor for actor in self.actors.values() if isinstance(actor, kind) and actor.is_running]

    def forget_supervisor(self) -> None:
        """Its calls are still delivered, but nobody takes their results."""
        self._watched.clear()

    # --- time ---------------------------------------------------------------------------------

    def step(self) -> None:
        self.time += 1.0
        for timer in [timer for timer in self._timers if timer[0] <= self.time]:
            self._timers.remove(timer)
            timer[1]()
        self._run_consensus()
        self._looks = [look for look in self._looks if not self._deliver(look)]
        calls, self._calls = self._calls, []
        self.random.shuffle(calls)
        for call in calls:
            if self.random.random() < 2 * self.call_loss or not self._deliver(call):
                self._calls.append(call)

    def _run_consensus(self) -> None:
        members: list[Member] = self.running(Member)
        for member in members:
            self._ran_at[member.id], self._ran_on[member.id] = self.time, member.host
            member.peers = [
                one
                for one in members
                if member.addresses.get(one.id) == one.process_id
                and one.addresses.get(member.id) == member.process_id
                and one is not member
                and one.protocol == member.protocol
                and frozenset((one.host, member.host)) not in self.cut
                and not self.are_apart(one.host, member.host)
            ]
        self._drained |= {
            a.id for a in self.actors.values() if a.node in self.draining and isinstance(a, Member)
        }
        for member in members:
            if member.leader == member.id:
                member.lead()
        for member in self.random.sample(members, len(members)):
            if not any(one.id == one.leader == member.leader for one in (member, *member.peers)):
                member.leader = 0
                if not any(one.id == one.leader for one in member.peers):
                    member.campaign()
        for history in self.running(History):
            history.follow([one for one in members if not self.are_apart(one.host, history.host)])
        self._note_presence(members)

    def _note_presence(self, members: list[Member]) -> None:
        """The supervisor learns of a member beyond a cut only from the next status of a leader."""
        heard = {peer.id for one in members if one.has_quorum for peer in (one, *one.peers)}
        self._heard_since = {one: self._heard_since.get(one, self.time) for one in heard}
        for member in members:
            is_reported = self.time - self._heard_since.get(member.id, self.time) >= REPORT_SECONDS
            if is_reported or not self._is_cut_off(member.host):
                self._known_at[member.id] = self.time

    def _deliver(self, call: _Call) -> bool:
        """False if the call has to wait."""
        host = self.host_of(call.node)
        if call.node in self.nodes and (host is None or host.is_paused or self._is_cut_off(host)):
            return False
        if host is None or (call.actor is not None and not call.actor.is_alive):
            call.future.set_exception(ActorDiedError())
            return True
        if call.actor is not None and call.actor.trouble:
            return False
        is_lost = call.actor is not None and self.random.random() < self.call_loss
        try:
            reply = None if is_lost and self.random.random() < 0.5 else call.run()
        except (OperatingError, NoAnswerError) as error:
            call.future.set_exception(error)
            return True
        if is_lost:
            call.future.set_exception(ActorUnavailableError("the connection is lost", None))
        else:
            call.future.set_result(reply)
        return True

    # --- invariants ---------------------------------------------------------------------------

    def acknowledge(self, cluster: int, log: tuple[Entry, ...]) -> None:
        before = self.acknowledged.get(cluster, ())
        if before and log[len(before) - 1 : len(before)] != before[-1:]:
            raise ViolationError(
                f"acknowledged writes are lost: the leader has {len(log) - 1} of {len(before)}"
            )
        self.acknowledged[cluster] = log
        if before and log[-1].control is not before[-1].control:
            self.check_promises(cluster)

    def check_promises(self, cluster: int) -> None:
        if problem := self.promises[cluster].broken_by_log(self.acknowledged[cluster][-1].control):
            raise ViolationError(problem)

    def check_process(self, actor: Actor) -> None:
        if problem := self.promises[actor.began_with.cluster_id].broken_by_process(actor.began_with):
            raise ViolationError(f"in {actor.name}, {problem}")

    def check_copy(self, copy: History) -> None:
        """A copy that has just confirmed the records has them all."""
        if problem := self.promises[copy.cluster.cluster_id].broken_by(copy.directory.erasures):
            raise ViolationError(f"in {copy.name}, {problem}")

    def _is_awaited(self, directory: Directory) -> bool:
        """Whether this is an intact directory of a voter that must not be replaced yet."""
        log = self.acknowledged.get(directory.cluster)
        is_voter = bool(log) and directory.member in log[-1].members.membership.voters
        copies = [one for one in self.directories() if one.member == directory.member]
        is_intact = not directory.is_damaged and not any(one.inode < 0 for one in copies)
        is_recent = self.time - self._known_at.get(directory.member, -REPLACE_AFTER) < REPLACE_AFTER
        return is_voter and is_intact and is_recent and directory.member not in self._drained

    def check_change(self, leader: Member, command: Any) -> None:
        self.note("commits", leader=leader.name, command=command)
        self._check_spread(leader, command)
        added = command.id if isinstance(command, MemberAdd) else None
        for old in [f"{one.replaces:x}" for one in self.intents() if one.member == added and one.replaces]:
            is_back = any(f"{one.id:x}" == old for one in self.running(Member))  # too lately to be known
            for directory in self.directories():
                if f"{directory.member:x}" == old and self._is_awaited(directory) and not is_back:
                    raise ViolationError(f"{command.name} replaces an intact member before --replace-after")

    def _check_spread(self, leader: Member, command: Any) -> None:
        """No automatic replacement gives one host a quorum, if none had one."""

        def has_one_host_a_quorum(voters: set[int]) -> bool:
            return 2 * max(Counter(self._ran_on.get(one, one) for one in voters).values()) > len(voters)

        if not isinstance(command, MemberRemove) or self.may_share:
            return
        voters, listed = set(leader.members.membership.voters), {one.id for one in leader.members.all}
        has_no_choice = command.id in self._drained and 2 * len(voters - self._drained) <= len(voters)
        for intent in self.intents():
            if (
                command.id in (intent.replaces, intent.moves)
                and intent.member in listed
                and not has_no_choice
            ):
                before, after = voters - {intent.member}, (voters | {intent.member}) - {command.id}
                if has_one_host_a_quorum(after) and not has_one_host_a_quorum(before):
                    raise ViolationError(f"a replacement gives {self._ran_on[intent.member].name} a quorum")

    def _check_kill(self, member: Member) -> None:
        """The kill would not arrive before the end of the cut, so a successor would run beside the member. A
        clone that appears during the cut cannot be told from its moved disk. A copy of the files can, and
        may take over only beside a leader."""
        log = self.acknowledged.get(member.cluster.cluster_id)
        has_leader = any(one.has_quorum and not self._is_cut_off(one.host) for one in self.running(Member))
        clones = [one for one in self.directories() if one.member == member.id and one.inode < 0]
        is_cloned = any(has_leader or not one.is_copied for one in clones)
        is_outdated = self.promises[member.cluster.cluster_id].broken_by_process(member.began_with)
        if log and (logged := log[-1].control.settings):  # committed, but perhaps never acknowledged
            is_outdated = is_outdated or fixed_in(member.began_with) != fixed_in(
                shown_in(member.began_with, logged)
            )
        if log and member.id not in log[-1].members.removed and not is_cloned and not is_outdated:
            raise ViolationError(f"{member.name} is killed, although it is only cut off")

    def _check_hung(self, name: object) -> None:
        if any(one.name == name and one.is_alive and one.trouble != "hung" for one in self.actors.values()):
            raise ViolationError(f"{name} is restarted, although it does not hang")

    def data_lost(self, host: Host, member: str) -> QuarantinedError:
        """The error for a missing directory, which makes the supervisor replace the member at once."""
        if (hidden := host.volume.directories.get(member)) and self._is_awaited(hidden):
            raise ViolationError(f"{member}, whose volume is late, is given up before --replace-after")
        return QuarantinedError("the data is lost")

    def check_creation(self, actor: Actor) -> None:
        hidden = actor.host.volume.directories.values() if actor.host.bare else ()
        own = [one for one in hidden if one.cluster == actor.cluster.cluster_id]
        if isinstance(actor, Member) and any(map(self._is_awaited, own)):
            raise ViolationError(f"{actor.name} is built under the bare mount point of {actor.host.name}")
        log = self.acknowledged.get(actor.cluster.cluster_id)
        is_voter = isinstance(actor, Member) and log and actor.id in log[-1].members.membership.voters
        if is_voter and actor.id in self._ran_at:
            raise ViolationError(f"{actor.name}, a voter that has run before, starts empty")

    # --- Runtime ------------------------------------------------------------------------------

    def now(self) -> float:
        return self.time

    def wait(self, seconds: float) -> list[str]:
        self.step()
        if self.host_of(self.own_node) is None:
            raise SupervisorLostError
        alive = {actor.process_id for actor in self.actors.values() if actor.is_alive}
        return [name for name, process in self._watched.items() if process not in alive]

    def wake(self) -> None:
        pass

    def address(self) -> str:
        return "head:6379"

    def live_nodes(self) -> list[dict[str, Any]]:
        return list(self.nodes.values())

    def draining_nodes(self) -> frozenset[str]:
        return frozenset(self.draining)

    def probe_node(self, node: dict[str, Any], listed: Sequence[dict[str, Any]]) -> Future[Contact]:
        future: Future[Contact] = Future()
        future.set_result(self.contact(node["NodeID"]))
        return future

    def node_of(self, handle: Actor) -> str:
        return handle.node

    def look_at(self, record: ActorRecord) -> Future[bool]:
        handle = record.handle
        self.calls["task", "look"] += 1
        self._looks.append(
            _Call(Future(), handle.node, None, lambda: handle.is_alive and handle.trouble != "hung")
        )
        return self._looks[-1].future

    def create_actor(self, record: ActorRecord, cluster: ClusterSpec, node: str) -> Actor:
        arguments = record.arguments(cluster)
        if self.find_actor(record.ray_name) is not None:
            raise ValueError("the name is taken")
        host = self.host_of(node)
        actor = KINDS[type(record)](self, host or Host("", node=node), record.ray_name, arguments[0])
        actor.began_with = cluster
        actor.is_alive = host is not None and node not in self.draining
        self.calls[type(actor).__name__, "create"] += 1
        self.actors[record.ray_name] = actor
        return actor

    def find_actor(self, name: str) -> Actor | None:
        actor = self.actors.get(name)
        is_unnoticed = actor is not None and actor.node in self.nodes and self.host_of(actor.node) is None
        return actor if actor is not None and (actor.is_alive or is_unnoticed) else None

    def actor_names(self, prefix: str) -> list[str]:
        return sorted(name for name in self.actors if name.startswith(prefix) and self.find_actor(name))

    def kill_actor(self, handle: Actor) -> None:
        if isinstance(handle, Member) and handle.is_running and self._is_cut_off(handle.host):
            self._check_kill(handle)
        handle.is_alive = False
        if self.actors.get(handle.ray_name) is handle:
            del self.actors[handle.ray_name]

    def call(self, handle: Actor, method: Method[Any], *arguments: Any) -> Future[Any]:
        self.calls[type(handle).__name__, method.name] += 1
        self._calls.append(
            _Call(Future(), handle.node, handle, lambda: getattr(handle, method.name)(*arguments))
        )
        return self._calls[-1].future

    def wait_for(self, calls: Sequence[Future[Any]], seconds: float) -> list[Any]:
        for call in [call for call in self._calls if call.future in calls]:
            if self._deliver(call):
                self._calls.remove(call)
        return [call.result() for call in calls if call.done() and call.exception() is None]

    def watch_process(self, name: str, process_id: int) -> bool:
        self._watched[name] = process_id
        return True

    def forget_process(self, name: str) -> None:
        self._watched.pop(name, None)

    def wait_for_exit(self, process_ids: list[int]) -> None:
        pass

    def output_of(self, process_id: int) -> str:
        return ""

    def _task(self, node: str, function: Callable[[Disk], Any]) -> Future[Any]:
        self._calls.append(_Call(Future(), node, None, lambda: function(self.host_of(node).disk)))
        return self._calls[-1].future

    def inspect_directory(self, node: str, directory: str) -> Future[Any]:
        def inspect(disk: Disk) -> tuple[Any, ...] | None:
            if (found := disk.directories.get(directory.rpartition("/")[2])) is None:
                return None
            owner = (f"{found.cluster:x}", f"{found.member:x}") if found.member else ("", "")
            members = msgspec.json.encode(found.spec.members if found.spec else ()).decode()
            is_locked = any(one.directory is found for one in self.running(Member))
            marks = is_locked, found.is_copied, found.is_stopped
            return found.inode, int(found.written_at), owner, found.incarnation, members, *marks

        return self._task(node, inspect)

    def scan_directory(self, node: str, directory: str) -> Future[Any]:
        """Answers at once or never."""
        self.calls["task", "scan"] += 1
        future: Future[Any] = Future()
        if (host := self.host_of(node)) is not None and not host.is_paused:
            found = (host.disk.directories | host.disk.aside).items()
            rows = [(name, f"{one.cluster:x}", None, 0) for name, one in found if isinstance(one, Directory)]
            future.set_result((rows, ""))
        return future

    def set_aside(self, node: str, member: MemberSpec) -> Future[Any]:
        def rename(disk: Disk) -> None:
            found = disk.directories.get(member.name)
            if found is None or found.member != member.id:
                return
            if disk.is_read_only:
                raise DataDirectoryError("read-only file system")
            if found.member not in self.acknowledged[found.cluster][-1].members.removed:
                raise ViolationError(f"{member.name} is set aside, although it was not removed")
            disk.aside[f"{member.name}.removed-{next(self.numbers)}"] = disk.directories.pop(member.name)

        return self._task(node, rename)

    def check_directory(self, member: MemberSpec) -> None:
        if member.name not in self.host_of(self.own_node).disk.directories:
            raise self.data_lost(self.host_of(self.own_node), member.name)

    def load_spec(self, directory: str, name: str) -> ClusterSpec | None:
        specs = self.host_of(self.own_node).disk.specs()
        if len({spec.token for spec in specs}) > 1:
            raise DataDirectoryError("data of different clusters")
        return max(specs, key=lambda spec: spec.age, default=None)

    def has_spec(self, directory: str, spec: ClusterSpec) -> bool:
        stored = self.host_of(self.own_node).disk.spec
        return stored is not None and (stored.cluster_id, stored.age) == (spec.cluster_id, spec.age)

    def save_spec(self, directory: str, spec: ClusterSpec) -> Future[None]:
        disk, saved = self.host_of(self.own_node).disk, Future()
        if disk.spec is not None and disk.spec.cluster_id == spec.cluster_id:
            if disk.is_read_only:
                saved.set_exception(DataDirectoryError("cannot write cluster.json"))
                return saved
            disk.spec = spec
        saved.set_result(None)
        return saved
