"""Decides on which Ray node an actor is created: where it ran before, or where its directory is now."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

from etcray.protocol.spec import ClusterSpec
from etcray.protocol.tuning import Durability
from etcray.supervisor.minimum_state import implied_index, is_heard
from etcray.supervisor.placement.disks import DiskSearch, Inspect, choose_copy
from etcray.supervisor.placement.matching import choose_node, nodes_at, pin_of, suited
from etcray.supervisor.records import ActorRecord, MemberRecord


class SearchingError(LookupError):
    """Not all nodes have answered yet."""


def locate(
    record: ActorRecord,
    others: Collection[ActorRecord],
    cluster: ClusterSpec,
    nodes: Sequence[dict[str, Any]],
    inspect: Inspect,
    now: float,
) -> str:
    """Choose the live node for an actor that has a pin. `others` are all actors. Raises LookupError if the
    actor has to wait."""
    assert record.home is not None, f"{record.name} runs with the supervisor"
    if not record.directory:
        return choose_node(record.home, nodes, record.place)
    living = {str(node["NodeID"]): node for node in nodes}
    if record.placed_on not in living:
        record.placed_on = ""
        is_new = not cluster.formed and not any(
            isinstance(m, MemberRecord) and m.may_have_voted for m in others
        )
        if is_new and not record.has_opened and nodes_at(record.home, nodes):
            found = choose_node(record.home, nodes, record.place)
        else:
            if isinstance(record, MemberRecord) and record.is_drained and nodes_at(record.home, nodes):
                # Its machine is back, which ends the drain. The disk gets the usual timeout to reappear.
                record.is_drained, record.search = False, None
            record.search = record.search or DiskSearch(record.directory, inspect, now)
            try:
                found = _find(record, record.search, others, cluster, nodes, now)
            except LookupError:
                record.gone_since = record.search.since
                raise
        record.move_to(found, pin_of(living[found]), living)
        record.is_at_home = found in nodes_at(record.home, nodes)
    if isinstance(record, MemberRecord):
        members = [one for one in others if isinstance(one, MemberRecord)]
        statuses = [one.status for one in members if one.status is not None]
        unopened = [one for one in members if one.status is None]
        # A member whose directory is still being searched for may start a moment after this one.
        starting = [one.spec.id for one in unopened if one.state.is_alive or not one.state.problem]
        is_checked = not record.is_at_home and cluster.tuning.durability is Durability.SYNCED
        record.index_for_copy = implied_index(record.spec.id, statuses, starting) if is_checked else 0
    record.pin = pin_of(living[record.placed_on])  # an actor that was taken over may have an older pin
    return record.placed_on


def _find(
    record: ActorRecord,
    search: DiskSearch,
    others: Collection[ActorRecord],
    cluster: ClusterSpec,
    nodes: Sequence[dict[str, Any]],
    now: float,
) -> str:
    assert record.home is not None
    home = nodes_at(record.home, nodes)
    found = search.poll([str(node["NodeID"]) for node in nodes], now, home)
    copies = {node: copy for node, copy in found.copies.items() if record.accepts(copy, cluster)}
    refused = search.refusals(now)
    members = [one for one in others if isinstance(one, MemberRecord) and one is not record]
    preferred = _by_preference(nodes, members, cluster)
    chosen = choose_copy(
        copies, home=home, neighbours=record.neighbours, refused=refused, preferred=preferred
    )
    # The copy at home needs no comparison if the spec says which incarnation was the last.
    is_certain = isinstance(record, MemberRecord) and record.minimum.incarnation > 0 and home == [chosen]
    if not found.is_complete and not is_certain:
        raise SearchingError
    if chosen is None and home:
        if found.copies.keys().isdisjoint(home) and _awaits_volume(record, members, home):
            otherwise = (
                "if that is lost, wait for --replace-after or use `etcray member replace`"
                if cluster.formed
                else "if this cluster has never served, use `etcray down`, and `etcray up` again"
            )
            raise LookupError(
                f"{record.home.hostname} ({record.home.name}) is up, but lacks {record.directory}. "
                f"Mount its volume; {otherwise}"
            )
        return choose_node(record.home, nodes, record.place)  # the actor then reports its directory's problem
    if chosen is None:
        names = {str(node["NodeID"]): pin_of(node).name for node in nodes}
        unusable = {
            node: "it is outdated, or of another cluster" for node in found.copies if node not in copies
        }
        why = [
            f"; the copy on {names[n]} is not used: {p}"
            for n, p in (unusable | refused).items()
            if n in names
        ]
        raise LookupError(
            f"no live Ray node has its data, {record.directory}, which was on {record.home.hostname} "
            f"({record.home.name}){''.join(why[:1])}"
        )
    statuses = [one.status for one in members if one.status is not None]
    has_moved = all(pin_of(node) != record.home for node in nodes if node["NodeID"] == chosen)
    if (
        isinstance(record, MemberRecord)
        and has_moved
        and is_heard(record.spec.id, statuses, cluster.timing.election_seconds)
    ):
        raise LookupError("Ray has lost its node, but the leader still hears from it: its copy is not used")
    return chosen


def _awaits_volume(record: ActorRecord, members: Collection[MemberRecord], home: Collection[str]) -> bool:
    """Whether a volume may yet be mounted on the actor's machine, which lacks its directory. An actor that
    may be new waits only if a member of the same machine is missing too. `home` are the machine's nodes."""
    if isinstance(record, MemberRecord) and record.has_had_directory:
        return True
    return any(
        one.gone_since is not None or one.placed_on not in ("", *home)
        for one in members
        if one.home == record.home and one.has_had_directory
    )


def _by_preference(
    nodes: Sequence[dict[str, Any]], members: Collection[MemberRecord], cluster: ClusterSpec
) -> list[str]:
    """Nodes that match `--members-on` first, and then those with the fewest members."""
    load = Counter(member.placed_on for member in members)
    able = {node["NodeID"] for node in suited(nodes, cluster.placement.members_on)}
    return sorted((str(node["NodeID"]) for node in nodes), key=lambda id: (id not in able, load[id], id))
