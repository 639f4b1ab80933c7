"""Breaks down the used space on a member's disk, for the low-space warning and alarm.

The member measures the neighbouring directories itself, so that it also finds a history that is down or was
left behind by `--no-history`.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray.protocol.member import BACKUPS, HISTORY, MEMBERS, OTHER
from etcray.protocol.spec import ClusterSpec
from etcray.runtime.state_file import copy_directories
from etcray_storage.files.disk_space import directory_bytes, is_nearly_full

MEASURE_SECONDS: Final = 5.0
"""The interval between two measurements."""


def measure(member_directory: Path, spec: ClusterSpec, free_bytes: int) -> dict[str, int]:
    """Used bytes by category. Empty, and cheap, unless the disk is nearly full."""
    try:
        used, device = shutil.disk_usage(member_directory).used, member_directory.stat().st_dev
    except OSError:  # a directory that is gone is noticed elsewhere
        return {}
    if not is_nearly_full(free_bytes, used):
        return {}
    cluster, backups = member_directory.parent, spec.history and spec.history.backups

    def size_here(directories: Iterable[Path]) -> int:
        size = 0
        for directory in directories:
            with suppress(OSError):  # it is not on this machine, or was just removed
                size += directory_bytes(directory) if directory.stat().st_dev == device else 0
        return size

    sizes = {
        HISTORY: size_here(copy_directories(cluster)),
        MEMBERS: size_here(tables.parent for tables in cluster.glob("*/tables")),
        BACKUPS: size_here([Path(backups.directory)] if backups else []),
    }
    return sizes | {OTHER: max(0, used - sum(sizes.values()))}
