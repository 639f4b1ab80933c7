"""All uses of Ray's private names. No other module may use one.

A newer Ray may lack any of them. Each function says what happens then: it falls back to something public,
does without an optimisation, or raises `MissingNameError`, which names the remedy. That error must disable
only the feature that needs the name.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import reduce
from importlib import import_module
from typing import Any, Final, NamedTuple

from etcray.errors import RayError

RAY_NEWEST_TESTED: Final = "2.61"
HEAD_RESOURCE: Final = "node:__internal_head__"
"""If Ray renames this resource, neither the head nor an autoscaler is detected."""
CLASS_LOADER_LOGGER: Final = "ray._private.function_manager"
"""If Ray renames it, finding an actor of an old release prints a traceback."""

_CONSTANTS: Final = "ray._private.ray_constants"
_SERVICES: Final = "ray._private.services"
_NODE: Final = "ray._private.node:Node"
_CLIENTS: Final = "ray.util.client:ray"
_ABSENCES: Final = "find the actors of a node that is gone"
_AGENT_PORTS: Final = (
    "METRICS_AGENT_PORT_NAME",
    "METRICS_EXPORT_PORT_NAME",
    "DASHBOARD_AGENT_LISTEN_PORT_NAME",
)


class MissingNameError(RayError):
    """The installed Ray lacks a private name for which there is no fallback."""


def _find(path: str) -> Any:
    """Resolve `MODULE` or `MODULE:ATTRIBUTE.ATTRIBUTE`. Returns None if Ray lacks it."""
    module, _, attributes = path.partition(":")
    try:
        return reduce(getattr, filter(None, attributes.split(".")), import_module(module))
    except (ImportError, AttributeError):
        return None


def _missing(path: str, purpose: str, remedy: str = "") -> MissingNameError:
    return MissingNameError(
        f"Ray {_find('ray:__version__')} has no {path.replace(':', '.')}, which etcray needs to {purpose}. "
        f"{f'{remedy}; or install' if remedy else 'Install'} a newer etcray, or Ray {RAY_NEWEST_TESTED}"
    )


def _need(path: str, purpose: str) -> Any:
    if (found := _find(path)) is None:
        raise _missing(path, purpose)
    return found


@contextmanager
def _replaced(owner: Any, name: str, value: Any) -> Iterator[None]:
    before = getattr(owner, name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        setattr(owner, name, before)


# --- connecting -------------------------------------------------------------------------------


def reload_settings(needed: Mapping[str, str] | None = None) -> None:
    """Make this process read Ray's settings from the environment again. Only while it is disconnected.

    If Ray lacks the private names, nothing is reloaded. That is an error if there are `needed` variables."""
    paths = "ray._raylet:Config.initialize", "ray._raylet:AuthenticationTokenLoader.reset_cache"
    loader = "ray._raylet:AuthenticationTokenLoader.instance"
    if lost := next((path for path in (*paths, loader) if _find(path) is None), None):
        if needed:
            variables = " and ".join(f"{name}={value}" for name, value in needed.items())
            raise _missing(lost, "change Ray's authentication", f"Set {variables} before the program starts")
        return
    _find(paths[0])("")
    _find(loader)().reset_cache()


@contextmanager
def on_loopback(*, is_needed: bool) -> Iterator[None]:
    """Make `ray.init` keep a loopback address. On Linux it would substitute the machine's external one.

    If Ray lacks the private name, this raises if `is_needed`, unless the user has set Ray's variable."""
    variable = "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"
    with _constant_off("ENABLE_RAY_CLUSTER", variable, is_needed, "keep its own Ray on loopback"):
        yield


@contextmanager
def without_uv_upload() -> Iterator[None]:
    """Under `uv run`, Ray would upload the working directory, which may hold the cluster's data and keys, and
    start each worker through uv. This disables both, unless the user has set Ray's variable.

    If Ray lacks the private name, this raises under `uv run`."""
    name, is_under_uv = "RAY_ENABLE_UV_RUN_RUNTIME_ENV", "UV_RUN_RECURSION_DEPTH" in os.environ
    with ExitStack() as stack:
        if name not in os.environ:
            stack.enter_context(_constant_off(name, name, is_under_uv, "keep the working directory private"))
        yield


