"""Finds out whether a node that Ray lists as alive is still there.

A Ray that survives long network cuts also keeps listing a machine that has lost power, and lists a rebooted
one twice. The probe is a TCP connection to the node's raylet. The kernel accepts it, so an overloaded machine
or a stopped process still answers. It runs no task, and so keeps no node from being idle.

A node's address may be a name, which vanishes with its machine or pod. Such a node is silent. If only the
resolver fails, the probe goes to the address that the name last had.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from etcray.runtime import ray_private
from etcray.runtime.node_verdict import Contact

CONNECT_SECONDS: Final = 2.0
PROBES_MAX: Final = 32
"""The most probes that run at once."""
NAMES_MAX: Final = 4096
"""The most names whose last address is kept."""

_UNREACHABLE: Final = frozenset({errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.ENETDOWN})
_NO_SUCH_NAME: Final = frozenset({socket.EAI_NONAME, socket.EAI_NODATA})

Endpoint = tuple[str, int]
Node = Mapping[str, Any]

_last_addresses: dict[str, str] = {}
"""By name. Single operations on a dict are atomic."""


def endpoint_of(node: Node) -> Endpoint:
    return node["NodeManagerAddress"], node["NodeManagerPort"]


def answers(endpoint: Endpoint) -> bool:
    return _failure_to_connect(endpoint) is None


def _failure_to_connect(endpoint: Endpoint) -> OSError | None:
    """A problem of this process, such as too many open files, is no evidence against the node."""
    try:
        _connect(*endpoint)
    except socket.gaierror as error:
        return error
    except OSError as error:
        if isinstance(error, TimeoutError | ConnectionRefusedError) or error.errno in _UNREACHABLE:
            return error
    return None


def _connect(host: str, port: int) -> None:
    try:
        with socket.create_connection((host, port), CONNECT_SECONDS) as connection:
            address = connection.getpeername()[0]
    except socket.gaierror as error:
        socket.socket().close()  # raises if the resolver may have failed for lack of a file descriptor
        if error.errno in _NO_SUCH_NAME or (last := _last_addresses.get(host)) is None:
            raise
        socket.create_connection((last, port), CONNECT_SECONDS).close()
    else:
        if len(_last_addresses) >= NAMES_MAX:
            _last_addresses.clear()
        _last_addresses[host] = address


def probe(node: Node, listed: Sequence[Node]) -> Contact:
    """Blocks for a few times `CONNECT_SECONDS` at most, and for the resolver. `listed` are all live nodes.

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
