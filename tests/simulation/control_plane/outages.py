"""A simulated cluster as its operator meets it: the output of `etcray status`, and machines to repair."""

from __future__ import annotations

import copy
import dataclasses

from msgspec.structs import replace

from etcray.cli.cluster.screen import describe
from etcray.cli.cluster.sources import Answers
from etcray.cli.cluster.status import conclude
from etcray.health.unsupervised import view_of
from etcray.launching.inspection.probing import Probe
from etcray.protocol import history
from etcray.protocol import member as api
from etcray.protocol.goals import Resize
from etcray.protocol.spec import derive_cluster_id
from etcray.supervisor.history.controller import START_SECONDS
from etcray_storage.protocol.commands import MemberRemove
from tests.simulation.control_plane.actors import Actor, Gateway, History, Member
from tests.simulation.control_plane.scenario import NAME, Scenario
from tests.simulation.control_plane.world import Host

CRASH_SECONDS = 8


class Outage(Scenario):
    """A member and a gateway on each host. The supervisor is on host1, which is Ray's head.

    It is also the `Operator` of `tests.health.first_lines`."""

    def __init__(self, seed: int, hosts: int, voters: int, *, is_patient: bool) -> None:
        super().__init__(seed, 1, voters, gateways=8)
        for number in range(2, hosts + 1):
            host = self.world.add_host()
            host.name = f"host{number}"
            self.world.boot(host)
        self.world.is_patient = is_patient
        self.lost: set[str] = set()
        self.crashing: dict[str, type] = {}
        """By host, the kind of actor that dies there again and again."""
        self._cuts: dict[Host, set[frozenset[Host]]] = {}
        self.start_new()
        self.heal()
        self.world.time += START_SECONDS
        self.run(20)
        self._stopped_with = self.first_spec

    def __getitem__(self, number: int) -> Host:
        return self.world.hosts[number - 1]

    def _step(self) -> None:
        for actor in self.world.running(Actor):
            if self.crashing.get(actor.host.name) is type(actor) and self.world.time % CRASH_SECONDS == 0:
                actor.is_alive = False
        super()._step()
        if self.loop is not None:
            self.loop.status()  # as the supervisor does after each turn

    # --- faults ---

    def lead_from(self, number: int) -> None:
        leader = self.on(number, Member)
        leader.directory.log = self.world.acknowledged[self.cluster_id]
        assert leader.campaign()
        self.run(3)

    def on(self, number: int, kind: type):
        return next(one for one in self.world.running(kind) if one.host is self[number])

    def cut_power(self, *numbers: int) -> None:
        """Without the head, Ray starts no supervisor."""
        for number in numbers:
            self.world.halt(self[number], noticed_after=4)
        if 1 in numbers:
            self.first_spec = None

    def lose(self, *numbers: int) -> None:
        """With their disks, after the clients' last write has reached every member."""
        self.world.has_clients = False
        self.run(2)
        self.cut_power(*numbers)
        self.world.has_clients = True
        for number in numbers:
            self.lost.add(self[number].name)
            self[number].volume.directories.clear()

    def unplug(self, *numbers: int) -> None:
        for number in numbers:
            self._cuts[self[number]] = {
                frozenset((self[number], one)) for one in self.world.hosts if one is not self[number]
            }
            self.world._partitions.append(self._cuts[self[number]])

    def break_links(self, *numbers: int) -> None:
        """Only those between the members of these hosts."""
        self.world.cut = {frozenset((self[one], self[other])) for one in numbers for other in numbers}

    def break_disk(self, number: int) -> None:
        self[number].volume.is_read_only = True
        self.on(number, Member).is_alive = False

    def grow(self, voters: int) -> None:
        self.voters = voters
        self.pursue(Resize(voters), 100)

    # --- what the operator sees ---

    def printed(self) -> str:
        """The supervisor's status, or else the view of a gateway."""
        if self.loop is not None:
            return "\n".join(describe(self.loop.status(), ""))
        return self.status_on(self.world.running(Gateway)[0].host.name)

    def status_on(self, host: str) -> str:
        """What the gateway of that host finds out without the supervisor."""
        world = self.world
        own = next((one.host for one in world.running(Gateway) if one.host.name == host), None)
        if own is None:
            return ""
        near = [one for one in world.hosts if one.node and not world.are_apart(one, own)]
        statuses = [api.decode_status(one.status()) for one in world.running(Member) if one.host in near]
        copies = [history.decode_status(one.status()) for one in world.running(History) if one.host in near]
        members = [one for one in world.actors.values() if isinstance(one, Member)]
        silent = {one.id: one.host.name for one in members if one.host not in near}
        view = view_of(NAME, self.cluster_id, statuses, next(iter(copies), "it does not answer"), silent)
        endpoint = f"{host}:2379"
        answers = Answers(NAME, "host1:6379", "" if self.head in near else "no Ray answers")
        answers.probes[endpoint] = Probe(endpoint, listed={f"{one.id:x}": one.name for one in members})
        answers.views[endpoint] = view
        if any(one.has_quorum and one.host in near for one in world.running(Member)):
            answers.reading.add(endpoint)
        return "\n".join(conclude(answers).lines)

    def commits(self) -> bool:
        """Whether a client's write is acknowledged."""
        before = len(self.world.acknowledged[self.cluster_id])
        self.run(1)
        return len(self.world.acknowledged[self.cluster_id]) > before

    # --- what the operator can do ---

    @property
    def head_name(self) -> str:
        return self.head.name

    def hosts_of(self, actors: list[str]) -> list[str]:
        return [one.node for one in self.loop.status().actors if one.name in actors]

    def bring_back(self, hosts: list[str]) -> None:
        for host in self.world.hosts:
            if host.name in hosts and host.name not in self.lost:
                self._cuts.pop(host, set()).clear()
                self.world.boot(host)
                if host is self.head:
                    self.first_spec = self._stopped_with

    def add_machine(self) -> None:
        self.add_host(self.head)

    def repair_network(self, hosts: list[str]) -> None:
        self.world.cut = {pair for pair in self.world.cut if not any(one.name in hosts for one in pair)}

    def repair_machines(self, hosts: list[str]) -> None:
        for host in self.world.hosts:
            if host.name in hosts:
                host.volume.is_read_only = host.is_paused = False

    def read_logs(self, actor: str) -> None:
        for host in self.hosts_of([actor]):
            del self.crashing[host]

    def recover(self) -> None:
        """A model of `etcray down`, `recover`, new hosts, `up` and `resize`."""
        world, old = self.world, self.loop.spec_store.spec
        survivor = max(world.running(Member), key=lambda one: len(one.log))
        self.halt_all()
        members = copy.copy(survivor.members)
        for other in {one.id for one in members.all} - {survivor.id}:
            members.remove(MemberRemove(other))
        self.cluster_id = derive_cluster_id(NAME, old.token, old.epoch + 1)
        spec = replace(
            old,
            cluster_id=self.cluster_id,
            epoch=old.epoch + 1,
            members=tuple(one for one in old.members if one.id == survivor.id),
            history_copies=(),
            intents=(),
        )
        survivor.directory.log += (dataclasses.replace(survivor.last, members=members),)
        for directory in survivor.host.disk.directories.values():
            directory.cluster, directory.spec = self.cluster_id, directory.spec and spec
        world.boot(survivor.host)
        for _ in self.lost:
            self.add_machine()
        self._start(spec, survivor.host)
        self.run(10)
        self.grow(self.voters)
