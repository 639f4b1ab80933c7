"""Keeps an empty cluster from starting in place of one whose data is in the same data directory.

A data directory has a subdirectory for each cluster name. In etcd, `--name` names a member, often after its
host, and does not select the data. A changed name must therefore not serve an empty store to existing
clients: `etcray up` creates a cluster next to a stopped one only if both its name and its port differ.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from etcray.config.gateways import parse_listen
from etcray.config.option_table import LaunchOptions
from etcray.errors import OptionsError
from etcray.runtime import run_file, state_file
from etcray_storage.errors import DataDirectoryError


class Stored(NamedTuple):
    """A cluster that was found on disk."""

    name: str
    directory: Path
    ports: frozenset[int] | None
    """The ports of its gateways when it last ran; None if its state file is unreadable."""
    is_running: bool = False

    @property
    def options(self) -> str:
        """The options of `etcray up` that select this cluster."""
        return f"--name {self.name} --data-dir {shlex.quote(str(self.directory.parent))}"


def found_in(data_directory: Path) -> list[Stored]:
    """Finds clusters by their state files, or their members' copies of them: in the data directory, one level
    below it, and at the directory itself if that is a cluster's."""
    found: dict[Path, Stored] = {}
    for levels in ("", "*/", "*/*/"):
        for path in sorted(data_directory.glob(levels + state_file.FILE_NAME)):
            if found.keys().isdisjoint(path.parents) and (stored := _read(path.parent)) is not None:
                found[stored.directory] = stored
    running = {Path(record.data_directory) for record in run_file.read_all() if record.launcher_lives}
    return [stored._replace(is_running=stored.directory in running) for stored in found.values()]


def _read(directory: Path) -> Stored | None:
    try:
        spec = state_file.read(directory)
    except DataDirectoryError:  # damaged, or another program's file of that name
        is_ours = os.path.exists(directory / state_file.LOCK_NAME)
        return Stored(directory.name, directory, None) if is_ours else None
    if spec is None:
        return None
    ports = {gateway.port for gateway in (*spec.gateways, spec.gateway_plan) if gateway is not None}
    is_copy = directory.parent.name == spec.name != directory.name
    return Stored(spec.name, directory.parent if is_copy else directory, frozenset(ports))


def check_new(options: LaunchOptions, data_directory: Path, found: Iterable[Stored]) -> None:
    """Raises OptionsError unless the user clearly asked for a new, empty cluster. Python programs choose
    their cluster names deliberately, so they are refused only a data directory at the wrong level."""
    port = parse_listen(options.listen, 1)[1]
    has_own_name = options.name not in (LaunchOptions().name, os.environ.get("ETCD_NAME"))
    for stored in found:
        if data_directory.is_relative_to(stored.directory):
            raise OptionsError(
                f"{data_directory} belongs to cluster {stored.name!r}; a data directory is the parent of a "
                f"cluster's directory. To serve that data, use {stored.options}"
            )
        has_own_port = not port or (stored.ports is not None and port not in stored.ports)
        if options.is_command and not stored.is_running and not (has_own_name and has_own_port):
            raise OptionsError(
                f"refusing to start an empty cluster {options.name!r} beside the data of cluster "
                f"{stored.name!r} in {stored.directory}. To serve that data, use {stored.options}. For a new "
                "cluster, choose another --data-dir, or both its own --name and its own --listen port"
            )
