"""What Ray takes from a process and changes in it, for as long as it has to be, and then as it was.

A program may use Ray for itself as well, before, beside and after its clusters, and start other processes.
Ray's settings are environment variables: the processes that it starts inherit them, and its part of this
process reads them when it is told to. So they are there while Ray starts or is joined, and no longer; and
the program's own are read again once the connection has ended.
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

Changes = dict[str, str | None]
"""Environment variables. None: it must not be there."""


@contextmanager
def settings(changes: Changes, *, on_loopback: bool, alone: bool = False) -> Iterator[None]:
    """For one call of `ray.init`. `alone`: see `_without_helpers`."""
    before = {name: os.environ.get(name) for name in (*changes, *CHANGED_BY_RAY)}
    _set(changes)
    read_again()
    try:
        with _same_logger(), _same_reaction_to_sigterm(), _loopback(on_loopback), _without_helpers(alone):
            yield
    finally:
        _set(before)


def put_back() -> None:
    """After the connection has ended."""
    read_again()
    if _is_main_thread() and signal.getsignal(signal.SIGTERM) is _exit:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def read_again() -> None:
    """Have Ray's part of this process go by the environment as it is now. Not while it is connected."""
    import ray

    core: Any = ray._raylet
    core.Config.initialize("")
    core.AuthenticationTokenLoader.instance().reset_cache()


def hear_no_news() -> None:
    """Ray prints news on the program's standard output, whatever it is told of logs: "A worker died or was
    killed…", of a process that the cluster replaces, and has in its own log. While connected."""
    import ray._private.worker as worker

    connection: Any = worker.global_worker
    connection.threads_stopped.set()  # Ray does the same when it disconnects
    connection.gcs_error_subscriber.close()


def ask_for_token() -> bool:
    """Whether Ray does, by those that are in force. While connected."""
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
    """Ray takes the signal for itself. A program that has something to do then does it as before. One that
    has not ends by it, but not before its clusters have stopped."""
    before = signal.getsignal(signal.SIGTERM)
    try:
        yield
    finally:
        if _is_main_thread() and before is not None:  # None: it was not set by Python
            signal.signal(signal.SIGTERM, _exit if before is signal.SIG_DFL else before)


def _exit(number: int, _frame: FrameType | None) -> None:
    sys.exit(number)


def _is_main_thread() -> bool:
    """No other may change what happens at a signal, so Ray does not, either."""
    return threading.current_thread() is threading.main_thread()


@contextmanager
def _loopback(is_wanted: bool) -> Iterator[None]:
    """While this lasts, Ray takes a loopback address at its word. Otherwise it does so only on systems
    whose firewalls ask back, and elsewhere puts the machine's outer address in its place."""
    from ray._private import ray_constants

    before = ray_constants.ENABLE_RAY_CLUSTER
    if is_wanted:
        ray_constants.ENABLE_RAY_CLUSTER = False
    try:
        yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = before


@contextmanager
def _without_helpers(is_wanted: bool) -> Iterator[None]:
    """While this lasts, a Ray that is started has no autoscaler, nobody who sends its workers' output to
    programs, and no server of the dashboard, which would have nothing to show. `ray start` can be told so for
    the first two, `ray.init` cannot. Each is a Python process, and `ray.init` waits for the last."""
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
    """While this lasts, a node that is started has an `idle_agent` in place of each of its two. A node waits
    for them to write down where they listen. For the dashboard's this does: nowhere, as that agent says where
    the packages of Ray's dashboard are not installed. A Ray that has no such files keeps its agents."""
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
