"""Applies `placement.presence` to the actors. An actor on a silent node is *stranded*.

A stranded actor keeps its process and its name, so that it serves at once if it was only cut off. It is given
up for dead only when its successor needs the name: when its machine or its disk is back on another node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from math import inf
from typing import Any, Final

from etcray.protocol.member import MemberStatus
from etcray.protocol.spec import ClusterSpec
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.minimum_state import is_heard
from etcray.supervisor.placement import moved
from etcray.supervisor.placement.disks import DiskSearch
from etcray.supervisor.placement.matching import nodes_at
from etcray.supervisor.placement.presence import Presence
from etcray.supervisor.records import ActorRecord, MemberRecord
from etcray.supervisor.runtime import Runtime

OVERDUE_SECONDS: Final = 1.5
"""A node is probed when one of its actors has owed an answer for this long."""
UNSTARTED_SECONDS: Final = 15.0
"""An actor that was taken over, and has no process after this long, may wait for an absent node."""
LEADERLESS_SECONDS: Final = 20.0
"""While no leader answers, no member is given up for a shorter silence. Ray's default health check takes
about as long."""


def leaders_among(members: Collection[MemberRecord], now: float) -> list[MemberStatus]:
    """The current statuses of the members that lead and are well."""
    answers = [member.status for member in members if member.silent_seconds(now) < SILENT_SECONDS]
    return [status for status in answers if status and status.role == "leader" and not status.stall]


class Stranding:
    """Used only by `lifecycle`."""

    def __init__(self, runtime: Runtime, presence: Presence) -> None:
        self._runtime = runtime
        self._presence = presence
        self._found_at: dict[ActorRecord, float] = {}
        """Since when another node has had the disk or the machine of each stranded actor."""

    def observe(
        self, records: Collection[ActorRecord], listed: Sequence[dict[str, Any]], cluster: ClusterSpec
    ) -> None:
        now, presence = self._runtime.now(), self._presence
        alive = [one for one in records if one.state.is_alive]
        answers: dict[str, float] = {}
        for one in alive:
            if one.ray_node:
                answers[one.ray_node] = max(answers.get(one.ray_node, -inf), one.state.last_answer)
        suspects = {one.placed_on for one in alive if one.silent_seconds(now) >= OVERDUE_SECONDS}
        presence.turn(listed, answers, suspects)
        heard = _heard_nodes(records, cluster, now)
        presence.note_missed(() if heard is None else presence.silent - heard, cluster.replace_after_seconds)
        for record in alive:
            was_stranded, record.is_stranded = record.is_stranded, record.placed_on in presence.silent
            if record.is_stranded and record.directory:
                record.gone_since = presence.missed_since(record.placed_on)
                if record.search is not None:  # which goes on if the actor turns out to be dead
                    record.search.since = now if record.gone_since is None else record.gone_since
            elif was_stranded and presence.has_just_returned(record.placed_on):
                record.gone_since = record.search = None

    def dead(
        self, records: Collection[ActorRecord], cluster: ClusterSpec
    ) -> Iterator[tuple[ActorRecord, str]]:
        """The actors to give up, each with the reason. This needs Ray's head."""
        now, presence = self._runtime.now(), self._presence
        before = self._found_at
        found = self._found_at = {}
        if not presence.absent:
            return
        heard = _heard_nodes(records, cluster, now)
        taken_over = _taken_over_nodes(records)
        for record in [one for one in records if one.state.is_alive]:
            if record.is_unconfirmed and not record.ray_node and not record.is_stranded:
                record.placed_on = self._runtime.node_of(record.handle)
                if not record.placed_on and record.silent_seconds(now) >= UNSTARTED_SECONDS:
                    yield record, "Ray has not started it, and may be waiting for a node that is gone"
            if record.placed_on in presence.ended:
                yield record, "its Ray node has ended, although Ray still lists it"
            elif record.is_stranded and record.placed_on not in (heard or ()):
                earlier = self._earlier_nodes(record, taken_over)
                if self._has_moved(record, earlier, cluster, has_leader=heard is not None):
                    found[record] = before.get(record, now)
        yield from self._give_up_moved(_unaccounted(records, found), now, has_leader=heard is not None)

    def _earlier_nodes(self, record: ActorRecord, taken_over: set[str]) -> set[str]:
        """The nodes that have run, or may have run, at the same time as this actor's node."""
        presence = self._presence
        earlier = presence.contemporaries(record.placed_on)
        if len(presence.listed) - len(presence.absent) == 1:  # the supervisor may be cut off
            earlier.add(self._runtime.own_node)
        if isinstance(record, MemberRecord):
            earlier |= taken_over
        return earlier

    def _give_up_moved(
        self, unaccounted: str, now: float, *, has_leader: bool
    ) -> Iterator[tuple[ActorRecord, str]]:
        """While no leader answers, a member may still be serving beyond a cut, so it is given up later."""
        presence = self._presence
        for record, since in self._found_at.items():
            may_serve = not has_leader and isinstance(record, MemberRecord)
            if may_serve and presence.silent_seconds(record.placed_on) < LEADERLESS_SECONDS:
                continue
            if not has_leader and unaccounted and isinstance(record, MemberRecord):
                if now - since < moved.ABSENT_SECONDS:
                    continue
                record.warning = (
                    f"{record.name} starts on another node after waiting in vain for {unaccounted}. If its "
                    "data there is a clone, the writes since that was taken may be lost"
                )
            presence.give_up(record.placed_on)
            yield record, "its Ray node is silent, and another node has taken its place"

    def _has_moved(
        self, record: ActorRecord, earlier: Collection[str], cluster: ClusterSpec, *, has_leader: bool
    ) -> bool:
        """A copy that one of the `earlier` nodes has had all along is a clone, or on a shared file system. It
        is no sign that the actor has ended, and neither is a copy that is still locked. A copy of the files
        counts only while there is a leader, since it could not start without one."""
        now, absent = self._runtime.now(), self._presence.absent
        nodes = [node for node in self._presence.listed if node["NodeID"] not in absent]
        home = nodes_at(record.home, nodes) if record.home else []
        if not record.directory:
            return any(node not in earlier for node in home)
        search = record.search or DiskSearch(record.directory, self._runtime.inspect_directory, now)
        record.search = search
        return any(
            record.accepts(copy, cluster)
            and not copy.is_locked
            and (has_leader or not copy.is_copied)
            and (node not in earlier or search.has_lacked(node))
            for node, copy in search.poll([node["NodeID"] for node in nodes], now, home).copies.items()
        )


def _taken_over_nodes(records: Collection[ActorRecord]) -> set[str]:
    """A new supervisor has seen no nodes together, but these ran members before it started."""
    return {one.ray_node for one in records if isinstance(one, MemberRecord) and one.created_at == -inf}


def _unaccounted(records: Collection[ActorRecord], found: Collection[ActorRecord]) -> str:
    """Stranded voters that are a quorum may be serving beyond a cut, and a clone of one would then make a
    second quorum here. In that case this names those whose disks were not `found` elsewhere."""
    members = [one for one in records if isinstance(one, MemberRecord) and not one.spec.is_replica]
    stranded = [one for one in members if one.is_stranded]
    may_serve = 2 * len(stranded) >= len(members)  # one of the others may be a learner
    return ", ".join(one.name for one in stranded if may_serve and one not in found)


def _heard_nodes(records: Collection[ActorRecord], cluster: ClusterSpec, now: float) -> set[str] | None:
    """The nodes of the members that the leader hears. None if no leader answers."""
    members = [one for one in records if isinstance(one, MemberRecord)]
    if not (leaders := leaders_among(members, now)):
        return None
    seconds = cluster.timing.election_seconds
    return {one.placed_on for one in members if is_heard(one.spec.id, leaders, seconds)}
