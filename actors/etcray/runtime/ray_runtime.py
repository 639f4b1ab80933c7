"""Nodes, actors and tasks of the Ray that this process is connected to, as etcray needs them."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum
from typing import Any, Final

from etcray.protocol.spec import RAY_NAMESPACE
from etcray.protocol.status import decode_status
from etcray.support.processes import wait_until_gone

STATUS_SECONDS: Final = 30.0
"""A supervisor that was killed is back well within this."""
STOP_SECONDS: Final = 60.0


def living_nodes() -> list[dict[str, Any]]:
    """Ray's own description of every node that is alive."""
    import ray

    nodes: list[dict[str, Any]] = ray.nodes()  # type: ignore[no-untyped-call]
    return [node for node in nodes if node["Alive"]]


def ending_nodes() -> frozenset[str]:
    """The ids of nodes that are drained or preempted: Ray has been told that they end soon."""
    from ray._private.state import state  # nothing public tells it

    return frozenset(state.get_draining_nodes())


def nodes_from_here() -> list[dict[str, Any]]:
    """As `living_nodes`: that of this process first, the others in a fixed order."""
    here = own_node()
    return sorted(
        living_nodes(),
        key=lambda node: (node["NodeID"] != here, node["NodeManagerHostname"], node["NodeManagerAddress"]),
    )


class Failure(Enum):
    """How a call to an actor can fail."""

    DEAD = 1
    """The actor's process ended, or will never start."""
    UNAVAILABLE = 2
    """It did not answer, but may again in a moment."""
    RAISED = 3
    """Its own code raised."""


def failure_of(error: BaseException) -> Failure:
    """Ray's errors first: a task error has the class of the actor's own exception as well."""
    from ray.exceptions import ActorDiedError, ActorUnschedulableError, RayActorError

    if isinstance(error, ActorDiedError | ActorUnschedulableError):
        return Failure.DEAD
    return Failure.UNAVAILABLE if isinstance(error, RayActorError) else Failure.RAISED


def problem_of(error: BaseException) -> str:
    """What happened, in one line. Ray's own errors begin with it; where an actor's code raised, at a call
    or when it was created, its error is the last line of a traceback."""
    lines = (str(error).strip() or type(error).__name__).splitlines()
    has_raised = failure_of(error) is Failure.RAISED or "creation task" in lines[0]
    return lines[-1] if has_raised else lines[0]


def own_node() -> str:
    """The id of the Ray node of this process."""
    import ray

    return str(ray.get_runtime_context().get_node_id())


def own_address() -> str:
    """That of the Ray node of this process."""
    import ray

    address: str = ray.util.get_node_ip_address()  # type: ignore[no-untyped-call]
    return address


def locator() -> Callable[[object], tuple[int, str]]:
    """A function for `__ray_call__` that gives an actor's process and Ray node. Ray sends it by value, so it
    also runs in an actor of another version."""

    def locate(_actor: object) -> tuple[int, str]:
        import ray

        return os.getpid(), str(ray.get_runtime_context().get_node_id())

    return locate


def has_method(handle: Any, name: str) -> Any:
    """Ask an actor that may be of an older version. Returns a reference to a bool.

    `hasattr` on the handle does not tell: Ray builds a handle from the class in this process. And a call of a
    method that the actor lacks kills the actor."""
    return handle.__ray_call__.remote(lambda actor: hasattr(actor, name))


def call_if_present(name: str) -> Callable[..., bool]:
    """A function for `__ray_call__` that calls this method if the actor has it, and returns whether it did.
    See `has_method`."""

    def call(actor: object, *arguments: object) -> bool:
        if is_present := hasattr(actor, name):
            getattr(actor, name)(*arguments)
        return is_present

    return call


def find_actor(name: str) -> Any:
    """The handle of a named actor of etcray's, or None."""
    import ray

    try:
        return ray.get_actor(name, namespace=RAY_NAMESPACE)
    except ValueError:
        return None


