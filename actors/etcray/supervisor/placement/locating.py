"""Decides on which Ray node an actor is created: where it ran before, or where its directory is now."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

from etcray.protocol.spec import ClusterSpec
from etcray.supervisor.membership.minimum_state import is_heard
from etcray.supervisor.placement.disks import DiskSearch, choose_copy
from etcray.supervisor.placement.matching import choose_node, nodes_at, pin_of, suited
from etcray.supervisor.watched import Watched, WatchedMember


class SearchingError(LookupError):
    """Not all nodes have answered yet."""


def locate(
    watched: Watched,
    others: Collection[Watched],
    cluster: ClusterSpec,
    nodes: Sequence[dict[str, Any]],
    own_node: str,
    now: float,
) -> str:
    """The ID of one of these live nodes, for an actor with a pin. `others`: all actors. Raises
    LookupError if it has to wait."""
    assert watched.home is not None, f"{watched.name} runs with the supervisor"
    if not watched.directory:
        return choose_node(watched.home, nodes, watched.place)
    living = {str(node["NodeID"]): node for node in nodes}
    if watched.placed_on not in living:
        watched.placed_on = ""
        if not cluster.formed and not watched.has_opened and nodes_at(watched.home, nodes):
            found = choose_node(watched.home, nodes, watched.place)
        else:
            if isinstance(watched, WatchedMember) and watched.is_drained and nodes_at(watched.home, nodes):
                # Its machine is back, which ends the drain. The disk has the usual time to follow.
                watched.is_drained, watched.search = False, None
            watched.search = watched.search or DiskSearch(watched.directory, own_node, now)
            try:
                found = _find(watched, watched.search, others, cluster, nodes, now)
            except LookupError:
                watched.gone_since = watched.search.since
                raise
        watched.move_to(found, pin_of(living[found]), living)
        watched.is_at_home = found in nodes_at(watched.home, nodes)
    watched.pin = pin_of(living[watched.placed_on])  # an actor that was taken over may have an older one
    return watched.placed_on


def _find(
    watched: Watched,
    search: DiskSearch,
    others: Collection[Watched],
    cluster: ClusterSpec,
    nodes: Sequence[dict[str, Any]],
    now: float,
) -> str:
    assert watched.home is not None
    home = nodes_at(watched.home, nodes)
    found = search.look([str(node["NodeID"]) for node in nodes], now, home)
    copies = {node: copy for node, copy in found.copies.items() if watched.accepts(copy, cluster)}
    refused = search.refusals(now)
    members = [one for one in others if isinstance(one, WatchedMember) and one is not watched]
    preferred = _by_preference(nodes, members, cluster)
    chosen = choose_copy(
        copies, home=home, neighbours=watched.neighbours, refused=refused, preferred=preferred
    )
    # The copy at home needs no comparison if the spec says which incarnation was the last.
    is_certain = isinstance(watched, WatchedMember) and watched.minimum.incarnation > 0 and home == [chosen]
    if not found.is_complete and not is_certain:
        raise SearchingError
    if chosen is None and home:
        if found.copies.keys().isdisjoint(home) and _awaits_volume(watched, members):
            raise LookupError(
                f"{watched.home.hostname} ({watched.home.name}) is up, but lacks {watched.directory}. "
                "Mount its volume; if that is lost, wait for --replace-after or use `etcray member replace`"
            )
        return choose_node(watched.home, nodes, watched.place)  # it says what is wrong with its directory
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
            f"no live Ray node has its data, {watched.directory}, which was on {watched.home.hostname} "
            f"({watched.home.name}){''.join(why[:1])}"
        )
    statuses = [one.status for one in members if one.status is not None]
    has_moved = all(pin_of(node) != watched.home for node in nodes if node["NodeID"] == chosen)
    if isinstance(watched, WatchedMember) and has_moved and is_heard(watched.spec.id, statuses):
        raise LookupError("Ray has lost its node, but the leader still hears from it: its copy is not used")
    return chosen


def _awaits_volume(watched: Watched, members: Collection[WatchedMember]) -> bool:
    """Whether a directory that its machine lacks may yet be mounted there. A copy of the history may be new,
    so it goes by the members of that machine."""
    if isinstance(watched, WatchedMember):
        return watched.has_opened or not watched.spec.joining
    return any(
        one.home == watched.home and one.gone_since is not None and _awaits_volume(one, ()) for one in members
    )


def _by_preference(
    nodes: Sequence[dict[str, Any]], members: Collection[WatchedMember], cluster: ClusterSpec
) -> list[str]:
    """Nodes that match `--members-on` first, and then those with the fewest members."""
    load = Counter(member.placed_on for member in members)
    able = {node["NodeID"] for node in suited(nodes, cluster.placement.members_on)}
    return sorted((str(node["NodeID"]) for node in nodes), key=lambda id: (id not in able, load[id], id))
