"""Helpers for the nodes, actors and tasks of the connected Ray."""

from __future__ import annotations

import gc
import logging
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from enum import Enum
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.protocol.spec import RAY_NAMESPACE
from etcray.protocol.status import ClusterStatus, decode_status
from etcray.runtime import actor_settings, ray_directory, ray_private, raylets
from etcray.runtime.actor_classes import portable
from etcray.runtime.client_handles import with_positional_arguments
from etcray.runtime.node_verdict import Contact
from etcray.support.processes import wait_until_gone
from etcray_storage.support.hidden_packages import hidden, hide

STATUS_SECONDS: Final = 30.0
"""A killed supervisor restarts well within this time."""
STOP_SECONDS: Final = 60.0
UPLOAD_SECONDS: Final = 300.0
CAUSE_CHARACTERS_MAX: Final = 300
ACTOR_SHARE: Final = 0.001

_environment: Final[ContextVar[Mapping[str, Any] | None]] = ContextVar("environment", default=None)


@contextmanager
def using(environment: Mapping[str, Any]) -> Iterator[None]:
    """Tasks and actors that this thread starts in the block get this runtime environment."""
    token = _environment.set(environment)
    try:
        yield
    finally:
        _environment.reset(token)


def _in_environment() -> dict[str, Any]:
    environment = _environment.get()
    return {"runtime_env": dict(environment)} if environment else {}


def _in_environment_on(node: str) -> dict[str, Any]:
    """The runtime environment plus the `actor_settings` that the node lacks. The user's variables win."""
    described = next((one for one in living_nodes() if one["NodeID"] == node), {})
    if not (lacking := actor_settings.lacking_on(described)):
        return _in_environment()
    own, inherited = _environment.get() or {}, job_environment().get("env_vars") or {}
    added = {name: value for name, value in lacking.items() if name not in inherited}
    return {"runtime_env": {**own, "env_vars": {**added, **own.get("env_vars", {})}}}


def job_environment() -> dict[str, Any]:
    """The runtime environment that tasks and actors of this process inherit."""
    import ray

    return dict(ray.get_runtime_context().runtime_env)


def environment_of(handle: Any) -> Any:
    """A reference to an actor's runtime environment."""

    def read(_actor: object) -> dict[str, Any]:
        import ray

        return dict(ray.get_runtime_context().runtime_env)

    return handle.__ray_call__.remote(read)


def upload_package(uri: str, data: bytes) -> None:
    """Store a zip file for `py_modules` in the GCS. Ray keeps it for ten minutes, and after that while a job
    or a detached actor refers to it. Raises MissingNameError."""
    import ray

    upload = ray_private.package_uploader()
    if is_client():  # Ray Client's server does not pin packages for a connected client
        ray_private.check_upload(ray.get(run_on(own_node(), upload, uri, data), timeout=UPLOAD_SECONDS))
    else:
        ray_private.check_upload(upload(uri, data))


def is_client() -> bool:
    """Whether this process is connected through Ray Client, and so is on no Ray node."""
    return ray_private.is_client()


def connection() -> tuple[str, str]:
    """The address of the connected Ray, and an ID that changes with each `ray.init`. Sends nothing."""
    from ray.runtime_context import get_runtime_context  # `ray.get_runtime_context` would connect

    if is_client():
        address, connection_id = ray_private.client_connection()
        return f"ray://{address}", connection_id
    context = get_runtime_context()
    return str(context.gcs_address), str(context.get_worker_id())


def living_nodes() -> list[dict[str, Any]]:
    """Ray's own description of every node that is alive."""
    import ray

    nodes: list[dict[str, Any]] = ray.nodes()  # type: ignore[no-untyped-call]
    return [node for node in nodes if node["Alive"]]


def probed_nodes(contact: Contact = Contact.ANSWERS) -> list[dict[str, Any]]:
    """The live nodes whose probe has this result. A task for a node that does not answer may never end."""
    nodes = living_nodes()
    found = raylets.probe_all(nodes, own_node())
    return [node for node in nodes if found[node["NodeID"]] is contact]


