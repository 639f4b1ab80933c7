"""This process's connection to Ray: to a local Ray that etcray starts (its "own"), or to a running one.

A process has one connection at a time, shared by all clusters that the program holds. It ends when the last
of them is released; an own Ray stops when the last cluster launched in it has stopped. A connection that the
program made itself, or that it has because it is a Ray task, is used but never closed.

An own Ray listens on loopback only, requires a token that is in its private `ray_directory`, has no dashboard
unless asked, and runs its workers at normal priority (Ray's default, nice 15, starves members on a busy
machine). It opens no connection to another machine. Settings that the user has made are kept.
"""

from __future__ import annotations

import logging
import os
import re
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from etcray.errors import ClusterNotFoundError, RayError
from etcray.protocol.spec import RAY_NAMESPACE
from etcray.runtime import actor_settings, ray_directory, ray_private, ray_runtime, ray_settings
from etcray.support.cpus import usable_cpus
from etcray.support.own_address import is_loopback
from etcray.support.processes import descendants, process_lives, wait_until_gone

RAY_OLDEST: Final = (2, 52)
"""The first Ray version with token authentication. Keep it in sync with `pyproject.toml`."""

OBJECT_STORE_BYTES: Final = 200 * 1024 * 1024
"""The object store is only for the program's own tasks. A cluster does not use it."""

CLIENT_SCHEME: Final = "ray://"
REACH_SECONDS: Final = 5.0
ANSWER_SECONDS: Final = 15.0
"""How long a Ray that has accepted a connection may take to send its first byte."""
_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
CALLS_SECONDS: Final = 5.0
"""How long to wait for other threads' calls before disconnecting."""
VITAL_PROCESSES: Final = ("raylet", "gcs_server")
"""Ray cannot start actors if one of these is dead."""

_OWN_SETTINGS: Final = {
    **actor_settings.OF_NODE,
    "RAY_worker_niceness": "0",
    "RAY_task_events_report_interval_ms": "0",
    "RAY_enable_metrics_collection": "0",
    "RAY_USAGE_STATS_ENABLED": "0",
    # Every process logs its statistics this often. Once a minute, that is most of an idle Ray's logs.
    "RAY_event_stats_print_interval_ms": "3600000",
    # These reports are for other nodes and for an autoscaler. Ray sends them every 0.1 s and every second.
    "RAY_raylet_report_resources_period_milliseconds": "500",
    "RAY_gcs_pull_resource_loads_period_milliseconds": "10000",
    # Ray's default of 1 s is less than a worker takes to start, so short tasks keep starting workers.
    "RAY_idle_worker_killing_time_threshold_ms": "15000",
    # Ray's own processes use its bundled jemalloc. This makes the workers use it too.
    "RAY_LD_PRELOAD_ON_WORKERS": "1",
    # One arena, because the GIL serializes threads anyway. Freed memory is reused or soon returned to the OS.
    # Large blocks get no arena of their own, so they are reused too.
    "MALLOC_CONF": "narenas:1,dirty_decay_ms:3000,oversize_threshold:0",
    # Ray's memory monitor kills workers, the supervisor first, even if another program uses the memory.
    "RAY_memory_monitor_refresh_ms": "0",
    # Keeps the workers on loopback, as `on_loopback` does for this process.
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO": "0",
}
_OF_ANOTHER_RAY: Final = (
    *("RAY_gcs_storage", "RAY_REDIS_", "RAY_external_storage_namespace", "RAY_ENABLE_GCS_LEADER_ELECTION"),
    *("RAY_ADDRESS", "RAY_API_SERVER_ADDRESS", "RAY_GCS_SERVER_PORT", "RAY_CLOUD_INSTANCE_ID"),
)
"""Variables that begin like this name the state or the address of another Ray. An own Ray that got them would
open that state, and could mark the other head as dead."""


