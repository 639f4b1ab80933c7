"""Finds the control groups that limit this process, as in a container."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path


def cgroups(root: Path, controller: str) -> Iterator[Path]:
    """The visible directories of the cgroups, v1 or v2, whose limits of this kind apply to this process."""
    try:
        groups = (root / "proc/self/cgroup").read_text(errors="surrogateescape").splitlines()
        mounts = (root / "proc/self/mountinfo").read_text(errors="surrogateescape").splitlines()
    except OSError:
        return
    paths = {}
    for line in groups:
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = Path(path)
    for line in mounts:
        fields = line.split(" ")
        (top, mount_point), (kind, _, options) = fields[3:5], fields[-3:]
        has_it = kind == "cgroup2" or controller in options.split(",")
        if kind in paths and has_it and paths[kind].is_relative_to(top):
            below = paths[kind].relative_to(top)
            for directory in (below, *below.parents):
                yield root / mount_point.lstrip("/") / directory
