"""The sentences for why `locating` has found no node for an actor."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from etcray.protocol.spec import NodePin
from etcray.supervisor.placement.matching import pin_of

OUTDATED: Final = "it is outdated, or of another cluster"
STILL_HEARD: Final = "Ray has lost its node, but the leader still hears from it: its copy is not used"


def only_a_copy(pin: NodePin) -> str:
    return (
        f"its data on {pin.hostname} ({pin.name}) is a copy whose original may be in use, so it waits until "
        "the other members have a leader. Bring back the missing machines. Only if their disks are lost, use "
        "`etcray recover`"
    )


def lacks_volume(home: NodePin, directory: str, *, is_formed: bool) -> str:
    otherwise = (
        "if that is lost, wait for --replace-after or use `etcray member replace`"
        if is_formed
        else "if this cluster has never served, use `etcray down`, and `etcray up` again"
    )
    return f"{home.hostname} ({home.name}) is up, but lacks {directory}. Mount its volume; {otherwise}"


def no_usable_copy(
    home: NodePin, directory: str, nodes: Sequence[dict[str, Any]], problems: Mapping[str, str]
) -> str:
    """`problems` says, by node ID, why the copy there is not used."""
    text = f"no live Ray node has its data, {directory}, which was on {home.hostname} ({home.name})"
    names = {str(node["NodeID"]): pin_of(node).name for node in nodes}
    for node, problem in problems.items():
        if node in names:
            return f"{text}; the copy on {names[node]} is not used: {problem}"
    return text