def nodes_from_here() -> list[dict[str, Any]]:
    """The nodes that answer: this process's node first, then the others in a fixed order."""
    here = own_node()
    return sorted(
        probed_nodes(),
        key=lambda node: (node["NodeID"] != here, node["NodeManagerHostname"], node["NodeManagerAddress"]),
    )


class Failure(Enum):
    """How a call to an actor can fail."""

    DEAD = 1
    """The actor's process ended, or will never start."""
    UNAVAILABLE = 2
    """The actor is temporarily unreachable."""
    RAISED = 3
    """The actor's code raised an exception."""


def failure_of(error: BaseException) -> Failure:
    """Checks Ray's errors first, because a task error is also an instance of the actor's exception class."""
    from ray.exceptions import ActorDiedError, ActorUnschedulableError, OutOfMemoryError, RayActorError

    if isinstance(error, ActorDiedError | ActorUnschedulableError | OutOfMemoryError):
        return Failure.DEAD
    return Failure.UNAVAILABLE if isinstance(error, RayActorError) else Failure.RAISED


def unavailable(problem: str) -> Exception:
    """The error of a call that does not reach its actor."""
    from ray.exceptions import ActorUnavailableError

    return ActorUnavailableError(problem, None)


def ignoring_ray_errors() -> suppress:
    """For calls to a head that may be unreachable, if the caller tries again later."""
    from ray.exceptions import RayError

    return suppress(RayError)


def problem_of(error: BaseException) -> str:
    """A one-line summary: the cause in an error of Ray, or the last line of the traceback if the actor
    raised in a method or in its constructor."""
    lines = (str(error).strip() or type(error).__name__).splitlines()
    has_raised = failure_of(error) is Failure.RAISED or "creation task" in lines[0]
    return lines[-1] if has_raised else cause_in("\n".join(lines))


def cause_in(report: str) -> str:
    """Shorten Ray's report of a death to one line. The rest of an out-of-memory report lists the command
    lines of other programs, which may hold secrets."""
    if "running low on memory" in report:
        sizes = re.search(r"([\d.]+)GB(?: used)? / ([\d.]+)GB", report)
        usage = f"used {sizes[1]} of {sizes[2]} GiB" if sizes else "was low on memory"
        return f"Ray's memory monitor killed it, because its node {usage}"
    if "connection error code" in report:
        return "its process ended abruptly, as after a crash, or a SIGKILL from a user or the kernel"
    # Indented lines identify the actor, and the cause follows them if Ray knows it.
    cause = re.split(r"(?:\n\t.*)+", report, maxsplit=1)[-1].strip() or report
    return cause.strip().partition("\n")[0][:CAUSE_CHARACTERS_MAX]


def start_problem(error: BaseException) -> str:
    """The one-line cause, if a task or actor failed because of its node's software. Empty for other failures,
    such as a kill or a lost node."""
    from ray.exceptions import RayTaskError, RuntimeEnvSetupError

    lines = [line.strip() for line in re.sub(r"\x1b\[\d+m", "", str(error)).splitlines() if line.strip()]
    if isinstance(error, RuntimeEnvSetupError):
        causes = [line for line in lines if line.startswith("ERROR: ")] or lines  # pip's error lines
        return f"Ray cannot set up its runtime environment: {causes[-1]}"
    has_raised = isinstance(error, RayTaskError) or getattr(error, "actor_init_failed", False)
    return lines[-1] if has_raised or (lines and "creation task" in lines[0]) else ""


def node_in(error: BaseException) -> str:
    """The node address in an error of Ray, or an empty string."""
    found = re.search(r"\bip(?:=|: )([0-9a-fA-F.:]+)", str(error))
    return found[1] if found else ""


def own_node() -> str:
    """The id of the Ray node of this process."""
    import ray

    return str(ray.get_runtime_context().get_node_id())