@dataclass(frozen=True, slots=True, eq=False, weakref_slot=True)
class RaySession:
    """One reference to this process's Ray connection."""

    address: str
    worker: str
    """Ray's worker id for this process. It changes with each `ray.init`."""
    is_own: bool = False
    """This process started the Ray for its clusters. It runs as long as such a session exists."""
    directory: str = ""
    """The directory of an own Ray."""
    token_path: str = ""
    """The token file of an own Ray. Empty if the user configured authentication."""
    vital: tuple[tuple[str, int], ...] = ()
    """The names and process ids of an own Ray's `VITAL_PROCESSES`."""
    is_rejoined: bool = False
    """This process started the Ray before an exec, so `ray.shutdown` does not stop it."""

    @property
    def is_connected(self) -> bool:
        """False once the program has called `ray.shutdown`. A call into Ray would then start a new Ray."""
        return is_connected() and ray_runtime.connection()[1] == self.worker


class RayDiedError(RayError):
    """A vital process of an own Ray has died."""

    process: str


class _Connection:
    """A connection that etcray made."""

    def __init__(self, ray: RaySession) -> None:
        self.ray = ray
        """The template of its sessions."""
        self.uses = 0
        self.sessions: WeakSet[RaySession] = WeakSet()
        """The references are weak: a session that is dropped without `leave` keeps the connection open, but
        does not prevent a switch to another Ray."""

    def share(self) -> RaySession:
        session = replace(self.ray)
        self.uses += 1
        self.sessions.add(session)
        return session


class _Calls:
    """Tracks calls into Ray from all threads. A call hangs if the process disconnects during it, and a call
    after the disconnect starts a new Ray."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._running = 0
        self._are_refused = False

    @contextmanager
    def one(self, session: RaySession) -> Iterator[None]:
        with self._changed:
            if self._are_refused or not session.is_connected:
                raise ClusterNotFoundError(
                    "this program has closed the cluster or called ray.shutdown(): use Cluster.connect"
                )
            self._running += 1
        try:
            yield
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()

    @contextmanager
    def none(self) -> Iterator[None]:
        """Refuses new calls, and waits for running ones; those to a stopped cluster end soon."""
        with self._changed:
            self._are_refused = True
            self._changed.wait_for(lambda: not self._running, CALLS_SECONDS)
        try:
            yield
        finally:
            self._are_refused = False


_lock: Final = threading.RLock()
"""Held while connecting or disconnecting."""
_connection: _Connection | None = None
_calls: Final = _Calls()
_own_ray_ended: Final = threading.Event()


@contextmanager
def calls(session: RaySession) -> Iterator[Any]:
    """Yield the `ray` module, and keep the process connected during the block. Raises ClusterNotFoundError if
    it has already disconnected, and RayDiedError."""
    with _calls.one(session):
        import ray

        if dead := _dead_process(session):
            error = RayDiedError(
                f"the {dead} of the cluster's own Ray has died, so no process can be restarted. The data is "
                "intact: stop the cluster and start it again"
            )
            error.process = dead
            raise error
        try:
            yield ray
        except ConnectionError as error:
            if not session.address.startswith(CLIENT_SCHEME):
                raise
            raise RayError(f"the connection to {session.address} is lost: {error}") from error


def is_connected() -> bool:
    """Whether this process is connected to Ray. Does not import Ray to find out."""
    if "ray" not in sys.modules:
        return False
    import ray  # waits if another thread is importing it

    return bool(ray.is_initialized())


def current() -> RaySession | None:
    """This process's connection, if any. The session does not keep it open, and needs no `leave`."""
    if _was_forked:
        return None
    with _lock:
        return _new_session() if is_connected() else None


def _after_fork() -> None:
    """Ray's threads are gone in a forked child, but it still counts as connected."""
    global _was_forked
    _was_forked = "ray" in sys.modules


_was_forked = False
os.register_at_fork(after_in_child=_after_fork)


def hides_logs() -> bool:
    """Whether etcray made the connection, which then does not forward the workers' output."""
    return _connection is not None and _connection.ray.is_connected


def connected_address() -> str:
    """HOST:PORT of the connected Ray, or `ray://HOST:PORT` of the server with Ray Client."""
    return ray_runtime.connection()[0]


