"""Tells how long a network cut a joined Ray survives.

Two timers end a node that is cut off from the head: the head's health check, and the node's own wait for the
head. Both are set in the environment of `ray start`, which only a task on that node sees.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from etcray.runtime import ray_private, ray_runtime
from etcray.runtime.autoscaler import head_of

ANSWER_SECONDS: Final = 30.0
WORKERS_MAX: Final = 6
"""The most nodes that are asked beside the head."""
BACKOFF_SECONDS: Final = 120.0
"""After a long cut, the head may need this long to connect again, and its checks fail meanwhile."""
MANUAL: Final = 'see "Network cuts" in ray-cluster.md'

_THRESHOLD: Final = "health_check_failure_threshold"
_PERIOD: Final = "health_check_period_ms"
_RECONNECT: Final = "gcs_rpc_server_reconnect_timeout_s"
_DEFAULTS: Final = {_THRESHOLD: 5, _PERIOD: 3000, _RECONNECT: 60}

Settings = Mapping[str, Any]


def note(nodes: Sequence[dict[str, Any]]) -> str:
    """One line about a Ray of several nodes. The first nodes are asked."""
    head = head_of(nodes)
    workers = [node["NodeID"] for node in nodes if node["NodeID"] != head][:WORKERS_MAX]
    tasks = {node: ray_runtime.run_on(node, _reader(), list(_DEFAULTS)) for node in (head, *workers) if node}
    shared, answers = ray_private.system_config(), ray_runtime.outcomes(tasks, ANSWER_SECONDS)
    found = {node: answer | shared for node, answer in answers.items() if isinstance(answer, dict)}
    if head not in found or len(found) < 2:
        return f"cannot tell how long a network cut this Ray survives, as its nodes did not answer; {MANUAL}"
    return describe(found.pop(head), list(found.values()))


def describe(head: Settings, workers: Sequence[Settings]) -> str:
    def value(settings: Settings, name: str) -> float:
        return float(settings.get(name, _DEFAULTS[name]))

    checked = value(head, _THRESHOLD) * value(head, _PERIOD) / 1000
    checked = max(checked - BACKOFF_SECONDS, min(checked, BACKOFF_SECONDS / 2))
    seconds = min(checked, *(value(one, _RECONNECT) for one in workers))
    units = (("days", 86400), ("hours", 3600), ("minutes", 60))
    unit, size = next((one for one in units if seconds >= 2 * one[1]), ("s", 1))
    return f"this Ray survives a network cut of about {seconds / size:.0f} {unit}; {MANUAL}"


def _reader() -> Callable[[list[str]], dict[str, str]]:
    """Ray sends the function by value, so the head needs no etcray."""

    def read(names: list[str]) -> dict[str, str]:
        import os

        return {name: text for name in names if (text := os.environ.get(f"RAY_{name}", "")).isdigit()}

    return read
