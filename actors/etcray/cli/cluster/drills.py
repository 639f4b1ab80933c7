"""`etcray up --drill`: a trial restore with a production cluster's options, which cannot affect it.

A drill is an ordinary start with `--from-backup`. It has its own name, directory, port and Ray, and no backup
location.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import typer

from etcray.config.option_table import OPTIONS, UNSET, LaunchOptions, value_of, without
from etcray.config.options import check_options
from etcray.config.restore_options import DRILLS
from etcray.errors import OptionsError
from etcray.launching.inspection.gathering import location_of
from etcray.runtime import inventory, state_file
from etcray.support.job_paths import persistent_path
from etcray.support.quantities import OFF

_LEFT_OUT: Final = (
    *("must-exist", "cluster-id", "auto-restore", "take-over", "address", "runtime-env", "dashboard"),
    *("nodes", "replicas", "wait-for-nodes", "members-on", "leader-on", "advertise-client-urls"),
    "transport-ports",
    *(name for name in OPTIONS if name.startswith(("listen", "gateway", "backup-", "follow"))),
)
"""The options that name the production cluster's data, machines, ports, backups or source."""
_NAME_KEPT_MAX: Final = 57
"""With the suffix, this is the longest valid name."""


def options_of_drill(production: LaunchOptions, listen: str) -> LaunchOptions:
    """Also prints what differs from production. Raises OptionsError if there is nothing to restore."""
    check_options(LaunchOptions(name=production.name))  # the name becomes part of a path that is deleted
    data, name = persistent_path(production.data_dir), f"{production.name[:_NAME_KEPT_MAX]}-drill"
    drill = dataclasses.replace(
        without(production, _LEFT_OUT), name=name, data_dir=str(data / DRILLS), listen=listen, nodes=1
    )
    if not drill.has_past:
        location = production.backups.directory
        if not location and (stored := state_file.load(data / production.name, production.name)):
            location = location_of(stored)
        if not location or location == OFF:
            raise OptionsError("--drill needs backups: give the cluster's --config-file, or its --backup-dir")
        drill = dataclasses.replace(drill, from_backup=location)
    given = [one for one in _LEFT_OUT if value_of(production, OPTIONS[one]) != value_of(UNSET, OPTIONS[one])]
    unused = f" It does without --{', --'.join(given)}." if given else ""
    typer.echo(
        f"drill: {name} has one member, makes no backups, and is deleted when it stops.{unused}", err=True
    )
    return drill


@contextmanager
def temporary_data(drill: LaunchOptions, *, is_running: bool) -> Iterator[None]:
    """Delete the drill's data after the block, and before it that of a drill that was killed."""
    directory = Path(drill.data_dir, drill.name)
    if not is_running:
        _delete(directory)
    try:
        yield
    finally:
        _delete(directory)


def _delete(directory: Path) -> None:
    if directory.is_dir():
        lock, here = state_file.LaunchLock(directory), inventory.machines([])
        try:
            inventory.delete(directory, inventory.take(directory, here).entries, here)
        finally:
            lock.release()