@contextmanager
def _constant_off(name: str, variable: str, is_needed: bool, purpose: str) -> Iterator[None]:
    """Temporarily set to False a constant that Ray reads from `variable` at import."""
    with ExitStack() as stack:
        if _find(f"{_CONSTANTS}:{name}") is not None:
            stack.enter_context(_replaced(_find(_CONSTANTS), name, False))
        elif is_needed and variable not in os.environ:
            raise _missing(f"{_CONSTANTS}:{name}", purpose, f"Set {variable}=0 before the program starts")
        yield


def has_token_authentication() -> bool:
    """Valid only while connected. Falls back to RAY_AUTH_MODE."""
    if is_enabled := _find("ray._private.authentication.authentication_utils:is_token_auth_enabled"):
        return bool(is_enabled())
    return os.environ.get("RAY_AUTH_MODE", "").lower() == "token"


def is_client() -> bool:
    """Whether this process is connected through Ray Client, and so is on no Ray node. Falls back to the
    client's own state, which is false while it reconnects; if that is missing too, the result is False."""
    ask = _find("ray._private.client_mode_hook:client_mode_should_convert") or _find(
        f"{_CLIENTS}.is_connected"
    )
    return ask is not None and bool(ask())


def client_connection() -> tuple[str, str]:
    """HOST:PORT of Ray Client's server, and the ID of the connection. Raises MissingNameError."""
    purpose = "work through Ray Client"
    context = _need(f"{_CLIENTS}.get_context", purpose)()
    try:
        return str(context.client_worker._conn_str), str(context.client_worker._client_id)
    except AttributeError as error:
        raise _missing(f"{error.name} in its client", purpose, "Run this on a node of the cluster") from error


# --- starting an own Ray ----------------------------------------------------------------------


def directory_options(temporary: str, objects: str | None) -> dict[str, str]:
    """The `ray.init` keywords for its temporary directory and, if given, its object store. If Ray drops one,
    `ray.init` fails with an error that names it."""
    return {"_temp_dir": temporary} | ({"_plasma_directory": objects} if objects else {})


def lacks_dashboard_packages() -> bool:
    """Returns False if Ray lacks the module that imports the packages. Ray then reports missing ones
    itself."""
    module = "ray.dashboard.optional_deps"
    try:
        import_module(module)
    except ImportError as error:
        is_unknown = isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}.")
        return not is_unknown
    return False


@contextmanager
def worker_starts(*, prestarted_max: int, concurrent_min: int) -> Iterator[None]:
    """Set how many workers a new node prestarts, and how many may start at once. Ray derives both from
    `num_cpus`, which must stay at the machine's count for the program's own tasks. If Ray lacks the private
    name, both are one per core."""
    start_process = _find(f"{_SERVICES}:start_ray_process")

    def limited(word: str) -> str:
        flag, _, count = word.partition("=")
        if flag == "--num_prestart_python_workers":
            return f"{flag}={min(int(count), prestarted_max)}"
        if flag == "--maximum_startup_concurrency":
            return f"{flag}={max(int(count), concurrent_min)}"
        return word

    def start(command: list[str], *arguments: Any, **options: Any) -> Any:
        return start_process([limited(word) for word in command], *arguments, **options)

    with ExitStack() as stack:
        if start_process is not None:
            stack.enter_context(_replaced(_find(_SERVICES), "start_ray_process", start))
        yield


@contextmanager
def with_dashboard_variables(variables: Mapping[str, str]) -> Iterator[None]:
    """Give these environment variables to the dashboard server, and to no other process of Ray. Raises
    MissingNameError."""
    purpose = "keep the dashboard from contacting cloud providers"
    start_process = _need(f"{_SERVICES}:start_ray_process", purpose)
    dashboard = _need(f"{_CONSTANTS}:PROCESS_TYPE_DASHBOARD", purpose)

    def start(command: list[str], process_type: str, *arguments: Any, **options: Any) -> Any:
        if process_type == dashboard:
            options["env_updates"] = {**(options.get("env_updates") or {}), **variables}
        return start_process(command, process_type, *arguments, **options)

    with _replaced(_find(_SERVICES), "start_ray_process", start):
        yield


@contextmanager
def without_helpers() -> Iterator[None]:
    """Start Ray without the autoscaler, the log monitor and the dashboard server. `ray start` has flags for
    the first two, `ray.init` has none. Each is a Python process; it still starts if Ray lacks the private
    method that starts it."""

    def start_nothing(self: Any, *_arguments: Any, **_options: Any) -> None:
        self._webui_url = ""

    with ExitStack() as stack:
        for name in ("start_monitor", "start_log_monitor", "start_api_server"):
            if _find(f"{_NODE}.{name}") is not None:
                stack.enter_context(_replaced(_find(_NODE), name, start_nothing))
        yield


