"""Finds the Ray node that has a data directory. Addresses and hostnames change; the directory does not.

A search runs one small task on each live node, and only while a directory is missing: a task keeps its node
from being idle. Which of several copies is used is decided by `choose_copy`; whether a member may vote from
it, by `minimum_state` and `moved`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from math import inf
from typing import Any, Final, NamedTuple

ANSWER_SECONDS: Final = 45.0
"""A search does not wait longer than this for a node. A late answer still counts."""

RESERVED_SECONDS: Final = ANSWER_SECONDS + 15.0
"""How long a node gets no new member after its copy was chosen. The copy may have to wait for the other
nodes, and then for a new leader, which at first reports that it has heard from every member."""

REPEAT_SECONDS_MIN: Final = 5.0
REPEAT_SECONDS_MAX: Final = 300.0
"""Nodes are asked again with exponential backoff, in case a disk was attached. The machine that had the
directory is always asked at the shortest interval, and so is a node whose copy is locked."""

TASKS_MAX: Final = 64
"""The most tasks of one search that are awaited at once."""


Inspect = Callable[[str, str], Future[Any]]
"""Runs `inspector` for a node and a directory."""


class Copy(NamedTuple):
    """A directory as one node sees it."""

    inode: int
    changed_ns: int
    """The last write to its Raft log, or to the directory itself if it has none."""
    owner: tuple[str, str] = ("", "")
    """A member's cluster ID and member ID in hexadecimal; empty without a readable `identity.json`."""
    incarnation: int = 0
    members: str = "[]"
    """The members in its copy of the spec, as JSON."""
    is_locked: bool = False
    """Whether a member has it open. On a shared file system, that member may run on another node."""
    is_copied: bool = False
    """Whether its files were copied from the directory in which the member ran."""
    is_stopped: bool = False
    """Whether the member had stopped in order when it last wrote these files."""


class Search(NamedTuple):
    """The results of a search so far."""

    copies: dict[str, Copy]
    """The copies that were found, by Ray node ID."""
    is_complete: bool


