"""One run: an operator starts a cluster, faults strike, and the cluster has to become whole again."""

from __future__ import annotations

import dataclasses
import functools
import json
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from etcray.config.client_tls import authority_for
from etcray.config.gateways import with_gateways
from etcray.config.option_table import LaunchOptions, options_from
from etcray.config.options import merged
from etcray.config.settings import for_launch
from etcray.errors import OptionsError
from etcray.launching.supervisors import Absence
from etcray.protocol import logged_settings
from etcray.protocol.goals import Goal, Lead, Resize
from etcray.protocol.history_copies import copies_of
from etcray.protocol.spec import (
    ClientApi,
    ClusterSpec,
    HistorySpec,
    Placement,
    Transport,
    as_founders,
    compose_members,
    derive_cluster_id,
)
from etcray.supervisor.control_loop import ControlLoop
from etcray.supervisor.membership.controller import UNFIT_SECONDS, PendingGoal
from etcray.supervisor.placement.matching import pin_of, pins_of, place_members
from etcray.supervisor.settings import Request
from etcray_storage.errors import DataDirectoryError
from etcray_storage.lineage import Ancestor
from etcray_storage.protocol import control, versions
from etcray_storage.protocol.control import Control
from tests.simulation.control_plane import launcher
from tests.simulation.control_plane.actors import Disk, Entry, Gateway, History, Member, ViolationError
from tests.simulation.control_plane.stored_options import RESETS, STARTS
from tests.simulation.control_plane.world import REPLACE_AFTER, Host, SupervisorLostError, World

NAME, DATA, DIRECTORY = "c", Path("/data"), "/data/c"
HEALING_SECONDS = UNFIT_SECONDS + 300
"""After the last fault."""