def _new_session() -> RaySession:
    return RaySession(*ray_runtime.connection())


def is_lost(session: RaySession) -> bool:
    """Whether the program has ended the connection, or an own Ray has lost a vital process. Calls may then
    take minutes to fail."""
    return not session.is_connected or bool(_dead_process(session))


def _dead_process(session: RaySession) -> str:
    """The name of a dead vital process of an own Ray, or empty. Does not reap it, because workers keep
    serving until their raylet is reaped."""
    return next((name for name, process_id in session.vital if not process_lives(process_id)), "")


def start_own(*, dashboard: bool = False) -> RaySession:
    """Start a Ray on this machine for a cluster, and connect to it; or join the one that another thread
    has connected to meanwhile. Raises RayError.

    Ray gives its processes 30 seconds to start, which may be too short on a busy machine. After such a
    timeout the partial start is cleaned up and retried once."""
    with _lock:
        if is_connected():
            return join("auto", for_new_cluster=True)
        _check_version()
        if dashboard:
            _check_dashboard()
        directory = ray_directory.create()
        try:
            return _opened(_start_in(directory, dashboard))
        except RayError as error:
            _discard(directory)
            if _TOO_SLOW not in str(error):
                raise
        directory = ray_directory.create()
        try:
            return _opened(_start_in(directory, dashboard))
        except RayError:
            _discard(directory)
            raise


def join(address: str, token_path: str = "", *, for_new_cluster: bool = False) -> RaySession:
    """Connect to a running Ray at `auto` or HOST:PORT. Raises RayError.

    An existing connection to the same Ray, as in a Ray task, is reused. With `for_new_cluster`, an own Ray
    keeps running until that cluster has stopped.
    """
    with _lock:
        _check_version()
        if is_connected():
            ours = _ours()
            current = connected_address()
            if address in ("auto", current):
                if ours is None or (ours.ray.is_own and not for_new_cluster):
                    return _new_session()
                return ours.share()
            if ours is None or ours.sessions:
                closing = "Cluster.close()" if ours else "ray.shutdown()"
                raise RayError(
                    f"this process is connected to the Ray at {current}, and cannot also connect "
                    f"to the one at {address}. Call {closing} first, or use another process; `etcray.Client` "
                    "needs no connection to Ray"
                )
            _end(ours)
        return _opened(_join(address, token_path))


def rejoin_own(address: str, directory: str, token_path: str) -> RaySession:
    """Connect to the Ray that this process started before an exec. If that fails, this stops the Ray and
    raises RayDiedError."""
    with _lock:
        ray_settings.import_ray()
        vital = ray_directory.processes_named(directory, VITAL_PROCESSES)
        try:
            if len(vital) < len(VITAL_PROCESSES):
                raise RayError("one of its processes has died")
            ray_directory.protect(Path(directory))
            changes = _own_settings() | (_with_token(token_path) if token_path else {})
            _initialize(changes, on_loopback=True, address=address)
        except Exception as error:
            _discard(Path(directory))
            died = RayDiedError(f"cannot join the cluster's own Ray again: {error}")
            died.process = next((name for name in VITAL_PROCESSES if name not in dict(vital)), "connection")
            raise died from error
        worker = ray_runtime.connection()[1]
        return _opened(RaySession(address, worker, True, directory, token_path, vital, is_rejoined=True))


def _opened(ray: RaySession) -> RaySession:
    global _connection
    _connection = _Connection(ray)
    return _connection.share()


def _check_dashboard() -> None:
    if ray_private.lacks_dashboard_packages():
        raise RayError("--dashboard needs the packages of Ray's dashboard: pip install 'etcray[dashboard]'")


def _own_settings() -> ray_settings.Changes:
    changes: ray_settings.Changes = {n: v for n, v in _OWN_SETTINGS.items() if n not in os.environ}
    changes |= {name: None for name in os.environ if name.startswith(_OF_ANOTHER_RAY)}
    return changes | ray_settings.outliving_raylet()


