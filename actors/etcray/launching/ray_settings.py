"""Settings that apply during one `ray.init`, and the restoring of what Ray changes in the process.

A program may use Ray itself before, during and after its clusters, and start other processes. Ray's settings
are environment variables, which Ray's processes inherit and the driver reads on demand. So they are set only
while Ray starts or is joined, and the program's own are reloaded when the connection ends.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, Final

from etcray.launching import idle_agent

CHANGED_BY_RAY: Final = ("PYTHONBREAKPOINT", "RAY_AUTH_MODE", "RAY_USAGE_STATS_ENABLED")

PRESTARTED_WORKERS_MAX: Final = 3
"""The smallest cluster uses them all: supervisor, member, gateway. Ray's default is one for each core."""

Changes = dict[str, str | None]
"""Environment variables. None unsets one."""


@contextmanager
def settings(changes: Changes, *, on_loopback: bool, alone: bool = False) -> Iterator[None]:
    """For one call of `ray.init`. `alone`: see `_without_helpers`."""
    before = {name: os.environ.get(name) for name in (*changes, *CHANGED_BY_RAY)}
    _set(changes)
    read_again()
    try:
        with (
            _same_logger(),
            _same_reaction_to_sigterm(),
            _loopback(on_loopback),
            _without_uv_upload(),
            _few_prestarted_workers(),
            _without_helpers(alone),
        ):
            yield
    finally:
        _set(before)


def put_back() -> None:
    """After the connection has ended."""
    read_again()
    if _is_main_thread() and signal.getsignal(signal.SIGTERM) is _exit:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def read_again() -> None:
    """Make the driver reload its settings from the environment. Only while it is disconnected."""
    import ray

    core: Any = ray._raylet
    core.Config.initialize("")
    core.AuthenticationTokenLoader.instance().reset_cache()


def hear_no_news() -> None:
    """Stop Ray from printing "A worker died or was killed…" on the program's standard output, which it does
    even with `log_to_driver=False`. The cluster replaces that process, and logs it. Only while connected."""
    import ray._private.worker as worker

    connection: Any = worker.global_worker
    connection.threads_stopped.set()  # Ray does the same when it disconnects
    connection.gcs_error_subscriber.close()


def ask_for_token() -> bool:
    """Whether Ray uses token authentication. Only while connected."""
    from ray._private.authentication.authentication_utils import is_token_auth_enabled

    return bool(is_token_auth_enabled())


def _set(variables: Changes) -> None:
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


@contextmanager
def _same_logger() -> Iterator[None]:
    logger = logging.getLogger("ray")
    level = logger.level
    formatters = [(handler, handler.formatter) for handler in logger.handlers]
    try:
        yield
    finally:
        logger.setLevel(level)
        for handler, formatter in formatters:
            handler.setFormatter(formatter)


@contextmanager
def _same_reaction_to_sigterm() -> Iterator[None]:
    """Ray installs its own SIGTERM handler. Restore the program's; if it had none, exit normally on the
    signal, so that its clusters are stopped first."""
    before = signal.getsignal(signal.SIGTERM)
    try:
        yield
    finally:
        if _is_main_thread() and before is not None:  # None: it was not set by Python
            signal.signal(signal.SIGTERM, _exit if before is signal.SIG_DFL else before)


def _exit(number: int, _frame: FrameType | None) -> None:
    sys.exit(number)


def _is_main_thread() -> bool:
    """Only the main thread can install signal handlers."""
    return threading.current_thread() is threading.main_thread()


@contextmanager
def _loopback(is_wanted: bool) -> Iterator[None]:
    """Make Ray keep a loopback address. On Linux it would substitute the machine's external address."""
    from ray._private import ray_constants

    before = ray_constants.ENABLE_RAY_CLUSTER
    if is_wanted:
        ray_constants.ENABLE_RAY_CLUSTER = False
    try:
        yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = before


@contextmanager
def _without_uv_upload() -> Iterator[None]:
    """Under `uv run`, Ray would upload the working directory, which may hold the cluster's data and keys, and
    start each worker through uv. That happens only if the user sets Ray's variable for it."""
    from ray._private import ray_constants

    before = ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV
    if "RAY_ENABLE_UV_RUN_RUNTIME_ENV" not in os.environ:
        ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = False
    try:
        yield
    finally:
        ray_constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = before


@contextmanager
def _few_prestarted_workers() -> Iterator[None]:
    """Ray derives this flag from `num_cpus`, which stays the machine's for the program's own tasks."""
    from ray._private import services

    module: Any = services
    start_process = module.start_ray_process

    def limited(word: str) -> str:
        flag, _, count = word.partition("=")
        if flag != "--num_prestart_python_workers":
            return word
        return f"{flag}={min(int(count), PRESTARTED_WORKERS_MAX)}"

    def start(command: list[str], *arguments: Any, **options: Any) -> Any:
        return start_process([limited(word) for word in command], *arguments, **options)

    module.start_ray_process = start
    try:
        yield
    finally:
        module.start_ray_process = start_process


@contextmanager
def _without_helpers(is_wanted: bool) -> Iterator[None]:
    """Start Ray without the autoscaler, the log monitor and the dashboard server. `ray start` has flags for
    the first two, `ray.init` has none. Each is a Python process, and `ray.init` waits for the last."""
    from ray._private.node import Node

    def start_nothing(self: Any, **_options: Any) -> None:
        """In place of all three."""
        self._webui_url = ""

    names = ("start_monitor", "start_log_monitor", "start_api_server")
    before = {name: vars(Node)[name] for name in names if name in vars(Node)} if is_wanted else {}
    for name in before:
        setattr(Node, name, start_nothing)
    try:
        with _with_idle_agents(is_wanted):
            yield
    finally:
        for name, method in before.items():
            setattr(Node, name, method)


@contextmanager
def _with_idle_agents(is_wanted: bool) -> Iterator[None]:
    """Start a node with an `idle_agent` in place of its two agents. A node waits for their port files;
    the dashboard agent's are written here with -1, as that agent does when the dashboard's packages are not
    installed. A Ray version without port files keeps its agents."""
    import ray
    from ray._private import services
    from ray._private.node import Node

    core: Any = ray._raylet
    ports = ("METRICS_AGENT_PORT_NAME", "METRICS_EXPORT_PORT_NAME", "DASHBOARD_AGENT_LISTEN_PORT_NAME")
    needed = (*ports, "RUNTIME_ENV_AGENT_PORT_NAME", "get_port_filename")
    if not is_wanted or not all(hasattr(core, name) for name in needed):
        yield
        return
    node: Any = Node
    start_node = node.start_raylet
    command_of: Any = services._build_python_executable_command_memory_profileable
    port_files = {"dashboard_agent": idle_agent.NEVER}

    def start(self: Any, *arguments: Any, **options: Any) -> None:
        for name in ports:
            core.persist_port(self._session_dir, self._node_id, getattr(core, name), -1)
        file = core.get_port_filename(self._node_id, core.RUNTIME_ENV_AGENT_PORT_NAME)
        port_files["runtime_env_agent"] = os.path.join(self._session_dir, file)
        start_node(self, *arguments, **options)

    def command(component: str, *arguments: Any, **options: Any) -> Any:
        if component in port_files:
            return [sys.executable, "-IS", idle_agent.__file__, port_files[component]]
        return command_of(component, *arguments, **options)

    node.start_raylet = start
    services._build_python_executable_command_memory_profileable = command
    try:
        yield
    finally:
        node.start_raylet = start_node
        services._build_python_executable_command_memory_profileable = command_of
