"""Finds out whether a node that Ray lists as alive is still there.

A Ray that survives long network cuts also keeps listing a machine that has lost power, and lists a rebooted
one twice. The probe is a TCP connection to the node's raylet. The kernel accepts it, so an overloaded machine
or a stopped process still answers. It runs no task, and so keeps no node from being idle.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from enum import Enum
from typing import Any, Final

from etcray.runtime import ray_private

CONNECT_SECONDS: Final = 2.0
PROBES_MAX: Final = 32
"""The most probes that run at once."""
LOST_SECONDS: Final = 60.0
"""A silent node is given up after this long where `--replace-after` is unknown or off."""

_UNREACHABLE: Final = frozenset({errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.ENETDOWN})

Endpoint = tuple[str, int]
Node = Mapping[str, Any]


class Contact(Enum):
    ANSWERS = 1
    SILENT = 2
    """The node may be cut off, and its actors may still run."""
    ENDED = 3
    """The node's machine is reachable, and no longer runs this raylet."""


def endpoint_of(node: Node) -> Endpoint:
    return node["NodeManagerAddress"], node["NodeManagerPort"]


def answers(endpoint: Endpoint) -> bool:
    return _failure_to_connect(endpoint) is None


def _failure_to_connect(endpoint: Endpoint) -> OSError | None:
    """A problem of this process, such as too many open files, is no evidence against the node."""
    try:
        socket.create_connection(endpoint, CONNECT_SECONDS).close()
    except OSError as error:
        if isinstance(error, TimeoutError | ConnectionRefusedError) or error.errno in _UNREACHABLE:
            return error
    return None


def probe(node: Node, listed: Sequence[Node]) -> Contact:
    """Blocks for a few times `CONNECT_SECONDS` at most. `listed` are all live nodes.

    A firewall can refuse connections too. So a refusal proves the node's end only if another raylet at its
    address answers between two refusals."""
    endpoint = endpoint_of(node)
    beside = [one for one in listed if endpoint_of(one)[0] == endpoint[0] and one["NodeID"] != node["NodeID"]]
    if rivals := [one["NodeID"] for one in beside if endpoint_of(one) == endpoint]:
        started = ray_private.node_start_times(CONNECT_SECONDS)
        if any(started.get(rival, 0) > started.get(node["NodeID"], 0) for rival in rivals):
            return Contact.ENDED
    if (failure := _failure_to_connect(endpoint)) is None:
        return Contact.ANSWERS
    has_ended = (
        isinstance(failure, ConnectionRefusedError)
        and any(answers(endpoint_of(one)) for one in beside)
        and isinstance(_failure_to_connect(endpoint), ConnectionRefusedError)
    )
    return Contact.ENDED if has_ended else Contact.SILENT


def probe_all(listed: Sequence[Node], own_node: str) -> dict[str, Contact]:
    """The result for each node ID. Through Ray Client no node can be probed, and all count as answering."""
    found = {str(node["NodeID"]): Contact.ANSWERS for node in listed}
    others = [] if ray_private.is_client() else [node for node in listed if node["NodeID"] != own_node]
    with ThreadPoolExecutor(PROBES_MAX) as pool:
        found.update(pool.map(lambda node: (node["NodeID"], probe(node, listed)), others))
    return found
