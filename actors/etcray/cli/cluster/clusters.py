"""`etcray list` and `etcray down`."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import Final

import msgspec
import typer

from etcray.cli.cluster import shortcut
from etcray.cli.cluster.screen import ENDPOINTS_SHOWN
from etcray.cli.options import OutputOptions, Running
from etcray.cli.output import columns
from etcray.errors import ClusterNotFoundError, CommandFailedError, NotBackedUpError, NotReadyError, RayError
from etcray.launching import finding, survivors
from etcray.operations import listing
from etcray.operations.backing_up import last_backup_warning
from etcray.protocol.history import NO_LAST_BACKUP
from etcray.runtime import ray_connection, run_file
from etcray.runtime.log_readers import LocalLogs
from etcray.runtime.run_file import RunRecord
from etcray.support.log_files import in_order

DOWN_SECONDS: Final = 90.0


def list_clusters(address: str | None, at: OutputOptions) -> None:
    """Raises RayError."""
    warnings: list[str] = []
    with redirect_stdout(sys.stderr):
        found = listing.clusters(address, warnings.append, shortcut.status_of)
    for warning in warnings:
        typer.echo(warning, err=True)
    rows = [
        (
            one.name,
            one.state,
            f"{one.serving_members}/{one.members or '?'}",
            ",".join(one.endpoints[:ENDPOINTS_SHOWN])
            + (",..." if len(one.endpoints) > ENDPOINTS_SHOWN else "")
            or "-",
            one.data_directory or "-",
            one.ray_address or "-",
        )
        for one in found
    ]
    titles = ("NAME", "STATE", "MEMBERS", "ENDPOINTS", "DATA", "RAY")
    is_unknown = not rows and (
        warnings or (finding.is_in_network_ray() and not ray_connection.started_here())
    )
    empty = "no cluster answers: see `etcray status`" if is_unknown else "no cluster is running"
    lines = columns([titles, *rows]) if rows else [empty]
    at.answer({"clusters": msgspec.to_builtins(found)}, lines)


def down(at: Running, *, yes: bool = False) -> None:
    """Signal the `etcray up` process to stop its cluster. If a program launched the cluster, or its launcher
    has left it running, stop it from here. Raises ClusterError."""
    record, is_stopped = run_file.read(at.name), False
    warning, failed_backup = "", _watch_last_backup(record)
    if at.address is None and record is not None and record.is_command and record.launcher_lives:
        if not yes and not record.ray_directory:  # only a joined Ray can have an autoscaler
            with suppress(ClusterNotFoundError, RayError), at.connected() as cluster:
                yes = _confirm(cluster._loss_by_stop())
        if (status := shortcut.status_of(at.name)) is not None:  # the launcher warns only in its own log
            warning = last_backup_warning(status)
        is_stopped = _end_launcher(record)
    if not is_stopped:
        try:
            with at.connected() as cluster:
                try:
                    cluster.stop(accept_data_loss=True) if yes else cluster.stop()
                except NotBackedUpError:
                    cluster.stop(accept_data_loss=_confirm(cluster._loss_by_stop()))
        except (ClusterNotFoundError, RayError) as error:
            if (left := survivors.of_name(at.name)) is None:
                raise
            raise CommandFailedError(f"{left.summary}. `ray stop` on those machines stops it") from error
        if record is not None and not record.launcher_lives:
            run_file.remove(at.name)
    if warning := failed_backup() or warning:
        typer.echo(warning, err=True)
    at.answer({"name": at.name, "stopped": True}, [f"cluster {at.name} is stopped"])


def _watch_last_backup(record: RunRecord | None) -> Callable[[], str]:
    """Returns a function that gives a warning if, since this call, a history on this machine has logged that
    its last backup failed."""
    if record is None:
        return str
    new_lines = LocalLogs(Path(record.data_directory))
    new_lines()

    def warning() -> str:
        reasons = (str(event.fields.get("reason")) for event in in_order(new_lines()))
        return next((f"warning: {reason}" for reason in reasons if reason.startswith(NO_LAST_BACKUP)), "")

    return warning


def _confirm(loss: str) -> bool:
    """Returns whether there is a loss, which the user has accepted. Raises NotBackedUpError."""
    if not loss:
        return False
    typer.echo(f"warning: {loss}", err=True)
    if sys.stdin.isatty() and typer.confirm("Stop it anyway?", err=True):
        return True
    raise NotBackedUpError("the cluster keeps running. Back it up, confirm on a terminal, or add --yes")


def _end_launcher(record: RunRecord) -> bool:
    """Returns whether the launcher has stopped its cluster. It may have been leaving already."""
    os.kill(record.process_id, signal.SIGINT)
    if not record.wait_for_launcher(DOWN_SECONDS):
        raise NotReadyError(
            f"process {record.process_id} has not stopped its cluster in {DOWN_SECONDS:.0f} s; "
            f"its log is in {record.data_directory}"
        )
    left = run_file.read(record.name)
    return left is None or left.process_id != record.process_id or not finding.may_run(left)
