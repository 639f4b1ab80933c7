"""Holds the four parts of the cluster's spec for the supervisor, and is the only writer of the `Hints`.

Each change atomically replaces `cluster.json` on the launcher's node. The members get the hints (`push`), and
store them beside the settings of their own logs. No file decides a setting; see `settings`."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from etcray.config.gateway_plan import gateways_on
from etcray.config.gateways import with_gateways
from etcray.protocol.logged_settings import PROGRESS, taking
from etcray.protocol.spec import (
    ClusterSpec,
    GatewaySpec,
    Hints,
    MemberSpec,
    Settings,
    cluster_directory,
    gateway_actor_name,
    member_actor_name,
)
from etcray.runtime.node_verdict import Contact
from etcray.supervisor.calls import READ_SPEC
from etcray.supervisor.placement.matching import nodes_at, pin_of, pins_of, suited
from etcray.supervisor.records import MemberRecord
from etcray.supervisor.runtime import Runtime
from etcray_storage.errors import DataDirectoryError

COPIES_SECONDS: Final = 5.0
"""How long a restarted supervisor waits for the members' copies."""
HUNG_SECONDS: Final = 10.0
"""A write of `cluster.json` that takes this long is reported."""
_NOT_SAVED: Final = "the supervisor keeps the cluster's state only with the members"
FIRST_VERSION: Final = 1
"""The version of the spec with which a launch creates or restores a cluster."""
_OF_GATEWAYS: Final = ("client_api", "client_tls", "placement")
"""The settings from which the gateways are planned."""