def _start_in(directory: Path, dashboard: bool) -> RaySession:
    changes, token_path = _own_settings(), ""
    if not _has_chosen_authentication():
        token_path = str(ray_directory.write_token(directory))
        changes.update(_with_token(token_path))
    start = partial(
        _initialize,
        changes,
        on_loopback=True,
        alone=not dashboard,
        address="local",
        include_dashboard=dashboard,
        num_cpus=max(2, usable_cpus()),
        labels=dict(actor_settings.NODE_LABELS),
        object_store_memory=OBJECT_STORE_BYTES,
        **ray_private.directory_options(
            str(directory / ray_directory.OPEN_DIRECTORY),
            # Ray's choice, unless a strict container does not let it write there.
            None if os.access("/dev/shm", os.W_OK) else str(directory),
        ),
    )
    try:
        with _offline_dashboard(directory) if dashboard else nullcontext():
            if threading.current_thread() is threading.main_thread():
                start()
            else:
                _in_permanent_thread(start)
    except Exception as error:
        raise RayError(f"Ray could not be started on this machine: {error}") from error
    vital = ray_directory.processes_named(str(directory), VITAL_PROCESSES)
    return RaySession(*ray_runtime.connection(), True, str(directory), token_path, vital)


def _offline_dashboard(directory: Path) -> AbstractContextManager[None]:
    if os.environ.get("RAY_USAGE_STATS_ENABLED") == "1":  # the user wants Ray's reports
        return nullcontext()
    return ray_private.with_dashboard_variables(ray_settings.prepare_offline_home(directory / "home"))


def _in_permanent_thread(start: Callable[[], None]) -> None:
    """Start Ray in a thread that lives as long as Ray does. The kernel kills Ray's processes when the thread
    that started them exits, and the caller's thread may exit early."""
    outcome: Future[None] = Future()
    _own_ray_ended.clear()

    def run() -> None:
        try:
            start()
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(None)
            _own_ray_ended.wait()

    threading.Thread(target=run, name="etcray-ray", daemon=True).start()
    outcome.result()


def _join(address: str, token_path: str) -> RaySession:
    check_reachable(address)
    changes = _with_token(token_path) if token_path else {}
    try:
        _initialize(changes, on_loopback=is_loopback(address.rpartition(":")[0].strip("[]")), address=address)
    except ray_private.MissingNameError:
        raise
    except Exception as error:
        if "Version mismatch" in str(error):  # Ray has no type for this error
            raise RayError(
                f"cannot join Ray at {address!r}: {' '.join(str(error).split())}. Use the versions that it "
                "runs, or move to the new ones: `etcray down`, restart any `ray start`, and `etcray up`"
            ) from error
        raise RayError(f"cannot join Ray at {address!r}: {error}. Is it running? Try `ray status`") from error
    return _new_session()


def _initialize(
    changes: ray_settings.Changes, *, on_loopback: bool, alone: bool = False, **options: Any
) -> None:
    import ray

    try:
        is_new = options["address"] == "local"
        with ray_settings.settings(changes, on_loopback=on_loopback, is_new=is_new, alone=alone):
            ray.init(log_to_driver=False, logging_level=logging.ERROR, namespace=RAY_NAMESPACE, **options)
        ray_runtime.connection()  # here, so that its failure ends the connection
    except BaseException:
        ray.shutdown()
        ray_settings.put_back()
        raise


def _check_version() -> None:
    ray = ray_settings.import_ray()
    found = tuple(map(int, re.findall(r"\d+", ray.__version__)[:2]))
    if found < RAY_OLDEST:
        needed = ".".join(map(str, RAY_OLDEST))
        raise RayError(
            f"etcray needs Ray {needed} or newer, and this Python has Ray {ray.__version__}: "
            f"pip install --upgrade 'ray>={needed}'"
        )


