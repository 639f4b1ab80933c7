"""Asks Ray's head why a cluster's actors have died.

A failed call is not enough to tell. The supervisor sees the end of a local process before Ray does, and sees
nothing while it is dead itself. But the head has a record of each dead actor, worker and node. It has none of
a restarted actor's earlier process, so each supervisor stores its own in the head, with the deaths so far.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from etcray.errors import RayError
from etcray.protocol.spec import RAY_NAMESPACE
from etcray.protocol.status import Death
from etcray.runtime import ray_private, ray_runtime
from etcray.runtime.ray_private import ActorProcess, WorkerExit
from etcray.support.tick_clock import wall_ms

SUPERVISOR: Final = "supervisor"
DEATHS_MAX: Final = 10
ACTORS_MAX: Final = 50
"""How many of the most recently ended actors are looked up. Each takes a call to the head."""
HEAD_SECONDS: Final = 2.0


class Stored(msgspec.Struct, frozen=True):
    job: str
    """The Ray job to which all actors of the cluster belong."""
    supervisor: ActorProcess
    deaths: tuple[Death, ...]


def store(cluster: str, deaths: tuple[Death, ...]) -> None:
    """Record that this process is the supervisor, and has reported `deaths`. Raises Ray's errors and
    MissingNameError."""
    import ray

    context = ray.get_runtime_context()
    own = ActorProcess(SUPERVISOR, context.get_worker_id(), context.get_node_id(), os.getpid(), 0)
    value = msgspec.msgpack.encode(Stored(context.get_job_id(), own, deaths))
    ray_private.put_in_head(_key(cluster), value, HEAD_SECONDS)


def look_up(cluster: str) -> tuple[tuple[Death, ...], tuple[Death, ...]]:
    """The deaths that a supervisor has reported, and the latest deaths as of now. Raises as `store`."""
    import ray

    # This call is the first, because the others have no timeout.
    if not (value := ray_private.get_from_head(_key(cluster), HEAD_SECONDS)):
        return (), ()
    stored = msgspec.msgpack.decode(value, type=Stored)
    ended = ray_private.dead_actors(stored.job, RAY_NAMESPACE, f"{cluster}/")
    nodes = {node["NodeID"]: node for node in ray.nodes()}  # type: ignore[no-untyped-call]
    found = [
        death_of(process, ray_private.worker_exit(process.worker), nodes.get(process.node, {}))
        for process in (*sorted(ended, key=lambda one: one.end_ms)[-ACTORS_MAX:], stored.supervisor)
    ]
    return stored.deaths, latest(stored.deaths, filter(None, found))


def unreported(cluster: str) -> list[Death]:
    """The deaths that no supervisor has reported, to explain why none answers. Empty if the head does not
    tell."""
    import ray

    try:
        reported, current = look_up(cluster)
    except (ray.exceptions.RayError, RayError):
        return []
    return [death for death in current if death not in reported]


def plan_restart(cluster: str) -> None:
    """Tell the next supervisor that this one ends on purpose. Raises as `store`."""
    ray_private.put_in_head(_key(cluster) + b"/planned", b"1", HEAD_SECONDS)


def take_planned_restart(cluster: str) -> bool:
    """Whether the previous supervisor has called `plan_restart`. False if the head does not tell."""
    import ray

    key = _key(cluster) + b"/planned"
    try:
        if is_planned := ray_private.get_from_head(key, HEAD_SECONDS) == b"1":
            ray_private.put_in_head(key, b"0", HEAD_SECONDS)
    except (ray.exceptions.RayError, RayError):
        return False
    return is_planned


def death_of(process: ActorProcess, ended: WorkerExit | None, node: Mapping[str, Any]) -> Death | None:
    """None if the process lives, or if `ray.kill` has ended it, as etcray does to stop an actor."""
    if ended is not None and "ray.kill" in ended.detail:
        return None
    if ended is not None:
        cause = ray_runtime.cause_in(ended.detail)
    elif not node.get("Alive", True):
        cause = f"its Ray node has ended: {node.get('DeathReasonMessage') or 'Ray gives no reason'}"
    else:
        return None
    return Death(
        name=_name_in_status(process.name),
        node=node.get("NodeName", ""),
        process_id=process.process_id,
        time_ms=process.end_ms or (ended and ended.time_ms) or wall_ms(),
        cause=cause,
    )


def latest(known: Iterable[Death], found: Iterable[Death]) -> tuple[Death, ...]:
    """The last death of each actor, oldest first, and at most `DEATHS_MAX`. A known death stays unchanged."""
    unique = {death.process: death for death in (*found, *known)}
    by_name = {death.name: death for death in sorted(unique.values(), key=_order)}
    return tuple(sorted(by_name.values(), key=_order)[-DEATHS_MAX:])


def _name_in_status(name: str) -> str:
    kind, _, key = name.partition("/")
    if kind == "gateway":
        return f"gateway{key}" if key.isdecimal() else f"gateway-{key}"
    return key or kind


def _order(death: Death) -> tuple[int, tuple[str, str, int]]:
    return death.time_ms, death.process


def _key(cluster: str) -> bytes:
    return f"etcray/deaths/{cluster}".encode()
