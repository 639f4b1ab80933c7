"""Takes hold of a running cluster again, in a launcher that has loaded another version by an exec.

The run record is all that passes from one version to the next.
"""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from etcray.config.option_table import LaunchOptions
from etcray.errors import ClusterNotFoundError, OptionsError
from etcray.launching import ray_client
from etcray.launching.facts import Action
from etcray.launching.finding import find_supervisor
from etcray.launching.launch import Launched, Outcome, first_facts
from etcray.runtime import ray_connection, run_file, state_file
from etcray.runtime.run_file import RunRecord
from etcray.support.release import VERSION


def record_of(options: LaunchOptions, launcher: int) -> RunRecord:
    """Raises OptionsError unless the options, whose file may have changed, name that launcher's cluster."""
    directory = first_facts(options).directory
    record = run_file.read(options.name)
    if record is None or record.process_id != launcher or not record.launcher_lives:
        raise OptionsError(f"process {launcher} has not launched a cluster named {options.name!r}")
    if record.data_directory != str(directory) and not ray_client.is_used(record.ray_address):
        raise OptionsError(f"cluster {options.name!r} runs in {record.data_directory}, not in {directory}")
    return record


def resume(options: LaunchOptions) -> Launched:
    """Raises ClusterError. An own Ray has then been stopped, and a cluster in another Ray keeps running."""
    record = record_of(options, os.getpid())
    is_remote = ray_client.is_used(record.ray_address)
    with ExitStack() as undo:
        if record.ray_directory:
            undo.callback(run_file.remove, record.name)
            session = ray_connection.rejoin_own(record.ray_address, record.ray_directory, record.token_path)
        else:
            session = ray_connection.join(record.ray_address)
        undo.callback(ray_connection.leave, session)
        directory = ray_client.local_directory(record.name) if is_remote else Path(record.data_directory)
        lock = state_file.LaunchLock(directory)
        undo.callback(lock.release)
        if (supervisor := find_supervisor(record.name)) is None:
            raise ClusterNotFoundError(f"the cluster {record.name!r} is no longer running")
        record = msgspec.structs.replace(record, version=VERSION)
        with suppress(OptionsError):  # a full disk must not end the cluster
            run_file.write(record)
        undo.pop_all()
    return Launched(Outcome(Action.TAKE_OVER, ""), lock, session, supervisor, record)
