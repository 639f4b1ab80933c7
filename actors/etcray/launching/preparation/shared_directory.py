"""Refuses a new backup directory that the members' machines do not share.

The history writes backups on the machine where it runs, and can move. A share that is down looks like a
directory that is not shared, so only a directory that the cluster has never used is tried. Later, the history
writes nothing where its earlier backups are missing.
"""

from __future__ import annotations

import secrets
from pathlib import Path

from etcray.errors import OptionsError
from etcray.runtime import inventory
from etcray.support.job_paths import is_object_url


def check_shared(location: str, machines: inventory.Nodes) -> None:
    """Write a file on one machine, and look for it on the others. A machine that cannot tell proves nothing.
    Raises OptionsError."""

    # Ray sends local functions by value, so the machines need no etcray, or may have another version.
    def write_probe(directory: Path, name: str) -> Path:
        """The location itself is created only by the first backup."""
        path = next(one for one in (directory, *directory.parents) if one.exists()) / name
        path.touch(0o600)
        return path

    def lacks(path: Path) -> bool:
        return not path.exists()

    def remove(path: Path) -> None:
        path.unlink()

    if len(machines) < 2 or is_object_url(location):
        return
    first, *others = machines
    name = f".etcray-probe-{secrets.token_hex(8)}"
    probe = inventory.run(write_probe, {first: (Path(location), name)})[first]
    if not isinstance(probe, Path):
        return
    try:
        answers = inventory.run(lacks, dict.fromkeys(others, (probe,)))
    finally:
        inventory.run(remove, {first: (probe,)})
    if lacking := [machines[node] for node in others if answers[node] is True]:
        raise OptionsError(
            f"--backup-dir {location} is not shared: a file that was written on {machines[first]} is missing "
            f"on {', '.join(lacking)}. Mount one file system there on all machines of members, or use object "
            "storage"
        )