@contextmanager
def with_stand_in_agents(command_for: Callable[[str | None], list[str]]) -> Iterator[None]:
    """Start a node with other programs in place of its two agents. `command_for` gets the file for the port
    of the runtime env agent, or None for the dashboard agent.

    A node waits for the port files; the dashboard agent's are written here with -1, as that agent does when
    the dashboard's packages are not installed. If Ray lacks one of the private names, the real agents
    start."""
    builder = "_build_python_executable_command_memory_profileable"
    in_core = ("persist_port", "get_port_filename", "RUNTIME_ENV_AGENT_PORT_NAME", *_AGENT_PORTS)
    found = [_find(f"{_NODE}.start_raylet"), _find(f"{_SERVICES}:{builder}")]
    found += [_find(f"ray._raylet:{name}") for name in in_core]
    if any(one is None for one in found):
        yield
        return
    start_node, command_of, persist_port, port_file_name, environments_port, *dashboard_ports = found
    port_files: dict[str, str | None] = {}

    def start(self: Any, *arguments: Any, **options: Any) -> None:
        session, node = getattr(self, "_session_dir", None), getattr(self, "_node_id", None)
        port_files.clear()
        if session and node:
            for port in dashboard_ports:
                persist_port(session, node, port, -1)
            port_files["dashboard_agent"] = None
            port_files["runtime_env_agent"] = os.path.join(session, port_file_name(node, environments_port))
        start_node(self, *arguments, **options)

    def command(component: str, *arguments: Any, **options: Any) -> Any:
        if component in port_files:
            return command_for(port_files[component])
        return command_of(component, *arguments, **options)

    with _replaced(_find(_NODE), "start_raylet", start), _replaced(_find(_SERVICES), builder, command):
        yield


# --- the cluster ------------------------------------------------------------------------------


def package_uploader() -> Callable[[str, bytes], str]:
    """A function that stores a zip file in the GCS; Ray's public API uploads only in `ray.init`. It returns
    the private name that Ray lacks, for `check_upload`, or an empty string. Ray can send it to a node without
    etcray."""

    def upload(uri: str, data: bytes) -> str:
        from importlib import import_module

        module = "ray._private.runtime_env.packaging"
        try:
            packaging = import_module(module)
            pin, exists = packaging.pin_runtime_env_uri, packaging.package_exists
            store = packaging.upload_package_to_gcs
        except ImportError:
            return module
        except AttributeError as error:
            return f"{module}.{error.name}"
        pin(uri)
        if not exists(uri):
            store(uri, data)
        return ""

    return upload


def check_upload(lacking: str) -> None:
    """Raises MissingNameError."""
    if lacking:
        raise _missing(lacking, "ship itself to the nodes", "Install etcray on all nodes")


def logs_finder() -> Callable[[], str]:
    """A function that gives the log directory of its Ray node. Ray can send it to a node without etcray.
    Falls back to the public names of newer versions."""

    def find() -> str:
        import os
        from importlib import import_module

        try:
            return str(import_module("ray._private.worker").global_worker.node.get_logs_dir_path())
        except (ImportError, AttributeError):
            context = import_module("ray").get_runtime_context()
            return os.path.join(context.get_temp_dir(), context.get_session_name(), "logs")

    return find


def draining_nodes() -> frozenset[str]:
    """The ids of nodes that are drained or preempted. Raises MissingNameError."""
    purpose = "move leaders and members off a draining node before it ends"
    return frozenset(_need("ray._private.state:state.get_draining_nodes", purpose)())


def live_actors() -> list[tuple[str, str]]:
    """The node id and the name (often empty) of every live actor. Raises MissingNameError."""
    actor_table = _need("ray._private.state:state.actor_table", "stop the gateways of idle nodes")
    actors = actor_table(None, actor_state_name="ALIVE").values()
    return [(actor["Address"]["NodeID"], actor["Name"]) for actor in actors]


def actor_id(handle: Any) -> str:
    """Raises MissingNameError."""
    if (found := getattr(handle, "_actor_id", None)) is None:
        raise _missing("ray.actor:ActorHandle._actor_id", _ABSENCES)
    return str(found.hex())


def process_of_actor(handle: Any) -> tuple[str, int]:
    """The node on which the head believes the actor to run, and its process ID. The node is empty if it has
    no process. Raises MissingNameError."""
    actor = _need("ray._private.state:state.actor_table", _ABSENCES)(actor_id(handle))
    return (str(actor["Address"]["NodeID"]), int(actor["Pid"])) if actor.get("State") == "ALIVE" else ("", 0)


