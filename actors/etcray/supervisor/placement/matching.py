"""Matches Ray nodes against pins and placement options, and spreads the members of a new cluster.

The options name nodes by words: a node's name, hostname or address, a label as KEY=VALUE, or a resource. A
node has to match one of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

import msgspec

from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec, MemberSpec, NodePin, Placement
from etcray_storage.errors import QuarantinedError
from etcray_storage.files.file_errors import refusal

ANY: Final = "any"
"""The selector that matches all Ray nodes."""
NO_ZONES: Final[Mapping[NodePin, str]] = MappingProxyType({})


def nodes_at(pin: NodePin, nodes: Sequence[dict[str, Any]]) -> list[str]:
    """The IDs of the Ray nodes on the pinned machine, sorted."""
    here = [
        n for n in nodes if n["NodeManagerHostname"] == pin.hostname and pin.node_name in ("", _own_name(n))
    ]
    exact = [n for n in here if n["NodeManagerAddress"] == pin.address]
    return sorted(str(node["NodeID"]) for node in exact or ([] if pin.is_exact else here))


def choose_node(pin: NodePin, nodes: Sequence[dict[str, Any]], place: int) -> str:
    """The id of a live Ray node on the pinned machine. If several run there, actors take turns by their
    `place`. Raises LookupError if there is none."""
    ids = nodes_at(pin, nodes)
    if not ids:
        named = f", named {pin.node_name}" if pin.node_name else ""
        raise LookupError(f"no live Ray node on {pin.hostname} ({pin.address}{named})")
    return ids[place % len(ids)]


def pin_of(node: dict[str, Any]) -> NodePin:
    """The attributes of a Ray node that survive a restart of Ray."""
    return NodePin(
        hostname=node["NodeManagerHostname"], address=node["NodeManagerAddress"], node_name=_own_name(node)
    )


def pins_of(nodes: Iterable[dict[str, Any]]) -> tuple[NodePin, ...]:
    """The nodes' pins, sorted."""
    return tuple(sorted(map(pin_of, nodes), key=lambda pin: (pin.address, pin.node_name)))


def _own_name(node: dict[str, Any]) -> str:
    """The node's `--node-name`; empty if Ray names it by its address."""
    name = str(node.get("NodeName", ""))
    return "" if name == node["NodeManagerAddress"] else name


def answers_to(node: dict[str, Any], word: str) -> bool:
    """Whether a Ray node has that name, hostname or address, that label (KEY=VALUE), or any of that
    resource."""
    key, has_value, value = word.partition("=")
    if has_value:
        return bool(node.get("Labels", {}).get(key) == value)
    names = (node.get("NodeName"), node["NodeManagerHostname"], node["NodeManagerAddress"])
    return word in names or node.get("Resources", {}).get(word, 0) > 0


def suited(nodes: Iterable[dict[str, Any]], words: Collection[str]) -> list[dict[str, Any]]:
    """The nodes that match one of the selectors; all nodes if there are no selectors."""
    return [node for node in nodes if not words or any(answers_to(node, word) for word in words)]


def choose_homes(
    nodes: Sequence[dict[str, Any]], taken: Sequence[NodePin | None], count: int, placement: Placement
) -> list[NodePin]:
    """Choose machines for `count` more members. Raises LookupError if no node matches."""
    able = suited(nodes, placement.members_on)
    if not able:
        raise LookupError(f"no live Ray node matches {' or '.join(placement.members_on)}")
    zones = {pin_of(node): str(node.get("Labels", {}).get(placement.zone_label, "")) for node in nodes}
    return spread([pin_of(node) for node in able], taken, count, zones)


def spread(
    nodes: Sequence[NodePin],
    taken: Sequence[NodePin | None],
    count: int,
    zones: Mapping[NodePin, str] = NO_ZONES,
) -> list[NodePin]:
    """Place `count` more members, each in the zone and then on the node with the fewest members. Ties go to
    the earlier node. A machine with several Ray nodes counts once for each."""
    assert nodes, "no Ray node is available"
    load = Counter(pin for pin in taken if pin is not None)
    in_zone = Counter(zones[pin] for pin in taken if pin is not None and pin in zones)
    room = Counter(nodes)
    chosen = []
    for _ in range(count):
        place = min(
            dict.fromkeys(nodes), key=lambda node: (in_zone[zones.get(node, "")], load[node] // room[node])
        )
        load[place] += 1
        in_zone[zones.get(place, "")] += 1
        chosen.append(place)
    return chosen


def place_members(new: ClusterSpec, nodes: Sequence[dict[str, Any]], placement: Placement) -> ClusterSpec:
    """Give each member of a new cluster a pin. `nodes` are those of a joined Ray, this one first. Raises
    OptionsError."""
    if not nodes:
        return new
    try:
        pins = choose_homes(nodes, [], len(new.members), placement)
    except LookupError as error:
        raise OptionsError(f"--members-on: {error}") from error
    members = zip(new.members, pins, strict=True)
    return msgspec.structs.replace(
        new, members=tuple(msgspec.structs.replace(member, pin=pin) for member, pin in members)
    )


def check_directory(member: MemberSpec) -> None:
    """Raise QuarantinedError if the directory of a member that had one is missing or empty: the member would
    forget its votes and acknowledgements. Raises another OperatingError if the directory is unreadable."""
    path = Path(member.data_directory)
    try:
        is_there = path.is_dir() and any(path.iterdir())
    except OSError as error:
        raise refusal(path, error) from error
    if not is_there:
        raise QuarantinedError(
            f"the data of {member.name} in {path} is gone. It must not start empty: restore the "
            "directory, or replace the member"
        )
