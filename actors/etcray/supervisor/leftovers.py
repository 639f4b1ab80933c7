"""Finds data in the cluster's directory that the cluster does not use, for `etcray status`: that of another
cluster of its name, and the directories of replaced members. Both hold keys and secrets. Deletes nothing.

A scan is one small task, which keeps its node from being idle. So a node is scanned once after it has joined,
and again when a member was removed or `etcray delete` has run. Only nodes that the cluster keeps busy anyway
are also scanned at an interval.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import Any, Final

from etcray.health import kinds
from etcray.protocol.conditions import Condition
from etcray.protocol.spec import ClusterSpec, cluster_directory
from etcray.runtime import identity, inventory
from etcray.runtime.identity import Entry, Record
from etcray.runtime.ray_runtime import problem_of
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.placement.machines import Machines
from etcray.supervisor.placement.matching import pin_of
from etcray.supervisor.runtime import Runtime
from etcray.supervisor.spec_store import SpecStore
from etcray.support.event_log import Note
from etcray.support.shell import shell_word

DELAY_SECONDS: Final = 10.0
"""The delay from a node's arrival or a member's removal to the scan, so that it does not slow a start."""
REPEAT_SECONDS: Final = 600.0
"""The scan interval for nodes with a member or a copy of the history, and after a failed scan."""
OWN_REPEAT_SECONDS: Final = 10.0
"""The scan interval for the supervisor's node while it has leftovers. That scan needs no task, and `etcray
delete` without `--address` does not notify the supervisor."""
TASKS_MAX: Final = 8
"""The most scans that are awaited at once, each for at most `inventory.ANSWER_SECONDS`."""
CLUSTERS_SHOWN_MAX: Final = 8
PLACES_SHOWN_MAX: Final = 5


@dataclass(slots=True)
class _Node:
    name: str
    due: float
    scanned_at: float = inf
    """When the last scan began."""
    was_used: bool = False
    """Whether the node has had an actor with a directory."""
    task: Future[Any] | None = None
    entries: list[Entry] = field(default_factory=list)
    problem: str = ""
    """Why the last scan failed."""


class Leftovers:
    """Scans the nodes for leftover data. Only `scan_again` may be used outside the control loop."""

    def __init__(
        self, runtime: Runtime, lifecycle: Lifecycle, spec_store: SpecStore, machines: Machines, note: Note
    ) -> None:
        self.conditions: tuple[Condition, ...] = ()
        self._runtime = runtime
        self._lifecycle = lifecycle
        self._spec_store = spec_store
        self._machines = machines
        self._note = note
        self._nodes: dict[str, _Node] = {}
        """The live nodes, by ID."""
        self._living: object = None
        self._members = {member.name for member in spec_store.hints.members}
        self._is_requested = False
        self._with_leftovers: set[str] = set()

    def scan_again(self) -> None:
        """Scan the nodes with leftovers at once."""
        self._is_requested = True

    def turn(self) -> None:
        now, spec = self._lifecycle.clock(), self._spec_store.spec
        has_changed = self._follow_nodes(now)
        members = {member.name for member in spec.members}
        removed, self._members = self._members - members, members
        due = self._due_nodes(now, after_removal=bool(removed))
        awaited = sum(node.task is not None for node in self._nodes.values())
        for node_id, node in self._nodes.items():
            if node.task is not None:
                has_changed |= self._collect(node_id, node, node.task, now)
            elif node_id in due and awaited < TASKS_MAX:
                node.due, node.scanned_at, awaited = inf, now, awaited + 1
                node.task = self._runtime.scan_directory(node_id, cluster_directory(spec))
        if has_changed or removed:
            self.conditions = tuple(self._describe(spec))

    def _due_nodes(self, now: float, *, after_removal: bool) -> set[str]:
        """Update when each node is due for a scan, and return those that are due now."""
        is_requested = self._is_requested
        if is_requested:
            self._is_requested = False
        own = self._lifecycle.node
        in_use = {own, *(one.placed_on for one in self._lifecycle.records.values() if one.directory)}
        due = set()
        for node_id, node in self._nodes.items():
            has_leftovers = node_id in self._with_leftovers
            if is_requested and has_leftovers:
                node.due = now
            node.was_used |= node_id in in_use
            if after_removal and node.was_used:
                node.due = min(node.due, now + DELAY_SECONDS)
            pause = OWN_REPEAT_SECONDS if node_id == own and has_leftovers else REPEAT_SECONDS
            if now >= node.due or (node_id in in_use and now >= node.scanned_at + pause):
                due.add(node_id)
        return due

    def _follow_nodes(self, now: float) -> bool:
        """Returns whether the nodes have changed."""
        if (living := self._machines.living) is self._living:
            return False
        self._living, before = living, self._nodes
        names = {str(one["NodeID"]): pin_of(one).name for one in living}
        self._nodes = {}
        for node, name in (names or {self._lifecycle.node: "this machine"}).items():
            self._nodes[node] = before.get(node) or _Node(name, now + DELAY_SECONDS)
            self._nodes[node].name = name
        return self._nodes.keys() != before.keys()

    def _collect(self, node_id: str, node: _Node, task: Future[Any], now: float) -> bool:
        """Returns whether the scan has ended."""
        if not task.done() and now < node.scanned_at + inventory.ANSWER_SECONDS:
            return False
        node.task = None
        if (error := task.exception() if task.done() else TimeoutError("no answer")) is not None:
            node.due = min(node.due, now + REPEAT_SECONDS)
            node.problem = f"cannot look for unused data on {node.name}: {problem_of(error)}"
            self._note("trouble", reason=node.problem)
        else:
            node.entries, node.problem = inventory.entries_of(node_id, task.result()[0]), ""
        return True

    def _describe(self, spec: ClusterSpec) -> Iterator[Condition]:
        """Chooses the entries as `etcray delete` does, so that its commands remove exactly those."""
        entries = [entry for node in self._nodes.values() for entry in node.entries]
        directory, own_id = Path(cluster_directory(spec)), f"{spec.cluster_id:x}"
        is_joined = bool(self._machines.living)
        command = f"etcray delete --name {spec.name} --data-dir {shell_word(str(directory.parent))}"
        command += f" --address {shell_word(self._runtime.address())}" if is_joined else ""
        clusters = identity.clusters_in(entries, [Record.of(spec)])
        others = sorted((one for one in clusters if one.cluster_id != own_id), key=lambda c: c.is_set_aside)
        own = [one for one in clusters if one.cluster_id == own_id]
        replaced = [e for one in own for e in identity.replaced_in(one, self._members if is_joined else None)]
        self._with_leftovers = {e.node for group in (replaced, *(o.entries for o in others)) for e in group}
        for other in others[:CLUSTERS_SHOWN_MAX]:
            who = f"named {spec.name!r} ({other.cluster_id})"
            if other.is_set_aside:
                text = f"the data of another cluster {who} is set aside in {directory}"
            else:
                text = f"ANOTHER CLUSTER {who} has data in {directory}, which this cluster does not serve"
            advice = (
                f"To serve it instead, stop this cluster and add --cluster-id {other.cluster_id} to "
                f"`etcray up`. To delete it: `{command} --cluster-id {other.cluster_id}`"
            )
            yield self._unused(text, other.cluster_id, other.entries, advice)
        if len(others) > CLUSTERS_SHOWN_MAX:
            more = len(others) - CLUSTERS_SHOWN_MAX
            yield kinds.UNUSED_DATA.found(f"{more} more clusters of this name have data in {directory}")
        if replaced:
            text = f"directories of replaced members in {directory} still hold keys and secrets"
            advice = f"To delete them: `{command} --cluster-id {own_id} --replaced`"
            yield self._unused(text, own_id, replaced, advice)
        for node_id, node in self._nodes.items():
            if node.problem:
                yield kinds.NODE_NOT_SCANNED.found(node.problem, node_id, node.name)

    def _unused(self, text: str, cluster_id: str, entries: Collection[Entry], advice: str) -> Condition:
        hosts = {self._nodes[one.node].name for one in entries}
        host = hosts.pop() if len(hosts) == 1 else ""
        return kinds.UNUSED_DATA.found(f"{text}: {self._places(entries)}", cluster_id, host, advice)

    def _places(self, entries: Iterable[Entry]) -> str:
        places = sorted({f"{one.path.partition('/')[0]} on {self._nodes[one.node].name}" for one in entries})
        more = len(places) - PLACES_SHOWN_MAX
        return ", ".join(places[:PLACES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")