def own_actor_name() -> str:
    """Return this actor's name; empty outside a named actor."""
    import ray

    context = ray.get_runtime_context()
    return "" if is_client() or not context.get_actor_id() else context.get_actor_name() or ""


def own_actor_id() -> str:
    import ray

    return str(ray.get_runtime_context().get_actor_id())


def own_address() -> str:
    """The IP address of this process's Ray node."""
    import ray

    address: str = ray.util.get_node_ip_address()  # type: ignore[no-untyped-call]
    return address


def locator() -> Callable[[object], tuple[int, str, str, bytes]]:
    """A function for `__ray_call__` that gives an actor's process, Ray node, version of etcray and settings.
    Ray sends it by value, so it also runs in an actor of another version."""

    def locate(actor: Any) -> tuple[int, str, str, bytes]:
        import ray

        node = str(ray.get_runtime_context().get_node_id())
        return os.getpid(), node, actor.version, actor.fixed_settings

    return locate


def find_actor(name: str) -> Any:
    """The handle of a named actor of etcray's, or None."""
    import ray

    # Ray logs a traceback if the actor's class is of a release that is too old; see `actor_classes`.
    loader = logging.getLogger(ray_private.CLASS_LOADER_LOGGER)
    loader.disabled = True
    try:
        handle = ray.get_actor(name, namespace=RAY_NAMESPACE)
    except ValueError:
        return None
    finally:
        loader.disabled = False
    return with_positional_arguments(handle) if is_client() else handle


def create_actor(
    actor_class: type[Any], arguments: Sequence[Any], *, name: str, node: str, options: dict[str, Any]
) -> Any:
    """Create a detached actor that is pinned to `node` and never restarted, unless `options` override that.
    Raises ValueError if Ray still has an actor of that name."""
    import ray

    usual = {"max_restarts": 0, "max_task_retries": 0, "scheduling_strategy": on_node(node)}
    decorator: Any = ray.remote  # its annotations lack several options
    remote = decorator(num_cpus=0, enable_task_events=False, **usual | _in_environment_on(node) | options)
    configured = remote(portable(actor_class, prepare_actor_process)).options(
        name=name, namespace=RAY_NAMESPACE, lifetime="detached"
    )
    return configured.remote(*arguments)


def past_other_nodes() -> dict[str, Any]:
    """Options with which an actor's creation involves only this node and its own. Ray hands an actor that
    requests no resource to a random node first, and waits for that even if it is gone."""
    with suppress(ray_private.MissingNameError):
        return {"resources": {ray_private.implicit_resource("etcray"): ACTOR_SHARE}}
    return {}


def prepare_actor_process(actor_class: type[Any]) -> None:
    """Keep a new actor's process small, and its Ray node's files in place. `portable` classes, also of other
    versions, call this by its name."""
    import ray

    # In the process that creates the actor, Ray also makes an instance, of a subclass with `remote`.
    if ray.is_initialized() and not hasattr(actor_class, "remote"):
        gc.freeze()  # the collections during further imports need not look at Ray's modules
        hide("numpy", "pandas")
        omit_library_serializers()
        with suppress(AttributeError):  # this Ray does not tell its directory
            ray_directory.protect_session(Path(ray_private.logs_finder()()).parent)


def omit_library_serializers() -> None:
    """Keep Ray from importing three libraries in order to register serializers for their types. Only for a
    process that runs no user's code, once it is connected and before it sends or receives a value."""
    import ray

    with hidden("pydantic", "starlette", "pyarrow"):
        ray.util.deregister_serializer(object)  # has no other effect than to set up the serializers


def end_actor(handle: Any, *, is_kept: bool = False) -> None:
    """Kill the actor and free its name. With `is_kept`, Ray keeps the name and restarts it. Idempotent."""
    import ray

    ray.kill(handle, no_restart=not is_kept)


def wait_for(references: list[Any], seconds: float) -> list[Any]:
    """The results that arrive within `seconds`. Errors are left out."""
    import ray

    if not references:
        return []
    done, _ = ray.wait(references, num_returns=len(references), timeout=seconds)
    answers = []
    for reference in done:
        with suppress(ray.exceptions.RayError):
            answers.append(ray.get(reference))
    return answers


