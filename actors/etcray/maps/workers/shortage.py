"""Says which resource a job or a worker is waiting for."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

PATIENCE_SECONDS: Final = 20.0
"""A wait of this length is reported."""


def reason_for_waiting(ray: Any, needed: Mapping[str, float]) -> str:
    """Why Ray has not started a worker that needs these resources, as a clause for a warning."""
    nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
    free = ray.available_resources()
    lacking = []
    for name, amount in needed.items():
        if all(node.get(name, 0) < amount for node in nodes):
            lacking.append(f"{amount:g} {name}, which no Ray node has")
        elif free.get(name, 0) < amount:
            total = sum(node.get(name, 0) for node in nodes)
            lacking.append(f"{amount:g} {name}, with {free.get(name, 0):g} of the cluster's {total:g} free")
    if lacking:
        return f"waiting for {', and for '.join(lacking)}"
    amounts = " and ".join(f"{amount:g} {name}" for name, amount in needed.items())
    return f"waiting for a process to start, or for one suitable Ray node with {amounts or 'room'} free"