def node_start_times(seconds: float) -> dict[str, int]:
    """When each node started, in milliseconds. Empty if Ray lacks the private name, or the head is silent."""
    if (read := _find(f"{_HEAD_CLIENT}.get_all_node_info")) is not None:
        with suppress(_find("ray.exceptions:RayError")):
            return {node.node_id.hex(): node.start_time_ms for node in read(timeout=seconds).values()}
    return {}


def system_config() -> dict[str, Any]:
    """The head's `--system-config`. Falls back to an empty one."""
    read = _find("ray._private.state:state.get_system_config")
    return {} if read is None else dict(read())


def node_usage(seconds: float) -> dict[str, tuple[float, bool]]:
    """For each node id, excluding draining nodes: its idle seconds according to the autoscaler, and whether
    any of its resources is in use. Raises MissingNameError."""
    purpose, messages = "stop the gateways of idle nodes", "ray.core.generated.autoscaler_pb2"
    reply_class, *live = (
        _need(f"{messages}:{name}", purpose) for name in ("GetClusterStatusReply", "RUNNING", "IDLE")
    )
    get_status = _need("ray._private.worker:global_worker.gcs_client.get_cluster_status", purpose)
    return {
        node.node_id.hex(): (
            node.idle_duration_ms / 1000,
            any(
                node.available_resources.get(name, 0.0) < total
                for name, total in node.total_resources.items()
            ),
        )
        for node in reply_class.FromString(get_status(seconds)).cluster_resource_state.node_states
        if node.status in live
    }


def implicit_resource(name: str) -> str:
    """A resource of which every node has one unit without declaring it. Raises MissingNameError."""
    return f"{_need('ray._raylet:IMPLICIT_RESOURCE_PREFIX', 'request nodes from the autoscaler')}{name}"


# --- deaths -----------------------------------------------------------------------------------

_DEATHS: Final = "report why an actor has died"
_HEAD_CLIENT: Final = "ray._private.worker:global_worker.gcs_client"


class ActorProcess(NamedTuple):
    name: str
    worker: str
    node: str
    process_id: int
    end_ms: int


class WorkerExit(NamedTuple):
    time_ms: int
    detail: str


def _head_table(method: str, message: str) -> tuple[Any, Any]:
    """A function that reads encoded records from the head, and one that decodes a record."""
    decode = _need(f"ray.core.generated.gcs_pb2:{message}.FromString", _DEATHS)
    _need(f"ray._raylet:GlobalStateAccessor.{method}", _DEATHS)
    return getattr(_need("ray._private.state:state._connect_and_get_accessor", _DEATHS)(), method), decode


def dead_actors(job: str, namespace: str, prefix: str) -> list[ActorProcess]:
    """The job's dead actors that had a process, and a name with the prefix, which is removed. Raises
    MissingNameError."""
    read, decode = _head_table("get_actor_table", "ActorTableData")
    return [
        ActorProcess(
            actor.name.removeprefix(prefix),
            actor.address.worker_id.hex(),
            actor.address.node_id.hex(),
            actor.pid,
            actor.end_time,
        )
        for actor in map(decode, read(_need("ray:JobID", _DEATHS)(bytes.fromhex(job)), "DEAD"))
        if actor.ray_namespace == namespace and actor.name.startswith(prefix) and actor.address.worker_id
    ]


def worker_exit(worker: str) -> WorkerExit | None:
    """None if the worker's raylet has reported no exit. Raises MissingNameError."""
    read, decode = _head_table("get_worker_info", "WorkerTableData")
    found = decode(read(_need("ray:WorkerID", _DEATHS)(bytes.fromhex(worker))) or b"")
    return WorkerExit(found.end_time_ms, found.exit_detail) if found.exit_detail else None


def get_from_head(key: bytes, seconds: float) -> bytes:
    """Unlike `head_store`, this has a timeout. Empty for a missing key. Raises MissingNameError."""
    return _need(f"{_HEAD_CLIENT}.internal_kv_get", _DEATHS)(key, None, seconds) or b""


def put_in_head(key: bytes, value: bytes, seconds: float) -> None:
    """Raises MissingNameError."""
    _need(f"{_HEAD_CLIENT}.internal_kv_put", _DEATHS)(key, value, True, None, seconds)


# --- users' functions -------------------------------------------------------------------------


