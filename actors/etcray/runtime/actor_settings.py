"""The Ray settings that etcray's actors need in any Ray cluster.

A worker reads them from its environment when it starts. A Ray started by etcray passes them to all its
workers, and labels its node accordingly. On any other node an actor gets them through a runtime environment,
which adds about a second of CPU to its start. Ray's `--system-config` overrides both.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, Final

from etcray_storage.protocol.limits import KIB, MIB

INLINE_BYTES: Final = 4 * MIB
"""An argument or a reply below this size travels in the call's own message, not through the object store."""
CALL_BYTES_MAX: Final = 128 * MIB
"""The inline limit for all arguments of a call together: twice the largest request to a member."""
UNACKNOWLEDGED_SECONDS: Final = 3
"""A connection is closed when data sent on it is not acknowledged for this long. The next call reconnects."""
IDLE_SECONDS: Final = 8
"""A channel without calls is closed after one to two times this long; see `transport.reachability`. It
exceeds the interval of the pings between members."""

_INLINE: Final = "RAY_max_direct_call_object_size"
_CALL: Final = "RAY_task_rpc_inlined_bytes_limit"
_RAY_DEFAULTS: Final = {_INLINE: 100 * KIB, _CALL: 10 * MIB}

_EVERYWHERE: Final = {
    _INLINE: str(INLINE_BYTES),
    _CALL: str(CALL_BYTES_MAX),
    # gRPC makes this the socket's TCP_USER_TIMEOUT. The peer's kernel acknowledges, so a busy or stopped
    # process keeps its connections. More frequent pings would not do that, and Ray's servers answer more than
    # one a minute with too_many_pings. So a caller that waits long has to send something itself.
    "RAY_grpc_client_keepalive_timeout_ms": str(UNACKNOWLEDGED_SECONDS * 1000),
}

OF_NODE: Final = {
    **_EVERYWHERE,
    # No pings: the short timeout would apply to them, and fail a program's long task on a stalled machine.
    "RAY_grpc_client_keepalive_time_ms": "2000000000",
}
"""The settings for all processes of a node with `NODE_LABELS`."""
NODE_LABELS: Final = {"etcray/actor-settings": "1"}
"""Bump the number when the settings change, because a Ray started by etcray outlives a rolling upgrade."""

OF_ACTOR: Final = {
    **_EVERYWHERE,
    # The short timeout would make an actor give up on a silent head early. It exits with its raylet anyway.
    "RAY_gcs_rpc_server_reconnect_timeout_s": "100000000",
    "RAY_grpc_client_idle_timeout_ms": str(IDLE_SECONDS * 1000),
}


def lacking_on(node: Mapping[str, Any]) -> Mapping[str, str]:
    """The variables that an actor needs in its runtime environment on this node of `ray.nodes()`."""
    return {} if NODE_LABELS.items() <= node.get("Labels", {}).items() else OF_ACTOR


def inline_bytes() -> int:
    """The size from which a reply of this process goes through the object store."""
    return min(int(os.environ.get(name) or default) for name, default in _RAY_DEFAULTS.items())
