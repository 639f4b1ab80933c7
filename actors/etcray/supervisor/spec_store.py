"""Owns the cluster's spec: all changes go through `SpecStore`.

Each change atomically replaces `cluster.json` on the launcher's node. Every member's directory gets a copy
(`copy_to`), so that the cluster can be started from the members' disks alone; the highest version wins. Ray
restarts a supervisor with its original spec, so it finds the newest one in the same way."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.protocol.spec import (
    ClusterSpec,
    Founder,
    GatewaySpec,
    HistoryCopy,
    HistorySpec,
    MemberSpec,
    Upkeep,
    cluster_directory,
    decode_spec,
    encode_spec,
    gateway_actor_name,
    member_actor_name,
)
from etcray.runtime import ray_runtime, state_file
from etcray.supervisor.book import read_copy, write_copy
from etcray.supervisor.gateways.gateway_plan import gateways_on
from etcray.supervisor.placement.matching import pins_of
from etcray.supervisor.records import MemberRecord
from etcray_storage.errors import DataDirectoryError

COPIES_SECONDS: Final = 5.0
"""How long a restarted supervisor waits for the members' copies."""


class SpecStore:
    """Not thread-safe."""

    def __init__(self, spec: ClusterSpec) -> None:
        self.spec = spec
        self._copied: dict[str, int] = {}
        """By member name: the version of the copy that was last sent."""

    def find_newest(self) -> None:
        """Load the newest spec from the local disk and from the running members."""
        directory = Path(cluster_directory(self.spec))
        with suppress(DataDirectoryError):  # The next launch reports a damaged file.
            stored = state_file.load(directory, self.spec.name)
            if stored is not None:
                self._take(stored)
        prefix = member_actor_name(self.spec.name, "")
        calls = []
        for name in ray_runtime.actor_names(prefix):
            handle = ray_runtime.find_actor(name)
            if handle is not None:
                calls.append(
                    handle.__ray_call__.remote(read_copy, str(directory / name.removeprefix(prefix)))
                )
        for copy in ray_runtime.wait_for(calls, COPIES_SECONDS):
            if copy:
                self._take(decode_spec(copy))

    def _take(self, found: ClusterSpec) -> None:
        """Adopt a newer spec of this cluster, but keep the gateways: a stored spec may have those of an
        earlier launch."""
        if found.age > self.spec.age and found.cluster_id == self.spec.cluster_id:
            self.spec = msgspec.structs.replace(
                found, gateways=self.spec.gateways, gateway_plan=self.spec.gateway_plan
            )

    def find_gateways(self) -> None:
        """After a restart with one gateway on each machine, list the gateways that run."""
        plan = self.spec.gateway_plan
        prefix = gateway_actor_name(self.spec.name, "")
        living = {name.removeprefix(prefix) for name in ray_runtime.actor_names(prefix)}
        if plan is not None and living:
            pins = [pin for pin in pins_of(ray_runtime.living_nodes()) if pin.address in living]
            self.serve_by(gateways_on(plan, pins, ()))

    def serve_by(self, gateways: tuple[GatewaySpec, ...]) -> None:
        """Set the gateways without storing them: each launch chooses its own."""
        self.spec = msgspec.structs.replace(self.spec, gateways=gateways)

    def add(self, member: MemberSpec) -> None:
        """Call this before the member's actor is created, or a restart would forget the member."""
        self._change(members=(*self.spec.members, member))

    def remove(self, name: str) -> None:
        self._change(members=tuple(member for member in self.spec.members if member.name != name))
        self._copied.pop(name, None)

    def record(self, record: Iterable[MemberRecord]) -> None:
        """Store where the members last opened, their minimum state, and drains. A member that has opened must
        never start with an empty directory again."""
        known = {one.name: one for one in record}
        members = tuple(
            msgspec.structs.replace(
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
            with suppress(DataDirectoryError):  # on a full disk; the members still get their copies
                self._change(members=members)

    def record_history(self, copies: tuple[HistoryCopy, ...], last_number: int) -> None:
        with suppress(DataDirectoryError):  # as in `record`
            self._change(history_copies=copies, last_history_copy=last_number)

    def configure(self, upkeep: Upkeep, history: HistorySpec | None) -> None:
        """Raises DataDirectoryError if it cannot be stored; nothing is changed then."""
        before = self.spec
        try:
            self._change(upkeep=upkeep, history=history)
        except DataDirectoryError:
            self.spec = before
            raise

    def formed(self, unopened: Collection[str] = ()) -> None:
        """Mark the cluster as formed. From now on, only the founders in `unopened` may start with an empty
        directory."""
        if not self.spec.formed:
            members = tuple(
                msgspec.structs.replace(member, joining=True) if member.name in unopened else member
                for member in self.spec.members
            )
            with suppress(DataDirectoryError):  # as in `record`
                self._change(formed=True, members=members)

    def _change(self, **changes: Any) -> None:
        founders: tuple[Founder, ...] = self.spec.first_members
        self.spec = msgspec.structs.replace(
            self.spec, version=self.spec.version + 1, founders=founders, **changes
        )
        directory = Path(cluster_directory(self.spec))
        is_here = (directory / state_file.FILE_NAME).exists()
        if is_here and not state_file.is_of_other_cluster(directory, self.spec):
            state_file.save(directory, self.spec)

    def copy_to(self, member: MemberRecord, call: Callable[..., None]) -> None:
        """Send the current spec to a serving member, unless that version was already sent."""
        if self._copied.get(member.name, -1) < self.spec.version:
            self._copied[member.name] = self.spec.version
            call(
                member,
                "copy",
                member.handle.__ray_call__,
                write_copy,
                member.spec.data_directory,
                encode_spec(self.spec),
            )

    def copy_failed(self, name: str) -> None:
        """Send this member's copy again: after a failed call, or when its actor was recreated."""
        self._copied.pop(name, None)