def check_reachable(address: str) -> None:
    """Fail fast if nothing listens at the address, or a frozen process does; Ray would wait for minutes.
    Raises RayError."""
    host, _, port = address.removeprefix(CLIENT_SCHEME).rpartition(":")
    if not port.isdecimal():
        return
    try:
        connection = socket.create_connection((host.strip("[]"), int(port)), timeout=REACH_SECONDS)
        with connection, suppress(ConnectionError):  # a server with TLS answers by closing the connection
            connection.settimeout(ANSWER_SECONDS)
            connection.sendall(_HTTP2_PREFACE)
            connection.recv(1)
    except OSError as error:
        raise RayError(f"no Ray answers at {address}: {error.strerror or error}") from error


def configured_address() -> str:
    """The address in RAY_ADDRESS, or of the Ray that this machine joined by `ray start`; empty if there is
    none. Ray resolves `auto` the same way."""
    address = os.environ.get("RAY_ADDRESS", "")
    if not address:
        directory = os.environ.get("RAY_TMPDIR") or os.environ.get("TMPDIR") or "/tmp"
        with suppress(OSError):
            address = (Path(directory) / "ray" / "ray_current_cluster").read_text().strip()
    if not address.rpartition(":")[2].isdecimal() or "//" in address.removeprefix(CLIENT_SCHEME):
        return ""
    return address


def started_here() -> str:
    """`configured_address`, if a Ray answers there."""
    address = configured_address()
    try:
        check_reachable(address)
    except RayError:
        return ""
    return address


def leave(session: RaySession) -> None:
    """Release the session, and disconnect if it was the last. An own Ray is then stopped, and its processes
    and files are gone when this returns. Idempotent."""
    with _lock:
        ours = _ours()
        if ours is None or session not in ours.sessions:
            return
        ours.sessions.discard(session)
        ours.uses -= 1
        if not ours.uses:
            _end(ours)


def _ours() -> _Connection | None:
    """The connection that etcray made, if any. Cleans it up if the program has since called
    `ray.shutdown`."""
    if _connection is not None and not _connection.ray.is_connected:
        _end(_connection)
    return _connection


def _end(ours: _Connection) -> None:
    global _connection
    _connection = None
    if ours.ray.is_connected:
        import ray

        has_failed = bool(_dead_process(ours.ray))
        # List them first, because a worker that has begun to exit can no longer be recognised.
        processes = _own_processes(ours.ray.directory) if ours.ray.is_own else []
        with _calls.none():
            ray.shutdown()
        if has_failed or ours.ray.is_rejoined:
            ray_directory.end_processes(ours.ray.directory)
            if ours.ray.is_rejoined:  # Ray no longer knows them as its children
                for _, process_id in ours.ray.vital:
                    with suppress(ChildProcessError):
                        os.waitpid(process_id, os.WNOHANG)
        wait_until_gone(processes, 10.0)
    _own_ray_ended.set()
    if not is_connected():
        ray_settings.put_back()
    ray_directory.remove(ours.ray.directory)


def _own_processes(directory: str) -> list[int]:
    """The processes of the Ray that this process started, workers and their children included."""
    started = ray_directory.processes_of(directory)
    return sorted({*started, *(below for process_id in started for below in descendants(process_id))})


_TOO_SLOW: Final = "timed out during startup"


def _discard(directory: Path) -> None:
    """Clean up the processes and files of a Ray that failed to start."""
    ray_directory.end_processes(str(directory))
    ray_directory.remove(str(directory))


def _has_chosen_authentication() -> bool:
    """Whether the user has set a token, or disabled tokens. RAY_AUTH_MODE=token alone does not count: Ray
    2.60 sets it in the environment of every program that has used it."""
    mode = os.environ.get("RAY_AUTH_MODE", "token")
    return mode.lower() != "token" or "RAY_AUTH_TOKEN" in os.environ or "RAY_AUTH_TOKEN_PATH" in os.environ


def _with_token(path: str) -> ray_settings.Changes:
    """The settings that select this token file. RAY_AUTH_TOKEN is unset, because it would take precedence."""
    return {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN_PATH": path, "RAY_AUTH_TOKEN": None}
