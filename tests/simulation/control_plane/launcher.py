"""Runs a launch's real choice of a cluster on the simulated hosts.

For one launch, each live host's disk is written to a temporary folder, in the files that identify a cluster.
The tasks that a launch sends to a node run on its folder, and what they moved is then read back.
"""

from __future__ import annotations

import errno
import json
import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec

from etcray.config.option_table import LaunchOptions
from etcray.protocol.spec import ClusterSpec
from etcray.runtime import inventory, ray_runtime, state_file
from tests.launching import steps
from tests.simulation.control_plane.actors import Directory, Disk, ViolationError
from tests.simulation.control_plane.world import Host, World

IN_MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None  # a launch syncs what it renames


class _Folder:
    """One host's disk as files."""

    def __init__(self, path: Path, disk: Disk) -> None:
        self.path, self.disk = path, disk
        self._by_inode: dict[int, Directory | ClusterSpec] = {}
        own = {state_file.FILE_NAME: disk.spec} if disk.spec else {}
        path.mkdir(parents=True)
        for name, content in (disk.directories | disk.aside | own).items():
            _write(path / name, content)
            self._by_inode[(path / name).stat().st_ino] = content

    def contents(self) -> dict[str, Directory | ClusterSpec]:
        paths = (*self.path.glob("*"), *self.path.glob(f"{state_file.OTHER_CLUSTER}*/*"))
        found = {str(one.relative_to(self.path)): self._by_inode.get(one.stat().st_ino) for one in paths}
        return {name: content for name, content in sorted(found.items()) if content is not None}

    def read_back(self) -> None:
        found, disk = self.contents(), self.disk
        if len(found) < len(self._by_inode):
            raise ViolationError("a launch has destroyed a copy")
        if not disk.is_read_only:
            disk.spec = found.pop(state_file.FILE_NAME, None)
            disk.aside = {name: one for name, one in found.items() if state_file.ASIDE in name}
            disk.directories = {name: one for name, one in found.items() if name not in disk.aside}


def _write(path: Path, content: Directory | ClusterSpec) -> None:
    if isinstance(content, ClusterSpec):
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(msgspec.json.encode({"format": state_file.FORMAT, "cluster": content}))
        return
    path.mkdir(parents=True)
    owner = {"cluster_id": f"{content.cluster:x}", "member_id": f"{content.member:x}"}
    (path / ("identity.json" if content.member else "manifest.json")).write_text(json.dumps(owner))
    if content.spec is not None:
        _write(path / state_file.FILE_NAME, content.spec)


def select(world: World, launcher: Host, options: LaunchOptions) -> ClusterSpec | None:
    """Like `steps.select` on that host. A paused host does not answer."""
    live = [launcher, *(host for host in world.hosts if host.node and host is not launcher)]
    with tempfile.TemporaryDirectory(dir=IN_MEMORY) as root:
        folders = {host.node: _Folder(Path(root, host.node, options.name), host.disk) for host in live}
        here = folders[launcher.node].path

        def run_on(node: str, function: Callable[..., Any], *arguments: Any) -> Any:
            if world.host_of(node).is_paused:
                return TimeoutError("no answer")
            folder = folders[node]
            before = folder.contents() if folder.disk.is_read_only else None
            try:
                answer = function(*(_moved(one, str(here), str(folder.path)) for one in arguments))
            except Exception as error:
                return error
            if before is not None and folder.contents().keys() != before.keys():
                return OSError(errno.EROFS, os.strerror(errno.EROFS))
            return answer

        nodes = inventory.machines([world.nodes[host.node] for host in live])
        with mock.patch.multiple(ray_runtime, run_on=run_on, outcomes=lambda answers, _seconds: answers):
            try:
                spec = steps.select(options, here, nodes, lambda _line: None)
            finally:
                for folder in folders.values():
                    folder.read_back()
    return spec and _in_data_directory(spec, f"{options.data_dir}/{options.name}")


def _moved(argument: Any, old: str, new: str) -> Any:
    """The argument of a task, with the launcher's folder replaced by that of the task's node."""
    if isinstance(argument, str | Path):
        return type(argument)(str(argument).replace(old, new))
    return [_moved(one, old, new) for one in argument] if isinstance(argument, list) else argument


def _in_data_directory(spec: ClusterSpec, directory: str) -> ClusterSpec:
    return state_file._at_home(spec, Path(directory))