def _pickling() -> Any:
    """Ray's copy of cloudpickle, if it is loaded and tracks classes. Without it, pickled values find their
    classes only by name."""
    module = sys.modules.get("ray.cloudpickle.cloudpickle")
    names = ("_DYNAMIC_CLASS_TRACKER_BY_ID", "_DYNAMIC_CLASS_TRACKER_BY_CLASS", "_DYNAMIC_CLASS_TRACKER_LOCK")
    return module if all(hasattr(module, name) for name in (*names, "_get_or_create_tracker_id")) else None


def tracked_classes() -> dict[str, Any]:
    """The classes that Ray has sent or received by value, by their ids, oldest first."""
    if (pickling := _pickling()) is None:
        return {}
    with pickling._DYNAMIC_CLASS_TRACKER_LOCK:
        return dict(pickling._DYNAMIC_CLASS_TRACKER_BY_ID.items())


def class_id(kind: type, *, create: bool) -> str:
    """The class's id in `tracked_classes`, the same in every process that Ray sends it to. Empty if it has
    none."""
    if (pickling := _pickling()) is None:
        return ""
    known = pickling._DYNAMIC_CLASS_TRACKER_BY_CLASS
    return str(pickling._get_or_create_tracker_id(kind) if create else known.get(kind, ""))


def is_actor_handle(thing: object) -> bool:
    return isinstance(thing, getattr(sys.modules.get("ray.actor"), "ActorHandle", ()))


def is_reference(thing: object) -> bool:
    """Whether `thing` refers to an object or an actor of a Ray cluster, also through Ray Client."""
    return (
        isinstance(thing, getattr(sys.modules.get("ray"), "ObjectRef", ()))
        or is_actor_handle(thing)
        or type(thing).__module__.startswith("ray.util.client.")
    )


def pickler_class() -> Any:
    """Ray's pickler, which has the serializers that were registered with Ray. Raises MissingNameError."""
    return _need("ray.cloudpickle:CloudPickler", "send the items of a job")


def message_pack() -> Any:
    """Return Ray's serializer of a value's outer lists and dictionaries. If Ray lacks it, the result is None,
    and items are pickled whole."""
    return _find("ray._raylet:MessagePackSerializer")


def undecorated(thing: Any) -> Any:
    """The function or class under `@ray.remote`; None for anything else. Raises MissingNameError."""
    for module, kind, path in (
        ("ray.remote_function", "RemoteFunction", "_function"),
        ("ray.actor", "ActorClass", "__ray_metadata__.modified_class.__ray_actor_class__"),
    ):
        if isinstance(thing, getattr(sys.modules.get(module), kind, ())):
            try:
                return reduce(getattr, path.split("."), thing)
            except AttributeError:
                raise _missing(f"{module}:{kind}.{path}", "hash remote code", "Pass version=") from None
    return None


def head_store() -> tuple[Callable[..., Any], ...] | None:
    """`put`, `list`, `get` and `delete` of the key-value store in Ray's head; None if one is missing."""
    verbs = ("put", "list", "get", "del")
    calls = tuple(_find(f"ray.experimental.internal_kv:_internal_kv_{verb}") for verb in verbs)
    return calls if all(calls) else None


# --- inside a worker --------------------------------------------------------------------------


def _own_worker() -> Any:
    """This does not import Ray, because clients call it."""
    return getattr(sys.modules.get("ray._private.worker"), "global_worker", None)


def is_worker() -> bool:
    """Whether this process runs Ray's tasks, or an actor. Falls back to False."""
    mode = getattr(_own_worker(), "mode", None)
    return mode is not None and mode == getattr(sys.modules["ray"], "WORKER_MODE", None)


def running_task() -> object | None:
    """An object whose identity stands for the current attempt of this worker's task. None between tasks, in
    an actor and in a driver. Any thread may ask, whereas Ray's public context differs by thread.

    Falls back to None with a warning: what a task has acquired then lasts as long as its worker."""
    if not is_worker():
        return None
    try:
        task: object = sys.modules["ray._raylet"].current_task_id
        return task if _own_worker().actor_id.is_nil() else None
    except (KeyError, AttributeError):
        error = _missing("ray._raylet:current_task_id", "release the locks of a task that has ended")
        warnings.warn(str(error), RuntimeWarning, stacklevel=1)
        return None


def has_user_config(replica_context: Any) -> bool:
    """Whether the deployment of a Serve replica has a `user_config`. Raises AttributeError if Serve has moved
    it, so that the replica does not start: a guess could run tasks with the wrong settings."""
    return replica_context._deployment_config.user_config is not None
