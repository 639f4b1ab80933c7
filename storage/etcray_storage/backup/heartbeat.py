"""The heartbeat, by which a start learns that the cluster that owns a backup location still runs.

Backups cannot show that, because an idle cluster makes none, and the start may be in a network from which
the cluster cannot be reached. The history writes each heartbeat into its own directory first. So disks that
have the location's heartbeat, or a later one, are those of its writer, and not a copy of them.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from etcray_storage.backup.directories import Directory
from etcray_storage.errors import DataDirectoryError, StorageCorruptError
from etcray_storage.history.manifest import HEARTBEAT

HEARTBEAT_SECONDS: Final = 5.0


class Heartbeat(msgspec.Struct, frozen=True):
    cluster_id: str
    host: str
    time_ms: int
    is_last: bool = False
    """The cluster has stopped cleanly."""
    directory: str = ""
    """The cluster's directory, by which a copy of it finds its original. Format 1 lacks it."""
    format: int = 2
    """Later formats may only add fields, because every release must see that a cluster runs."""


def read_heartbeat(directory: Directory) -> Heartbeat | None:
    """None if there is none, or if it is unreadable, as in the middle of an upload to Azure. So None does
    not show that its writer is dead: see `Overview.unreadable_heartbeat`. Raises DataDirectoryError."""
    if HEARTBEAT not in directory.entries():  # some stores answer 403 for a missing key
        return None
    try:
        return msgspec.json.decode(directory.read(HEARTBEAT), type=Heartbeat)
    except (FileNotFoundError, StorageCorruptError, msgspec.MsgspecError):
        return None


def write_heartbeat(directory: Directory, heartbeat: Heartbeat) -> None:
    """Raises OperatingError, also for the empty mount point of a share."""
    if not directory.is_remote and not directory.entries():
        raise DataDirectoryError(f"{directory} is empty")
    directory.write(HEARTBEAT, heartbeat)


def last_sent_ms(paths: Iterable[Path]) -> int:
    """The time of the newest heartbeat in those of the paths that are copies of the history; 0 if none."""
    found = (read_heartbeat(Directory(path)) for path in paths if os.path.exists(path / HEARTBEAT))
    return max((one.time_ms for one in found if one is not None), default=0)