def inspector() -> Callable[[str], tuple[Any, ...] | None]:
    """A function that gives the fields of a `Copy`, or None for a missing or empty directory. Ray sends it by
    value, so a node needs to import nothing for it."""

    def inspect(directory: str) -> tuple[Any, ...] | None:
        import contextlib
        import fcntl
        import json
        import pathlib

        path = pathlib.Path(directory)
        try:
            if not any(path.iterdir()):
                return None
            own = path.stat()
        except OSError:
            return None
        times = []
        for file in path.glob("log/*"):
            with contextlib.suppress(OSError):
                times.append(file.stat().st_mtime_ns)
        found = own.st_ino, max(times, default=own.st_mtime_ns)
        unreadable = OSError, ValueError, KeyError, TypeError
        try:
            identity = json.loads((path / "identity.json").read_bytes())
            owner, incarnation = (identity["cluster_id"], identity["member_id"]), int(identity["incarnation"])
            recorded, is_stopped = identity.get("inodes"), bool(identity.get("is_stopped"))
        except unreadable:
            return found
        members = []
        with contextlib.suppress(*unreadable):
            members = json.loads((path / "cluster.json").read_bytes())["cluster"]["members"]
        is_locked, inodes = False, [own.st_ino]
        with contextlib.suppress(OSError):
            inodes.append((path / "LOCK").stat().st_ino)
        is_copied = bool(recorded) and recorded != inodes
        try:
            with open(path / "LOCK", "rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError as error:
            is_locked = isinstance(error, BlockingIOError)
        return *found, owner, incarnation, json.dumps(members), is_locked, is_copied, is_stopped

    return inspect


def remover() -> Callable[[str, str], None]:
    """A function that sets aside the directory of a removed member, given its ID in hexadecimal. Another
    cluster of the same name uses the same paths, so a directory that names another owner is left alone. Ray
    sends the function by value."""
    inspect = inspector()

    def set_aside(directory: str, member_id: str) -> None:
        import pathlib

        from etcray.runtime import state_file

        found = inspect(directory)
        if found is None or len(found) < 3 or found[2][1] == member_id:
            state_file.set_aside(pathlib.Path(directory))

    return set_aside


@dataclass(slots=True)
class _Probe:
    """One node's part in a search."""

    first_asked_at: float
    asked_at: float = -inf
    task: Future[Any] | None = None
    has_answered: bool = False
    has_failed: bool = False
    """Whether the last answer was an error, which says nothing about the directory."""
    copy: Copy | None = None
    has_lacked: bool = False


class DiskSearch:
    """The search for one directory, from its loss until its actor has opened again. Never blocks."""

    def __init__(self, directory: str, inspect: Inspect, now: float) -> None:
        self.since = now
        self.repeats = True
        """Whether nodes are asked again after their first answer."""
        self.chosen: str | None = None
        self.chosen_at = now
        """The node whose copy is to be used, and since when."""
        self._directory = directory
        self._inspect = inspect
        self._probes: dict[str, _Probe] = {}
        self._refused: dict[str, tuple[float, str]] = {}
        """For each node, until when its copy is skipped, and why."""

    def poll(self, nodes: Collection[str], now: float, home: Collection[str] = ()) -> Search:
        """Ask the live nodes that are due, and collect their answers. `home` lists the nodes of the machine
        that had the directory."""
        probes = self._probes = {node: probe for node, probe in self._probes.items() if node in nodes}
        awaited = sum(self._is_awaited(probe, now) for probe in probes.values())
        for node in nodes:
            if awaited < TASKS_MAX and self._is_due(probes.get(node), now, node in home):
                self._ask(node, probes.setdefault(node, _Probe(now)), now)
                awaited += 1
        for probe in probes.values():
            if probe.task is not None and probe.task.done():
                probe.has_failed = probe.task.exception() is not None
                found = None if probe.has_failed else probe.task.result()
                probe.task, probe.has_answered, probe.copy = None, True, Copy(*found) if found else None
                probe.has_lacked |= not found and not probe.has_failed
        copies = {node: probe.copy for node, probe in probes.items() if probe.copy is not None}
        return Search(copies, all(self.has_covered(node, now) for node in nodes))

    def choose(self, node: str | None, now: float) -> None:
        if node != self.chosen:
            self.chosen, self.chosen_at = node, now

    def copy_on(self, node: str) -> Copy | None:
        return self._probes[node].copy

    def has_lacked(self, node: str) -> bool:
        """Whether that node was without the directory at some time during this search."""
        return self._probes[node].has_lacked

    def has_covered(self, node: str, now: float) -> bool:
        """Whether that node has answered, or is no longer waited for."""
        probe = self._probes.get(node)
        return probe is not None and (probe.has_answered or now - probe.first_asked_at >= ANSWER_SECONDS)

    def may_choose(self, node: str, now: float) -> bool:
        """Whether the actor may yet open on that node: it is not known to lack the directory, or its copy
        waits to be used."""
        if not self.has_covered(node, now):
            return True
        probe = self._probes[node]
        if probe.copy is None:
            return probe.has_failed and now - probe.first_asked_at < ANSWER_SECONDS
        is_complete = all(self.has_covered(other, now) for other in self._probes)
        return not is_complete or (node == self.chosen and now - self.chosen_at < RESERVED_SECONDS)

    def refuse(self, node: str, problem: str, until: float) -> None:
        """Skip the copy on this node, which failed to open."""
        self._refused[node] = until, problem

    def refusals(self, now: float) -> dict[str, str]:
        """Why copies are skipped, by node."""
        self._refused = {node: refusal for node, refusal in self._refused.items() if refusal[0] > now}
        return {node: problem for node, (_, problem) in self._refused.items()}

    @staticmethod
    def _is_awaited(probe: _Probe, now: float) -> bool:
        return probe.task is not None and now - probe.asked_at < ANSWER_SECONDS

    def _is_due(self, probe: _Probe | None, now: float, is_home: bool) -> bool:
        if probe is None:
            return True
        is_locked = probe.copy is not None and probe.copy.is_locked
        lasted = 0.0 if is_home or is_locked else probe.asked_at - probe.first_asked_at
        pause = min(max(lasted, REPEAT_SECONDS_MIN), REPEAT_SECONDS_MAX)
        return self.repeats and probe.task is None and now >= probe.asked_at + pause

    def _ask(self, node: str, probe: _Probe, now: float) -> None:
        probe.asked_at, probe.task = now, self._inspect(node, self._directory)


def choose_copy(
    copies: Mapping[str, Copy],
    *,
    home: Collection[str],
    neighbours: Collection[str],
    refused: Collection[str],
    preferred: Sequence[str],
) -> str | None:
    """Choose the node whose copy is opened. Precedence, highest first: the highest incarnation, the machine
    where the actor last ran (`home`), the original before a copy of its files, the latest write.

    A copy that looks identical from several nodes is on a shared file system, and says nothing about where
    the actor belongs. `neighbours`, the nodes that ran alongside the actor's last node, do not take over such
    a copy, because that would undo the spread. Among the other nodes, the order of `preferred` decides."""
    copies = {node: copy._replace(is_locked=False) for node, copy in copies.items()}
    seen = Counter(copies.values())
    usable = [
        node
        for node in preferred
        if node in copies and node not in refused
        if node in home or node not in neighbours or seen[copies[node]] == 1
    ]

    def rank(node: str) -> tuple[int, bool, bool, int]:
        return copies[node].incarnation, node in home, not copies[node].is_copied, copies[node].changed_ns

    return max(usable, key=rank, default=None)