class SpecStore:
    """Each part has one way to change, and the identity has none. Not thread-safe."""

    def __init__(self, runtime: Runtime, spec: ClusterSpec) -> None:
        self.identity: Final = spec.identity
        self._hold(spec)
        self.problem = ""
        """Why `cluster.json` is outdated, as on a full, hung or read-only disk; empty if it is current.
        Healing continues meanwhile, because the members still get their copies."""
        self._runtime = runtime
        self._write: Future[None] | None = None
        self._write_began = 0.0
        self._is_outdated = False

    def find_newest(self) -> None:
        """Continue from what an earlier supervisor has left. The hints are ordered by their own version, and
        the cached settings by the log's. Settings that lack the options of this start do not count."""
        copies = [one for one in self._read_copies() if one.cluster_id == self.identity.cluster_id]
        found = [self.spec, *copies]
        newest = max(found, key=lambda one: one.version)
        of_launch = [one for one in found if one.launch_id == self.launch.launch_id]
        spec = max(of_launch, key=lambda one: (one.settings_version, one.version))
        if not spec.settings_version:
            spec = spec.with_settings(taking(spec.settings, newest.settings, *PROGRESS))
        self._hold(spec.with_hints(newest.hints))

    def _read_copies(self) -> list[ClusterSpec]:
        """Read `cluster.json` from the local disk and from the running members."""
        runtime, directory, stored = self._runtime, cluster_directory(self.spec), None
        with suppress(DataDirectoryError):  # the next launch reports a damaged file
            stored = runtime.load_spec(directory, self.identity.name)
        prefix = member_actor_name(self.identity.name, "")
        asked = [
            runtime.call(handle, READ_SPEC, f"{directory}/{name.removeprefix(prefix)}")
            for name in runtime.actor_names(prefix)
            if (handle := runtime.find_actor(name)) is not None
        ]
        copies = map(READ_SPEC.decode, runtime.wait_for(asked, COPIES_SECONDS))
        return [one for one in (stored, *copies) if one is not None]

    def possible_voters(self, *, is_restarted: bool) -> set[str]:
        """The members that may start empty according to the spec, but may have opened, and voted, under an
        earlier supervisor. That one's last changes can be missing:

        1. Two founders open and acknowledge writes. The supervisor stores that on its own node.
        2. That node is lost before any other has a copy.
        3. The next supervisor has the spec of a new cluster, and one founder's volume is not mounted yet.

        So after a restart the spec is believed only on the node whose `cluster.json` has it. And except in a
        cluster's first launch, every member's machine must be up: an absent one may have a newer copy."""
        spec, runtime = self.spec, self._runtime
        unopened = {one.name for one in spec.members if one.pin and (one.joining or not spec.formed)}
        if not unopened or (spec.version <= FIRST_VERSION and not is_restarted):
            return set()
        listed = runtime.live_nodes()
        homes = {node for one in spec.members if one.pin for node in nodes_at(one.pin, listed)}
        probes = [(node, runtime.probe_node(node, listed)) for node in listed if node["NodeID"] in homes]
        nodes = [node for node, probe in probes if probe.result() is Contact.ANSWERS]
        are_all_up = all(one.pin is None or nodes_at(one.pin, nodes) for one in spec.members)
        is_own = not is_restarted or runtime.has_spec(cluster_directory(spec), spec)
        return set() if is_own and are_all_up else unopened

    def set_settings(self, settings: Settings, version: int = 0, *, has_launch: bool = False) -> None:
        """Cache the settings that the log has at `version`. Without a version, they have overrides or
        progress that `SettingsController` is yet to commit. `has_launch`: the log has this start's options.
        Raises OptionsError if no gateways fit them."""
        version = version or self.spec.settings_version
        spec = replace(self.spec.with_settings(settings), settings_version=version)
        if has_launch:
            spec = replace(spec, earlier_launches=())
        if any(getattr(settings, name) != getattr(self.settings, name) for name in _OF_GATEWAYS):
            nodes = self._runtime.live_nodes() if any(one.pin for one in spec.gateways) else []
            here = next((pin_of(one) for one in nodes if one["NodeID"] == self._runtime.own_node), None)
            machines = pins_of(suited(nodes, settings.placement.gateways_on))
            spec = with_gateways(spec, here, machines, planned_for=self.spec)
        self._store(spec)

    def find_gateways(self) -> None:
        """After a restart with one gateway on each machine, list the gateways that run."""
        plan = self.launch.gateway_plan
        prefix = gateway_actor_name(self.identity.name, "")
        living = {name.removeprefix(prefix) for name in self._runtime.actor_names(prefix)}
        if plan is not None and living:
            pins = [pin for pin in pins_of(self._runtime.live_nodes()) if pin.address in living]
            self.serve_by(gateways_on(plan, pins, ()))

    def serve_by(self, gateways: tuple[GatewaySpec, ...]) -> None:
        """Set the gateways without storing them: each launch chooses its own."""
        self._hold(replace(self.spec, gateways=gateways))

    def add(self, member: MemberSpec) -> None:
        """Call this before the member's actor is created, or a restart would forget the member."""
        self._set_hints(replace(self.hints, members=(*self.hints.members, member)))

    def remove(self, name: str) -> None:
        members = tuple(member for member in self.hints.members if member.name != name)
        self._set_hints(replace(self.hints, members=members))

    def record(self, records: Iterable[MemberRecord]) -> None:
        """Store where the members last opened, their minimum state, and drains. A member that has opened must
        never start with an empty directory again."""
        known = {one.name: one for one in records}
        members = tuple(
            replace(
                member,
                pin=one.home,
                minimum=one.minimum,
                is_drained=one.is_drained,
                joining=member.joining and not one.has_opened,
            )
            if (one := known.get(member.name)) is not None
            else member
            for member in self.hints.members
        )
        if members != self.hints.members:
            self._set_hints(replace(self.hints, members=members))
        elif self.problem:
            self._save()

    def require_directories(self, names: Collection[str]) -> None:
        """Record that these members must never start with an empty directory."""
        self._set_hints(replace(self.hints, members=self._with_joining(names, False)))

    def formed(self, unopened: Collection[str]) -> None:
        """Mark the cluster as formed. From now on, only the founders in `unopened` may start with an empty
        directory."""
        if not self.hints.formed:
            self._set_hints(replace(self.hints, formed=True, members=self._with_joining(unopened, True)))

    def _with_joining(self, names: Collection[str], joining: bool) -> tuple[MemberSpec, ...]:
        return tuple(
            replace(one, joining=joining) if one.name in names else one for one in self.hints.members
        )

    def _set_hints(self, hints: Hints) -> None:
        self._store(self.spec.with_hints(hints))

    def _store(self, spec: ClusterSpec) -> None:
        if spec != self.spec:
            self._hold(replace(spec, version=spec.version + 1))
            self._save()

    def _hold(self, spec: ClusterSpec) -> None:
        self.spec, self.settings, self.hints, self.launch = spec, spec.settings, spec.hints, spec.launch

    def _save(self) -> None:
        self._is_outdated = True
        self.write_behind()

    def write_behind(self) -> None:
        """Call this in every turn. While a write hangs, later changes wait for it in memory."""
        self._check_write()
        if self._is_outdated and self._write is None:
            self._is_outdated, self._write_began = False, self._runtime.now()
            self._write = self._runtime.save_spec(cluster_directory(self.spec), self.spec)
            self._check_write()

    def _check_write(self) -> None:
        if self._write is None:
            return
        if self._write.done():
            error, self._write = self._write.exception(), None
            self.problem = f"{_NOT_SAVED}: {error}" if error else ""
        elif self._runtime.now() >= self._write_began + HUNG_SECONDS:
            self.problem = f"{_NOT_SAVED}: its disk does not respond"
