"""Applies settings for one `ray.init`, and restores the process state that Ray changes.

A program may use Ray itself before, during and after its clusters, and start other processes. Ray's settings
are environment variables, which Ray's processes inherit and the driver reads on demand. So they are set only
while Ray starts or is joined, and the program's own are reloaded when the connection ends.
"""

from __future__ import annotations

import logging
import os
import signal
import site
import sys
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from types import FrameType, ModuleType
from typing import Final

from etcray.runtime import idle_agent, ray_private
from etcray_storage.support.hidden_packages import hidden

CHANGED_BY_RAY: Final = ("PYTHONBREAKPOINT", "RAY_AUTH_MODE", "RAY_USAGE_STATS_ENABLED")

PRESTARTED_WORKERS_MAX: Final = 3
"""The smallest cluster uses them all: supervisor, member, gateway. Ray's default is one for each core."""
STARTING_WORKERS_MIN: Final = 4
"""Three members and a gateway start together, also on two cores."""

Changes = dict[str, str | None]
"""Environment variables. None unsets one."""


@contextmanager
def settings(
    changes: Changes, *, on_loopback: bool, is_new: bool = False, alone: bool = False
) -> Iterator[None]:
    """Apply `changes` around one `ray.init`. `is_new` means that the call starts a Ray, and `alone` applies
    `without_helpers`. Raises MissingNameError."""
    before = {name: os.environ.get(name) for name in (*changes, *CHANGED_BY_RAY)}
    # Other settings are for the processes that Ray starts, or are read again when this one connects.
    needed = {name: value for name, value in changes.items() if name.startswith("RAY_AUTH") and value}
    if all(before[name] == value for name, value in needed.items()):
        needed = {}
    elif is_new:  # its token file will be gone
        needed["RAY_AUTH_TOKEN_PATH"] = "FILE_WITH_A_SECRET"
    with ExitStack() as stack:
        if on_loopback:
            stack.enter_context(ray_private.on_loopback(is_needed=is_new))
        stack.enter_context(ray_private.without_uv_upload())
        stack.enter_context(
            ray_private.worker_starts(
                prestarted_max=PRESTARTED_WORKERS_MAX, concurrent_min=STARTING_WORKERS_MIN
            )
        )
        if alone:
            stack.enter_context(without_helpers())
        stack.callback(_set, before)
        _set(changes)
        ray_private.reload_settings(needed)
        with _same_logger(), _same_reaction_to_sigterm():
            yield


def outliving_raylet() -> Changes:
    """Ray ends a driver on the spot if a message to the raylet fails and the process named here is dead. It
    defaults to the parent, which counts as dead under systemd or in the background. Workers get their own."""
    return {"RAY_RAYLET_PID": str(os.getpid())}


def import_ray() -> ModuleType:
    """Import Ray with `outliving_raylet`, which Ray 2.52 reads only then."""
    changes = {} if "ray" in sys.modules else outliving_raylet()
    before = {name: os.environ.get(name) for name in changes}
    _set(changes)
    try:
        import ray
    finally:
        _set(before)
    return ray


def put_back() -> None:
    """Restore the program's Ray settings and SIGTERM handler after the connection has ended."""
    ray_private.reload_settings()
    if _is_main_thread() and signal.getsignal(signal.SIGTERM) is _exit:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


@contextmanager
def without_helpers() -> Iterator[None]:
    """Start Ray without the Python processes that a cluster does not need. Each costs a second of CPU."""
    # Ray would import the dashboard's packages, beginning with aiohttp, to choose a flag of its agent.
    with ray_private.without_helpers(), with_idle_agents(), hidden("aiohttp"):
        yield


def prepare_offline_home(home: Path) -> dict[str, str]:
    """Create a home directory, and return the variables with which Ray's dashboard server uses it.

    Even with usage statistics off, that server asks the clouds' metadata services who the provider is, unless
    its home has an autoscaler's configuration. After `ray start` it also reports that statistics are off."""
    home.mkdir(exist_ok=True)
    (home / "ray_bootstrap_config.yaml").write_text("{}\n")
    return {
        "HOME": str(home),
        "PYTHONUSERBASE": site.getuserbase(),  # the packages of `pip install --user` stay importable
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_USAGE_STATS_REPORT_URL": "none",
    }


def with_idle_agents() -> AbstractContextManager[None]:
    """Start a node with an `idle_agent` in place of each of its two agents."""
    return ray_private.with_stand_in_agents(
        lambda port_file: [sys.executable, "-IS", idle_agent.__file__, port_file or idle_agent.NEVER]
    )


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
