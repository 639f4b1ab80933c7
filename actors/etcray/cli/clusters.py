"""`etcray status` and `etcray down`."""

from __future__ import annotations

import os
import signal
import time
from typing import Final

import typer

from etcray.cli.options import Running
from etcray.cli.screen import describe
from etcray.errors import NotReadyError
from etcray.protocol.status import as_json
from etcray.runtime import run_file
from etcray.runtime.run_file import RunRecord

DOWN_SECONDS: Final = 90.0
EXIT_NOT_SERVING: Final = 3


def status(at: Running) -> None:
    """Exits with `EXIT_NOT_SERVING` if the cluster has no leader or lacks its gateways. Raises
    ClusterNotFoundError if none of that name runs."""
    record = run_file.read(at.name)
    with at.connected() as cluster:
        report = cluster.status()
    directory = record.data_directory if record is not None else ""
    at.answer({"data_directory": directory, **as_json(report)}, describe(report, directory))
    if not report.serving:
        raise typer.Exit(EXIT_NOT_SERVING)


def down(at: Running) -> None:
    """Let the launching command stop its cluster; or do it here, if a program launched it, or if it
    runs in a Ray where its launcher has gone. Raises ClusterNotFoundError, NotReadyError."""
    record = run_file.read(at.name)
    if at.address is None and record is not None and record.is_command and record.launcher_lives:
        _end_launcher(record)
    else:
        with at.connected() as cluster:
            cluster.stop()
        if record is not None and not record.launcher_lives:
            run_file.remove(at.name)
    at.answer({"name": at.name, "stopped": True}, [f"cluster {at.name} is stopped"])


def _end_launcher(record: RunRecord) -> None:
    os.kill(record.process_id, signal.SIGTERM)
    deadline = time.monotonic() + DOWN_SECONDS
    while record.launcher_lives:
        if time.monotonic() > deadline:
            raise NotReadyError(
                f"process {record.process_id} has not stopped its cluster in {DOWN_SECONDS:.0f} s; "
                f"its log is in {record.data_directory}"
            )
        time.sleep(0.05)