def outcomes(references: Mapping[str, Any], seconds: float) -> dict[str, Any]:
    """The results and errors that arrive within `seconds`, under the keys of `references`."""
    import ray

    waiting = list(references.values())
    done = ray.wait(waiting, num_returns=len(waiting), timeout=seconds)[0] if waiting else []
    found = {}
    for key, reference in references.items():
        if reference in done:
            try:
                found[key] = ray.get(reference)
            except ray.exceptions.RayError as error:
                found[key] = error
    return found


def cancel(task: Any) -> None:
    """Raise KeyboardInterrupt in a task, so that it can clean up."""
    import ray

    ray.cancel(task)


def answer_of(reference: Any) -> Any:
    """Wait for the result without a timeout. Returns None if the actor has died."""
    import ray

    try:
        return ray.get(reference)
    except (ray.exceptions.RayActorError, ray.exceptions.OutOfMemoryError):
        return None


def stop_cluster(
    supervisor: Any,
    is_lost: Callable[[], bool],
    prepare: Callable[[Callable[[], ClusterStatus]], None] | None = None,
) -> None:
    """Have the supervisor stop all its actors, and end it. `is_lost` tells whether the connected Ray is dead.
    `prepare` is called first, with a function that returns the cluster's status."""
    if is_lost():
        return
    import ray

    def status() -> ClusterStatus:
        return decode_status(_answer_within(supervisor.status.remote(), STATUS_SECONDS, is_lost))

    process = 0
    try:
        with suppress(msgspec.ValidationError):  # the status of the first release has other fields
            process = status().supervisor.process_id
            if prepare is not None:
                prepare(status)
        _answer_within(supervisor.stop.remote(), STOP_SECONDS, is_lost)
    except (ray.exceptions.RayError, TimeoutError):
        pass  # The supervisor is dead or stuck. It is killed below in either case.
    if not is_lost():
        ray.kill(supervisor, no_restart=True)
    if process:
        wait_until_gone([process], 5.0)


def _answer_within(reference: Any, seconds: float, is_lost: Callable[[], bool]) -> Any:
    """Like `ray.get`, but stops waiting if an own Ray has died. That happens when a service manager signals
    the whole process group, which includes Ray."""
    import ray

    deadline = time.monotonic() + seconds
    while not is_lost() and time.monotonic() < deadline:
        done, _ = ray.wait([reference], timeout=0.5)
        if done:
            return ray.get(reference)
    raise TimeoutError


def run_on(node: str, function: Callable[..., Any], *arguments: Any, is_last: bool = False) -> Any:
    """Run a function on a Ray node and return its ObjectRef. With `is_last`, the worker exits afterwards."""
    import ray

    decorator: Any = ray.remote
    task = decorator(max_calls=int(is_last), num_cpus=0, max_retries=0)(function)
    return task.options(scheduling_strategy=on_node(node), **_in_environment()).remote(*arguments)


def actor_on(node: str, actor_class: type) -> Any:
    """Create an actor on a Ray node. It exits when its handle is dropped."""
    import ray

    actor: Any = ray.remote(actor_class)
    options = _in_environment() | past_other_nodes()
    return actor.options(num_cpus=0, scheduling_strategy=on_node(node), **options).remote()


def on_node(node: str, *, or_elsewhere: bool = False) -> Any:
    """A node-affinity scheduling strategy, which is soft if `or_elsewhere`."""
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    return NodeAffinitySchedulingStrategy(node, soft=or_elsewhere)


def actor_names(prefix: str) -> list[str]:
    """The names of etcray's live actors that start with `prefix`."""
    import ray

    actors = ray.util.list_named_actors(all_namespaces=True)
    return sorted(
        actor["name"]
        for actor in actors
        if actor["namespace"] == RAY_NAMESPACE and actor["name"].startswith(prefix)
    )