def create_actor(
    actor_class: type[Any], arguments: Sequence[Any], *, name: str, node: str, options: dict[str, Any]
) -> Any:
    """A detached actor that Ray never restarts, on that node and no other, unless the options say otherwise.
    Raises ValueError if Ray still has an actor of that name."""
    import ray

    usual = {"max_restarts": 0, "max_task_retries": 0, "scheduling_strategy": on_node(node)}
    decorator: Any = ray.remote  # its annotations lack several options
    remote = decorator(num_cpus=0, enable_task_events=False, **usual | options)
    configured = remote(actor_class).options(name=name, namespace=RAY_NAMESPACE, lifetime="detached")
    return configured.remote(*arguments)


def end_actor(handle: Any, *, is_kept: bool = False) -> None:
    """End its process, and free its name unless Ray is to keep it, and start it again. Idempotent."""
    import ray

    ray.kill(handle, no_restart=not is_kept)


def wait_for(references: list[Any], seconds: float) -> list[Any]:
    """The answers that have come within so many seconds, without those that were errors."""
    import ray

    if not references:
        return []
    done, _ = ray.wait(references, num_returns=len(references), timeout=seconds)
    answers = []
    for reference in done:
        with suppress(ray.exceptions.RayError):
            answers.append(ray.get(reference))
    return answers


def answer_of(reference: Any) -> Any:
    """Wait for it, as long as it takes; None if the actor has ended."""
    import ray

    try:
        return ray.get(reference)
    except ray.exceptions.RayActorError:
        return None


def stop_cluster(supervisor: Any, is_lost: Callable[[], bool]) -> None:
    """Have the supervisor stop all its actors, and end it. `is_lost`: the connected Ray does not run."""
    if is_lost():
        return
    import ray

    process = 0
    try:
        status = _answer_within(supervisor.status.remote(), STATUS_SECONDS, is_lost)
        process = decode_status(status).supervisor.process_id
        _answer_within(supervisor.stop.remote(), STOP_SECONDS, is_lost)
    except (ray.exceptions.RayError, TimeoutError):
        pass  # Gone already, or beyond help: what follows ends it in any case.
    if not is_lost():
        ray.kill(supervisor, no_restart=True)
    if process:
        wait_until_gone([process], 5.0)


def _answer_within(reference: Any, seconds: float, is_lost: Callable[[], bool]) -> Any:
    """As ray.get, but does not wait for a Ray of our own that is dead. That happens: a signal to a whole
    process group, as service managers send it, ends Ray beside this process."""
    import ray

    deadline = time.monotonic() + seconds
    while not is_lost() and time.monotonic() < deadline:
        done, _ = ray.wait([reference], timeout=0.5)
        if done:
            return ray.get(reference)
    raise TimeoutError


def run_on(node: str, function: Callable[..., Any], *arguments: Any) -> Any:
    """Run a function on a Ray node; the reference to its answer."""
    import ray

    task: Any = ray.remote(function).options(num_cpus=0, max_retries=0, scheduling_strategy=on_node(node))
    return task.remote(*arguments)


def actor_on(node: str, actor_class: type) -> Any:
    """An actor on a Ray node. It ends with its handle."""
    import ray

    actor: Any = ray.remote(actor_class).options(num_cpus=0, scheduling_strategy=on_node(node))
    return actor.remote()


def on_node(node: str, *, or_elsewhere: bool = False) -> Any:
    """Where Ray has to put something, or only should."""
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    return NodeAffinitySchedulingStrategy(node, soft=or_elsewhere)


def actor_names(prefix: str) -> list[str]:
    """The names of etcray's living actors that begin so."""
    import ray

    actors = ray.util.list_named_actors(all_namespaces=True)
    return sorted(
        actor["name"]
        for actor in actors
        if actor["namespace"] == RAY_NAMESPACE and actor["name"].startswith(prefix)
    )
