"""Owns the cluster's spec: all changes go through `SpecStore`.

Each change atomically replaces `cluster.json` on the launcher's node, and every member's directory gets a
copy (`push`). The copies hold what is needed before there is a quorum, and so cannot come from the log: the
members, their places and their minimum states. No copy decides a setting; see `settings`."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from etcray.config.gateway_plan import gateways_on
from etcray.config.gateways import replanned
from etcray.protocol.logged_settings import PROGRESS, fields_of
from etcray.protocol.spec import (
    ClusterSpec,
    GatewaySpec,
    MemberSpec,
    cluster_directory,
    gateway_actor_name,
    member_actor_name,
)
from etcray.supervisor.calls import READ_SPEC
from etcray.supervisor.placement.matching import nodes_at, pin_of, pins_of, suited
from etcray.supervisor.records import MemberRecord
from etcray.supervisor.runtime import Runtime
from etcray_storage.errors import DataDirectoryError

COPIES_SECONDS: Final = 5.0
"""How long a restarted supervisor waits for the members' copies."""
FIRST_VERSION: Final = 1
"""The version of the spec with which a launch creates or restores a cluster."""


class SpecStore:
    """The only writer of the cluster's spec. Not thread-safe."""

    def __init__(self, runtime: Runtime, spec: ClusterSpec) -> None:
        self.spec = spec
        self.problem = ""
        """Why `cluster.json` is outdated, as on a full or read-only disk; empty if it is current. Healing
        continues meanwhile, because the members still get their copies."""
        self._runtime = runtime

    def find_newest(self) -> None:
        """Load the newest spec from the local disk and from the running members."""
        runtime, directory = self._runtime, cluster_directory(self.spec)
        with suppress(DataDirectoryError):  # the next launch reports a damaged file
            if (stored := runtime.load_spec(directory, self.spec.name)) is not None:
                self._take(stored)
        prefix = member_actor_name(self.spec.name, "")
        asked = [
            runtime.call(handle, READ_SPEC, f"{directory}/{name.removeprefix(prefix)}")
            for name in runtime.actor_names(prefix)
            if (handle := runtime.find_actor(name)) is not None
        ]
        for copy in map(READ_SPEC.decode, runtime.wait_for(asked, COPIES_SECONDS)):
            if copy is not None:
                self._take(copy)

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
        nodes = runtime.live_nodes()
        are_all_up = all(one.pin is None or nodes_at(one.pin, nodes) for one in spec.members)
        is_own = not is_restarted or runtime.has_spec(cluster_directory(spec), spec)
        return set() if is_own and are_all_up else unopened

    def _take(self, found: ClusterSpec) -> None:
        """Adopt a newer spec of this cluster. If it comes from another start, only its hints are adopted."""
        own = self.spec
        if found.age <= own.age or found.cluster_id != own.cluster_id:
            return
        if found.launch_id == own.launch_id:
            self.spec = found
        else:
            unlogged = () if own.settings_version else PROGRESS
            self.spec = replace(own, **fields_of(found, "members", "formed", "version", *unlogged))

    def with_gateways_for(self, spec: ClusterSpec) -> ClusterSpec:
        """Adapt the gateways to other settings. Raises OptionsError."""
        nodes = self._runtime.live_nodes() if any(one.pin for one in spec.gateways) else []
        here = next((pin_of(one) for one in nodes if one["NodeID"] == self._runtime.own_node), None)
        return replanned(self.spec, spec, here, pins_of(suited(nodes, spec.placement.gateways_on)))

    def find_gateways(self) -> None:
        """After a restart with one gateway on each machine, list the gateways that run."""
        plan = self.spec.gateway_plan
        prefix = gateway_actor_name(self.spec.name, "")
        living = {name.removeprefix(prefix) for name in self._runtime.actor_names(prefix)}
        if plan is not None and living:
            pins = [pin for pin in pins_of(self._runtime.live_nodes()) if pin.address in living]
            self.serve_by(gateways_on(plan, pins, ()))

    def serve_by(self, gateways: tuple[GatewaySpec, ...]) -> None:
        """Set the gateways without storing them: each launch chooses its own."""
        self.spec = replace(self.spec, gateways=gateways)

    def add(self, member: MemberSpec) -> None:
        """Call this before the member's actor is created, or a restart would forget the member."""
        self.change(members=(*self.spec.members, member))

    def remove(self, name: str) -> None:
        self.change(members=tuple(member for member in self.spec.members if member.name != name))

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
            for member in self.spec.members
        )
        if members != self.spec.members:
            self.change(members=members)
        elif self.problem:
            self._save()

    def require_directories(self, names: Collection[str]) -> None:
        """Record that these members must never start with an empty directory."""
        self.change(members=self._with_joining(names, False))

    def formed(self, unopened: Collection[str]) -> None:
        """Mark the cluster as formed. From now on, only the founders in `unopened` may start with an empty
        directory."""
        if not self.spec.formed:
            self.change(formed=True, members=self._with_joining(unopened, True))

    def _with_joining(self, names: Collection[str], joining: bool) -> tuple[MemberSpec, ...]:
        return tuple(replace(one, joining=joining) if one.name in names else one for one in self.spec.members)

    def change(self, **fields: Any) -> None:
        self.replace(replace(self.spec, **fields))

    def replace(self, spec: ClusterSpec) -> None:
        """Take a spec that was derived from the current one."""
        if spec != self.spec:
            self.spec = replace(spec, version=spec.version + 1, founders=self.spec.first_members)
            self._save()

    def _save(self) -> None:
        try:
            self._runtime.save_spec(cluster_directory(self.spec), self.spec)
        except DataDirectoryError as error:
            self.problem = f"the supervisor keeps the cluster's state only with the members: {error}"
        else:
            self.problem = ""
