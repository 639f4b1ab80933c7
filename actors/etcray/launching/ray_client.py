"""Launches through Ray Client (`ray://HOST:PORT`), from a machine that is not a node of the Ray cluster.

The directories and ports are on the nodes, so the launch runs as a task on the head.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast

import msgspec

from etcray.config.option_table import LaunchOptions
from etcray.config.options import applied
from etcray.errors import OptionsError, RayError
from etcray.launching import launch
from etcray.launching.decisions import Decision, Start
from etcray.launching.facts import Action
from etcray.launching.finding import find_supervisor
from etcray.launching.inspection import claiming
from etcray.launching.inspection.gathering import previous_launch
from etcray.launching.nodes import environments
from etcray.protocol.spec import Settings
from etcray.runtime import ray_connection, ray_runtime, run_file, state_file
from etcray.runtime.reporting_tasks import run_reporting
from etcray_storage.files import urls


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
    facts = launch.first_facts(options)
    state_file.make_directory(local_directory(options.name))
    with ExitStack() as undo:
        lock = state_file.LaunchLock(local_directory(options.name))
        undo.callback(lock.release)
        facts, record = claiming.claim_name(facts, undo, lambda _about_local_paths: None)
        claiming.put_back(facts)  # the head claims the name too, and may be this machine
        session = _join(options, undo, report)

        def stop_on_failure(result: tuple[launch.Outcome, run_file.RunRecord]) -> None:
            if not result[0].action.was_running and (started := find_supervisor(options.name)):
                undo.callback(ray_runtime.stop_cluster, started, lambda: ray_connection.is_lost(session))

        step = partial(_launch_here, factories=factories, previous=facts.running)
        outcome, there = _on_head(step, options, report, stop_on_failure)
        if (supervisor := find_supervisor(options.name)) is None:
            raise RayError("the supervisor ended at its start")
        record = msgspec.structs.replace(
            record, ray_address=session.address, data_directory=there.data_directory, restored=there.restored
        )
        if outcome.action is not Action.CONNECT:
            run_file.write(record)
        undo.pop_all()
        return launch.Launched(outcome, lock, session, supervisor, record)


def dry_run_on_head(options: LaunchOptions, report: launch.Reporter) -> Decision:
    with ExitStack() as undo:
        _join(options, undo, report)
        step = partial(_dry_run_here, previous=previous_launch(options.name))
        return cast("Decision", _on_head(step, options, report, lambda _: None))


def _join(options: LaunchOptions, undo: ExitStack, report: launch.Reporter) -> ray_connection.RaySession:
    report(f"joining Ray at {options.address or 'the address of this program'}")
    session = ray_connection.join(options.address or "auto")
    undo.callback(ray_connection.leave, session)
    return session


def _on_head(step: Any, options: LaunchOptions, report: launch.Reporter, then: Callable[[Any], None]) -> Any:
    call = partial(_at_home, step, dataclasses.replace(options, address="auto", runtime_env="off"))
    with ray_runtime.using(environments.prepare(options, applied(Settings(), options).placement, report)):
        return run_reporting(ray_runtime.own_node(), "the launch on the Ray head", call, report, then)


def _at_home(step: Any, options: LaunchOptions, report: launch.Reporter) -> Any:
    """Runs on the head, in a worker that then exits."""
    os.chdir(Path.home())
    report(f"launching on the Ray head, where relative paths start at {Path.home()}")
    return step(options, report)


def _dry_run_here(*arguments: Any, **keywords: Any) -> Decision:
    """The secrets stay on the head. Those of a new cluster are on no disk, so nobody could look them up."""
    decision = launch.dry_run(*arguments, **keywords)
    if not isinstance(decision, Start):
        return decision
    public = msgspec.structs.replace(decision.spec, token="", authority=None, withholds_secrets=False)
    return decision._replace(spec=public)


def _launch_here(*arguments: Any, **keywords: Any) -> tuple[launch.Outcome, run_file.RunRecord]:
    launched = launch.launch(*arguments, **keywords)
    launched.release()
    return launched.outcome, launched.record
