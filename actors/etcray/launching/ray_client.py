"""Launches through Ray Client (`ray://HOST:PORT`), from a machine that is not a node of the Ray cluster.

The directories and ports are on the nodes, so the launch runs as a task on the head. Ray Client's server
unpickles everything that passes through it and may not have etcray, so only bytes and functions pickled by
value are sent.
"""

from __future__ import annotations

import dataclasses
import os
import pickle
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.config.option_table import LaunchOptions
from etcray.config.options import check_options
from etcray.errors import ClusterError, NodeError, OptionsError, RayError
from etcray.launching import environments, launch
from etcray.protocol.spec import Placement
from etcray.runtime import ray_connection, ray_runtime, run_file, state_file
from etcray_storage import urls
from etcray_storage.errors import OperatingError

REPORT_SECONDS: Final = 10.0


def is_used(address: str | None) -> bool:
    """Whether a launch with this `--address` goes through Ray Client."""
    if address in (None, "auto") and ray_connection.is_connected():
        return ray_runtime.is_client()
    if address == "auto":
        address = os.environ.get("RAY_ADDRESS")
    return (address or "").startswith(ray_connection.CLIENT_SCHEME)


def local_directory(name: str) -> Path:
    """The directory for the launcher's lock and log, which other launches keep in the data directory."""
    return run_file.run_directory() / "ray-client" / name


def check_absolute(directory: str | os.PathLike[str]) -> None:
    """Raises OptionsError for a relative path given through Ray Client. Needs a connection to Ray."""
    if ray_runtime.is_client() and not os.path.isabs(directory) and not urls.scheme_of(os.fspath(directory)):
        raise OptionsError(f"through Ray Client, give an absolute path on the Ray cluster, not {directory}")


def launch_on_head(
    options: LaunchOptions, report: Callable[[str], None], factories: launch.Factories
) -> launch.Launched:
    """Like `launch.launch`, but runs on the Ray head."""
    check_options(options)
    state_file.make_directory(local_directory(options.name))
    with ExitStack() as undo:
        lock = state_file.LaunchLock(local_directory(options.name))
        undo.callback(lock.release)
        before = launch.check_run_record(options.name, None, report)
        report(f"joining Ray at {options.address or 'the address of this program'}")
        session = ray_connection.join(options.address or "auto")
        undo.callback(ray_connection.leave, session)
        there = dataclasses.replace(options, address="auto", runtime_env="off")
        with ray_runtime.using(environments.prepare(options, Placement(), report)):
            lines, outcome = _wait_for_head(pickle.dumps((_launch_here, there, factories)), report)
        supervisor = None if isinstance(outcome, Exception) else launch.find_supervisor(options.name)
        if supervisor is not None:
            undo.callback(ray_runtime.stop_cluster, supervisor, lambda: ray_connection.is_lost(session))
        for line in lines:
            report(line)
        if supervisor is None:
            raise outcome if isinstance(outcome, Exception) else RayError("the supervisor ended at its start")
        spec, directory = outcome
        record = launch.new_record(options, directory)
        record = msgspec.structs.replace(record, ray_address=session.address)
        if before is not None:
            undo.callback(run_file.write, before)
        run_file.write(record)
        undo.pop_all()
        return launch.Launched(spec, directory, lock, session, supervisor, record)


def _wait_for_head(call: bytes, report: Callable[[str], None]) -> tuple[list[str], Any]:
    """Runs the pickled call on the head. There is no timeout here, because the launch has its own."""

    def launch_etcray(call: bytes) -> bytes:
        import pickle

        function, *arguments = pickle.loads(call)
        return pickle.dumps(function(*arguments))

    task = ray_runtime.run_on(ray_runtime.own_node(), launch_etcray, call, is_last=True)
    try:
        while not (done := ray_runtime.outcomes({"": task}, REPORT_SECONDS)):
            report("the launch is under way on the Ray head")
    except BaseException:
        ray_runtime.cancel(task)
        raise
    if isinstance(answer := done[""], Exception):
        raise NodeError(f"the launch failed on the Ray head: {ray_runtime.problem_of(answer)}") from answer
    lines, outcome = pickle.loads(answer)
    return lines, outcome


def _launch_here(options: LaunchOptions, factories: launch.Factories) -> tuple[list[str], Any]:
    """Runs on the head, in a worker that then exits. Returns the progress lines, and either the error or the
    spec and the cluster's directory."""
    os.chdir(Path.home())
    lines = [f"launching on the Ray head, where relative paths start at {Path.home()}"]
    try:
        launched = launch.launch(options, lines.append, factories)
    except (ClusterError, OperatingError) as error:
        return lines, error
    launched.release()
    return [line for line in lines if not line.startswith("joining Ray")], (launched.spec, launched.directory)
