"""Claims a cluster's name on this machine, by writing the run record before a start gathers its facts."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import msgspec

from etcray.launching import reasons
from etcray.launching.facts import Facts
from etcray.launching.inspection import gathering
from etcray.launching.rules import wording
from etcray.runtime import ray_directory, run_file, state_file
from etcray.runtime.ray_connection import RaySession
from etcray.runtime.run_file import RunRecord
from etcray.support.processes import boot_id, process_started, wait_until_gone
from etcray.support.release import VERSION

ORPHAN_SECONDS_MAX: Final = 15.0
"""How long to wait for the processes of a killed launcher to exit."""

Reporter = Callable[[str], None]


def claim_name(facts: Facts, undo: ExitStack, report: Reporter) -> tuple[Facts, RunRecord]:
    """Write this launch's run record, after cleaning up behind a launcher that was killed."""
    name, directory = facts.options.name, str(facts.directory)
    facts = facts._replace(running=gathering.previous_launch(name))
    refuse_if_claimed(facts)
    record = RunRecord(
        name=name,
        data_directory=directory,
        process_id=os.getpid(),
        process_started=process_started(os.getpid()),
        is_command=facts.options.is_command,
        boot_id=boot_id(),
        version=VERSION,
    )
    if (before := facts.running.record) is not None:
        record, last = msgspec.structs.replace(record, restored=before.restored), before.data_directory
        if last != directory and os.path.exists(Path(last, state_file.FILE_NAME)):
            report(f"warning: {name!r} last ran with its data in {last}; to serve that, use {before.options}")
        if before.ray_directory:  # its workers briefly outlive the launcher, and hold ports and directories
            wait_until_gone(ray_directory.processes_of(before.ray_directory), ORPHAN_SECONDS_MAX)
            ray_directory.remove(before.ray_directory)
        elif (last, before.is_command) == (directory, record.is_command):  # its cluster may still run
            record = msgspec.structs.replace(record, ray_address=before.ray_address)
    run_file.write(record)
    undo.callback(put_back, facts)
    return facts, record


def refuse_if_claimed(facts: Facts) -> None:
    """Raises ClusterRunningError if a live launcher has the name."""
    if facts.running.record is not None and facts.running.launcher_lives:
        raise wording.error_for(reasons.LauncherRuns(facts.options, facts.running.record))


def put_back(facts: Facts) -> None:
    """Undo `claim_name`. The earlier record may be needed to find a cluster, or its data after a crash."""
    if facts.running.record is None:
        run_file.remove(facts.options.name)
    else:
        run_file.write(facts.running.record)


def record_ray(record: RunRecord, session: RaySession) -> RunRecord:
    fields = {
        "ray_address": session.address,
        "ray_directory": session.directory,
        "token_path": session.token_path,
    }
    run_file.write(record := msgspec.structs.replace(record, **fields))
    return record