class Scenario:
    def __init__(self, seed: int, hosts: int = 0, voters: int = 3, gateways: int = 2) -> None:
        self.world = world = World(seed)
        self.random = world.random
        self.voters, self._gateways = voters, gateways
        self.replicas = 0
        self.has_launch_options = False
        self.options: dict[str, str] = {}
        """The options of the next start."""
        self.placement = Placement()
        self.counts = Counter[str]()
        self.loop: ControlLoop | None = None
        self.first_spec: ClusterSpec | None = None
        """The argument with which Ray restarts the supervisor; None while no cluster runs."""
        self.cluster_id = 0
        """Of the cluster that the operator wants."""
        self._was_resized = False
        self._is_restarted = False
        self._absence = Absence()
        self._requests: list[tuple[Request, float, Callable[[], None]]] = []
        self._launch: Callable[[], None] | None = None
        """Called when a start with options serves."""
        world.intents = lambda: self.loop.spec_store.spec.intents if self.loop else ()
        for _ in range(hosts or self.random.randint(3, 4)):
            world.boot(world.add_host())
        self.head = world.hosts[0]

    # --- the launch and the supervisor --------------------------------------------------------

    def up(self, *, must_exist: bool = False, selected: int = 0) -> ClusterSpec | None:
        """What `etcray up` does, on a random live host. None if it refuses."""
        world = self.world
        live = [host for host in world.hosts if host.node and not host.is_paused]
        writable = [host for host in live if not host.disk.is_read_only and not host.bare]
        if not writable:
            return None
        host, visible = self.random.choice(writable), [spec for one in live for spec in one.disk.specs()]
        options = LaunchOptions(
            name=NAME, data_dir=DATA, must_exist=must_exist, cluster_id=f"{selected:x}" if selected else None
        )
        try:
            stored = launcher.select(world, host, options)
        except (OptionsError, DataDirectoryError) as error:
            self.counts["launch refused"] += 1
            world.note("up refuses", reason=str(error).partition(" /")[0])
            return None
        if stored is None and (must_exist or any(one.disk.directories for one in live)):
            raise ViolationError("a launch created a cluster although one exists")
        spec = stored or self._new_spec()
        known = {spec.cluster_id, *(int(one.cluster_id, 16) for one in spec.ancestors)}
        if spec.cluster_id != selected and any(one.cluster_id not in known for one in visible):
            raise ViolationError("a launch chose between two clusters of one name")
        if any(one.cluster_id == spec.cluster_id and one.age > spec.age for one in visible):
            raise ViolationError("a launch took an outdated cluster file")
        return self._start(spec, host)

    def start_new(self) -> None:
        """Creates a cluster without reading the disks."""
        self._start(self._new_spec(), self.head)

    def _start(self, spec: ClusterSpec, host: Host) -> ClusterSpec:
        world = self.world
        world.note("up starts", token=spec.token, version=spec.version, host=host.name)
        spec = self._with_options(spec)
        pins = pins_of(self._answering_nodes())
        spec = with_gateways(spec, pins[0], pins, planned_for=None)
        spec = replace(spec, version=spec.version + 1)
        host.disk.spec = self.first_spec = spec
        self._is_restarted = False
        world.own_node, self.cluster_id = host.node, self.cluster_id or spec.cluster_id
        return spec

    def _with_options(self, stored: ClusterSpec) -> ClusterSpec:
        given, self.options, promises = self.options, {}, self.world.promises[stored.cluster_id]
        keywords, acknowledge = {}, lambda: None
        if self.has_launch_options and self.random.random() < 0.5:
            keywords, acknowledge = self._change(stored.cluster_id)
        options = options_from(keywords | {name.replace("-", "_"): value for name, value in given.items()})
        try:
            spec = merged(stored, options, Path(DIRECTORY))
        except OptionsError:  # the operator tries other options
            return self._with_options(stored)
        for name in (*given, *(other for one in given for other in RESETS.get(one, ()))):
            promises.options.pop(name, None)

        def on_serving() -> None:
            self.counts["acknowledged options"] += len(given)
            promises.options |= given
            promises.authority = promises.authority or self.loop.spec_store.spec.authority
            acknowledge()
            self.world.check_promises(stored.cluster_id)

        self._launch = on_serving
        return for_launch(stored, replace(spec, authority=authority_for(spec)), options)

    def _new_spec(self) -> ClusterSpec:
        token = f"token{next(self.world.numbers)}"
        members = compose_members(NAME, token, DIRECTORY, [None] * self.voters)
        spec = ClusterSpec(
            name=NAME,
            token=token,
            cluster_id=derive_cluster_id(NAME, token),
            founders=as_founders(members),
            members=members,
            gateways=(),
            client_api=ClientApi(gateways=self._gateways),
            transport=Transport.DIRECT,
            replace_after_seconds=REPLACE_AFTER,
            replicas=self.replicas,
            placement=self.placement,
            founding_version=versions.NEWEST,
        )
        spec = place_members(spec, self._answering_nodes(), self.placement)
        return replace(spec, history=HistorySpec(directory=f"{DIRECTORY}/history", pin=spec.members[0].pin))

    def _answering_nodes(self) -> list[dict[str, Any]]:
        return [node for node in self.world.live_nodes() if self.world.host_of(node["NodeID"])]

    def _is_supervisor_given_up(self) -> bool:
        """By Ray, or by a launcher."""
        world, node = self.world, self.world.own_node
        if node not in world.nodes or not world.is_patient:
            return node not in world.nodes
        return self._absence.observe(node, {node: world.contact(node)}, REPLACE_AFTER, world.time)

    def run(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self._step()

    def _step(self) -> None:
        world = self.world
        host = world.host_of(world.own_node)
        if host is None:
            self.loop = None
        if self.loop is None and self.first_spec is not None and (host or self._is_supervisor_given_up()):
            host = host or self.random.choice([one for one in world.hosts if one.node])
            world.own_node = host.node
            world.note("the supervisor starts", host=host.name)
            world.forget_supervisor()
            self.loop = ControlLoop(world, self.first_spec, world.note, is_restarted=self._is_restarted)
            self._is_restarted = True
            self.loop.lifecycle.take_over()
        if self.loop is None:
            world.step()
            return
        self._absence = Absence()
        self.loop.machines.poll()
        self.loop.turn()
        self.loop.answer()
        self._note_answers()
        with suppress(SupervisorLostError):
            self.loop.lifecycle.wait()

    def pursue(self, goal: Goal, seconds: float = 40.0) -> PendingGoal:
        pending, membership = PendingGoal(goal), self.loop.membership
        membership.submit(pending)
        self.world.may_share |= not isinstance(goal, Lead)
        self.world.after(seconds, lambda: membership.withdraw(pending))
        return pending

    # --- the state that is required in the end ------------------------------------------------

    def missing_members(self) -> str:
        """Empty if the membership is full."""
        log = self.world.acknowledged.get(self.cluster_id)
        if not log:
            return "nothing was committed"
        listed, running = log[-1].members.all, {one.id: one for one in self.world.running(Member)}
        roles = Counter((one.is_learner, one.is_replica) for one in listed)
        replicas = self.loop.spec_store.spec.replicas if self.loop else self.replicas
        wanted = Counter({(False, False): self.voters, (True, True): replicas})
        if roles != wanted or len(listed) != wanted.total():
            return f"the members are {listed}"
        if running.keys() != {one.id for one in listed} or any(
            len(one.log) < len(log) - 5 for one in running.values()
        ):
            return f"the running members are {[one.name for one in running.values()]}"
        return ""

    def unfinished(self) -> str:
        if problem := self.missing_members() or (self.loop is None and "no supervisor runs"):
            return problem
        world, spec = self.world, self.loop.spec_store.spec
        members, copies = world.running(Member), world.running(History)
        voters = [member for member in members if member.id in member.members.membership.voters]
        used = {member.host for member in voters}
        able = [host for host in world.hosts if host.node and not host.disk.is_read_only]
        if len(used) < min(self.voters, len(able)):
            return f"the members are on {len(used)} of {len(able)} hosts"
        preferred = {one.id for one in voters if one.host.name in spec.placement.leader_on}
        if preferred and voters[0].leader not in preferred:
            return "the leader does not match --leader-on"
        served = [one.host for one in world.running(Gateway)]
        if len(served) != min(spec.client_api.gateways, len(self._answering_nodes())) or len(
            set(served)
        ) < len(served):
            return f"the gateways are on {[host.name for host in served]}"
        urls = {gateway.url for gateway in spec.gateways}
        active = [one for one in copies if one.is_active]
        is_short = len({one.host for one in copies}) < min(2, len(used)) or len(active) != 1
        if is_short if spec.history else copies:
            return f"the history has {len(copies)} copies, of which {len(active)} are active"
        addresses = {member.id: member.process_id for member in members}
        for actor in (*members, *copies, *world.running(Gateway)):
            if isinstance(actor, Gateway):
                is_current = actor.history is next(iter(active), None) and set(actor.urls) == urls
            else:
                is_current = (
                    actor.control.spec if isinstance(actor, History) else actor
                ).upkeep == spec.upkeep
            if isinstance(actor, Member):
                is_current &= actor.directory.spec is not None and actor.directory.spec.upkeep == spec.upkeep
            if not is_current or actor.addresses != addresses:
                return f"{actor.name} has outdated state"
        if hung := [one.name for one in world.actors.values() if one.is_alive and one.trouble]:
            return f"{hung} do not answer"
        if not self.loop.settings.is_committed:
            return "the settings are not committed"
        for actor in (*members, *copies, *world.running(Gateway)):
            world.check_process(actor)
        status = self.loop.status()
        reported = {one.name: one.node for one in status.actors}
        stored = {one.name: one.pin for one in (*spec.members, *copies_of(spec))}
        for actor in (*members, *copies):
            if self.loop.lifecycle.records[actor.name].gone_since is not None:
                return f"{actor.name} runs, and counts as missing"
            pin = pin_of(world.nodes[actor.node])
            if (reported.get(actor.name), stored.get(actor.name)) != (pin.name, pin):
                return f"the supervisor has an outdated machine for {actor.name}"
        return "" if status.ready else "the status is not ready"

    def heal(self) -> None:
        """Raises ViolationError unless the cluster becomes whole."""
        self._wait_for_quiet()
        self.world.call_loss, deadline = 0.0, self.world.time + HEALING_SECONDS
        while problem := self.unfinished():
            if self.world.time > deadline:
                status = self.loop.status()
                actors = "".join(
                    f"\n  {one.name} on {one.node}: {one.phase} {one.problem}" for one in status.actors
                )
                raise ViolationError(f"the cluster did not heal: {problem}; {status.membership}{actors}")
            if self.loop is not None and self.loop.settings.refusal:
                self.counts["options refused by the log"] += 1
                self.halt_all()
                self._restart()
            if self._was_resized and self.loop is not None and self.world.is_quiet:
                self.pursue(Resize(self.voters), 10.0)  # the operator repeats an interrupted command
            self.run(2)

    # --- faults -------------------------------------------------------------------------------

    def crash_actor(self, host: Host) -> None:
        if actors := [one for one in self.world.actors.values() if one.host is host]:
            self.random.choice(actors).is_alive = False

    def silence_actor(self, host: Host) -> None:
        """A gateway or a history copy stops answering: for good if it hangs, and otherwise for a while."""
        actors = [
            one for one in self.world.running(Gateway | History) if one.host is host and not one.trouble
        ]
        if actors:
            actor = self.random.choice(actors)
            actor.trouble = self.random.choice(("hung", "hung", "busy", "out of reach"))
            if actor.trouble != "hung":
                self.world.after(self.random.choice((8, 30, 70)), lambda: setattr(actor, "trouble", ""))

    def crash_supervisor(self, _host: Host) -> None:
        self.loop = None

    def pause(self, host: Host) -> None:
        if host.node != self.world.own_node:
            host.is_paused = True
            self.world.after(self.random.randint(1, 14), lambda: setattr(host, "is_paused", False))

    def cut_network(self, host: Host) -> None:
        """Cuts this host or the supervisor's off from all others, or from one."""
        world = self.world
        host = self.random.choice((host, world.host_of(world.own_node) or host))
        others = self.random.choice((world.hosts, [self.random.choice(world.hosts)]))
        world.partition(host, others, self.random.choice((5, 15, 40)))

    def reboot(self, host: Host, seconds: float = 0.0) -> None:
        """The host may return under another name, and after its member was replaced."""
        self.world.halt(host, self.random.randint(0, 4))
        if self.random.random() < 0.3:
            host.name = f"host{next(self.world.numbers)}"
        self.world.after(seconds or self.random.choice((2, 8, 15, 30, 45)), lambda: self.world.boot(host))

    def drain(self, host: Host) -> None:
        node = host.node
        self.world.draining.add(node)
        self.world.after(self.random.randint(3, 20), lambda: host.node == node and self.reboot(host))

    def mount_late(self, host: Host) -> None:
        def mount() -> None:
            # The operator does not mount over data: the volume is lost then.
            host.volume, host.bare = host.bare if host.bare.directories else host.volume, None

        if host.bare is None:
            self.world.halt(host)
            host.bare = Disk()
            self.world.after(1, lambda: self.world.boot(host))
            self.world.after(self.random.randint(4, 10), mount)

    def remount_read_only(self, host: Host) -> None:
        if not (disk := host.disk).is_read_only:
            disk.is_read_only = True
            self._crash_actors(host)
            self.world.after(self.random.randint(5, 30), lambda: setattr(disk, "is_read_only", False))

    def clone(self, host: Host) -> None:
        """A negative inode marks a clone."""
        directories = {
            name: dataclasses.replace(one, inode=-next(self.world.numbers))
            for name, one in host.volume.directories.items()
        }
        new = self.world.add_host(Disk(directories, host.volume.spec))
        self.world.after(self.random.randint(1, 10), lambda: self.world.boot(new))

    def copy_files(self, source: Host, target: Host) -> None:
        """What `rsync -a --ignore-existing` does with the members' directories."""
        for name, one in source.volume.directories.items():
            if one.member and name not in target.volume.directories:
                inode = -next(self.world.numbers)
                target.volume.directories[name] = dataclasses.replace(one, inode=inode, is_copied=True)

    def add_host(self, _host: Host) -> None:
        self.world.boot(self.world.add_host())

    def lose_host(self, host: Host) -> None:
        self.world.halt(host, self.random.randint(0, 4))
        self.world.hosts.remove(host)
        self.world.after(self.random.choice((3, 40)), lambda: self.add_host(host))

    def wipe_disk(self, host: Host) -> None:
        host.volume = Disk()
        self._crash_actors(host)

    def damage_log(self, host: Host) -> None:
        for directory in host.volume.directories.values():
            directory.is_damaged = bool(directory.member)
        self._crash_actors(host)

    def _crash_actors(self, host: Host) -> None:
        for actor in self.world.actors.values():
            actor.is_alive &= actor.host is not host

    def resize(self, _host: Host) -> None:
        if self.loop is not None:
            self.voters, self._was_resized = 8 - self.voters, True
            self.pursue(Resize(self.voters))

    def move_leader(self, host: Host) -> None:
        for member in self.world.running(Member) if self.loop is not None else ():
            if member.host is host:
                self.pursue(Lead(member.id), 5.0)

    def configure(self, _host: Host) -> None:
        self._request(*self._change())

    def configure_and_lose_supervisor(self, host: Host) -> None:
        """The next supervisor starts from the launch's spec, on a new host, while no member answers."""
        world = self.world
        self.configure(host)
        self.run(self.random.randint(1, 8))
        if self.loop is None:
            return
        lost = world.host_of(world.own_node)
        if lost is not None and lost is not self.head and not lost.bare:
            self.reboot(lost, 15)
            world.nodes.pop(world.own_node, None)
        world.boot(new := world.add_host())
        self.loop, world.own_node = None, new.node
        for other in world.hosts:
            if other.node and not other.is_paused:
                self.pause(other)

    def erase(self, _host: Host) -> None:
        key = b"/erased/%d" % next(self.world.numbers)
        for copy in self.world.running(History):
            if copy.is_active and copy.erase(key):
                self.counts["acknowledged erasures"] += 1
                self.world.promises[copy.cluster.cluster_id].erased.add(key)

    def _change(self, cluster: int = 0) -> tuple[dict[str, Any], Callable[[], None]]:
        """Options, and a function to call if they are acknowledged."""
        cluster = cluster or self.cluster_id
        number, promises = next(self.world.numbers), self.world.promises[cluster]
        ended = sorted(promises.redacted)[: self.random.random() < 0.3]
        promises.redacted -= set(ended)
        words = [f"/{number}/", *(f"{one.decode()}=off" for one in ended)]

        def acknowledge() -> None:
            self.counts["acknowledged settings"] += 1
            promises.keep_revisions = max(promises.keep_revisions, number)
            promises.redacted.add(words[0].encode())
            promises.ended.update(ended)
            self.world.check_promises(cluster)

        compaction = {"auto_compaction_mode": "revision", "auto_compaction_retention": str(number)}
        return {**compaction, "history_redact": words}, acknowledge

    def _request(self, options: dict[str, Any], acknowledge: Callable[[], None] = lambda: None) -> None:
        if self.loop is not None:
            request = Request(json.dumps(options))
            self.loop.settings.submit(request)
            self._requests.append((request, self.world.time + 20, acknowledge))

    def _note_answers(self) -> None:
        for waiting in list(self._requests):
            request, deadline, acknowledge = waiting
            if request.done.is_set() and not request.refusal:
                acknowledge()
            if request.done.is_set() or self.world.time > deadline:
                request.done.set()
                self._requests.remove(waiting)
        if self._launch is not None and self.loop.settings.are_known and self.loop.status().serving:
            self._launch, acknowledge = None, self._launch
            if self.loop.spec_store.spec.settings_version:  # a new cluster serves before its first commit
                acknowledge()

    def lose_ray(self, _host: Host) -> None:
        """All hosts go down. The operator may start the cluster on a new head before the others are back."""
        world = self.world
        self._wait_for_quiet()
        self.halt_all()
        if self.random.random() < 0.5:
            self.head = world.add_host()
            world.boot(self.head)
            if self.up(must_exist=self.random.random() < 0.3):
                self._run_beside_returning_hosts()
        self._restart()

    def return_stale_disk(self, host: Host) -> None:
        """A start changes options while the host is away. After a power failure, that host is up first."""
        self._wait_for_quiet()
        names = [one for one in STARTS if not one.startswith("auto-compaction") and one != "history-redact"]
        first, second = (STARTS[self.random.choice(names)] for _ in range(2))  # `_change` has the others
        self.start_on([one for one in self.world.hosts if one is not host], first)
        self.run(self.random.randint(5, 18))
        if self.start_on([host], second if self.random.random() < 0.3 else {}) is None:
            self._restart()
            return
        self.run(self.random.randint(0, 6))
        self.world.boot(self.head)
        for other in self.world.hosts:
            self.world.after(self.random.randint(1, 8), lambda other=other: self.world.boot(other))

    def start_on(self, hosts: list[Host], options: dict[str, str]) -> ClusterSpec | None:
        """All hosts go down, and the operator starts the cluster when these have returned."""
        self.halt_all()
        for host in hosts:
            self.world.boot(host)
        self.options = options
        return self.up(selected=self.cluster_id)

    def restore(self, _host: Host) -> None:
        """All hosts go down, and the operator restores a backup on new ones. Then the old disks return."""
        world = self.world
        self._wait_for_quiet()
        old = self.first_spec
        self.halt_all()
        for _ in range(3):
            world.boot(host := world.add_host())
        self.head, self.cluster_id, self._was_resized = host, 0, False
        ancestors = (*old.ancestors, Ancestor(f"{old.cluster_id:x}", 0, 0, 0))
        self._start(replace(self._new_spec(), ancestors=ancestors), host)
        self._run_beside_returning_hosts()
        self._restart()

    def _run_beside_returning_hosts(self) -> None:
        self.run(5)
        for host in self.world.hosts:
            self.world.boot(host)
        self.run(self.random.randint(1, 25))
        self.halt_all()

    def _restart(self) -> None:
        """The hosts return, some late or slowly. After a refusal, the operator selects the cluster."""
        world = self.world
        for host in world.hosts:
            if host is self.head or self.random.random() < 0.7:
                world.boot(host)
                if host is not self.head and self.random.random() < 0.1:
                    self.random.choice((self.pause, self.remount_read_only, self.mount_late))(host)
            else:
                world.after(self.random.randint(2, 30), lambda host=host: world.boot(host))
        disks = [host.disk for host in world.hosts if host.node and not host.is_paused]
        # Only the operator can know that the cluster is on hosts that have not returned.
        is_visible = any(spec.cluster_id == self.cluster_id for disk in disks for spec in disk.specs())
        spec, deadline = self.up() if is_visible else None, world.time + HEALING_SECONDS
        while spec is None:
            if world.time > deadline:
                raise ViolationError("the cluster cannot be started")
            self.run(5)
            spec = self.up(selected=self.cluster_id)
        if spec.cluster_id != self.cluster_id:
            raise ViolationError("a launch opened another cluster in place of the operator's")

    def halt_all(self) -> None:
        self.first_spec = self.loop = None
        for host in self.world.hosts:
            self.world.halt(host)
        self.world.nodes.clear()

    def stop_as_old_release(self, version: int, *, is_held: bool) -> None:
        """All hosts go down, and their disks become what a release at this cluster version would leave."""
        self.halt_all()
        has_records, world = version >= versions.CONTROL_RECORDS, self.world

        def old_spec(spec: ClusterSpec) -> ClusterSpec:
            upkeep = replace(spec.upkeep, cluster_version=version, is_version_held=is_held)
            settings_version = spec.settings_version * has_records
            return replace(spec, upkeep=upkeep, founding_version=version, settings_version=settings_version)

        @functools.cache
        def old_entry(index: int) -> Entry:
            entry, records = log[index], Control()
            if has_records and entry.control.settings:
                record = logged_settings.decode(entry.control.settings)
                upkeep = replace(record.settings.upkeep, cluster_version=version, is_version_held=is_held)
                record = replace(record, settings=replace(record.settings, upkeep=upkeep))
                records = replace(entry.control, settings=control.encode(record))
            return dataclasses.replace(entry, control=records, version=min(entry.version, version))

        log = world.acknowledged[self.cluster_id]
        world.acknowledged[self.cluster_id] = tuple(map(old_entry, range(len(log))))
        for disk in (host.volume for host in world.hosts):
            disk.spec = disk.spec and old_spec(disk.spec)
            for directory in disk.directories.values():
                directory.spec = directory.spec and old_spec(directory.spec)
                directory.log = tuple(map(old_entry, range(len(directory.log))))

    def _wait_for_quiet(self) -> None:
        while not self.world.is_quiet:
            self._step()

    def strike(self) -> None:
        """One random fault. Data is destroyed only where a full membership can survive that."""
        hosts = [one for one in self.world.hosts if one.node and one is not self.head and not one.bare]
        if not hosts:
            return
        host = self.random.choice(hosts)
        faults: list[Callable[[Host], None]] = [
            *(self.crash_actor, self.crash_supervisor, self.pause, self.reboot, self.drain, self.mount_late),
            *(
                self.remount_read_only,
                self.clone,
                self.add_host,
                self.resize,
                self.move_leader,
                self.configure,
                self.configure_and_lose_supervisor,
                self.erase,
            ),
            self.lose_ray,
            *2 * [self.return_stale_disk],
        ]
        faults += [self.restore] * (self.random.random() < 0.4)
        faults += 3 * [self.cut_network, self.reboot, self.silence_actor] * self.world.is_patient
        at_risk = sum(member.host is host for member in self.world.running(Member))
        if not self.missing_members() and 2 * at_risk < self.voters and not self._was_resized:
            faults += 2 * [self.lose_host, self.wipe_disk, self.damage_log]
        fault = self.random.choice(faults)
        self.counts[fault.__name__] += 1
        self.world.note(f"FAULT {fault.__name__}", host=host.name)
        fault(host)


def run_seed(seed: int, *, is_patient: bool = False) -> Scenario:
    """Raises ViolationError, or whatever the supervisor raises, with the run's events as a note."""
    scenario = Scenario(seed)
    world, random = scenario.world, scenario.random
    world.is_patient = is_patient
    try:
        if random.random() < 0.1:
            scenario.counts["read-only founder"] += 1
            random.choice(world.hosts[:3]).volume.is_read_only = True
            world.after(60, lambda: scenario.add_host(scenario.head))
        scenario.replicas = int(random.random() < 0.2)
        if random.random() < 0.2:
            scenario.placement = Placement(leader_on=(random.choice(world.hosts).name,))
        if random.random() < 0.2:
            scenario.counts["earlier cluster version"] += 1
            scenario.up()
            scenario.heal()
            scenario.stop_as_old_release(random.choice((7, 9)), is_held=random.random() < 0.5)
            for host in world.hosts:
                world.boot(host)
        scenario.has_launch_options = True
        scenario.up()
        scenario.run(random.randint(1, 12))
        world.call_loss = random.choice((0.0, 0.02, 0.1))
        for _ in range(random.randint(2, 5)):
            scenario.strike()
            random.choice((scenario.configure, scenario.erase))(scenario.head)
            scenario.run(random.choice((0, 1, 3, 8, 20)))
        scenario.heal()
    except Exception as error:
        command = f"python -m tests.simulation.control_plane --seed {seed}" + " --patient" * is_patient
        error.add_note("\n".join([*world.events, command]))
        raise
    return scenario
