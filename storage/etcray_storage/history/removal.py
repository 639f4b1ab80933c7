"""Removing a copy of the history that is no longer needed."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from etcray_storage.files.disk_space import BALLAST
from etcray_storage.files.engine import translated
from etcray_storage.history.manifest import FORMAT, HEARTBEAT, NAME, PARTS, RECEIPTS, Manifest
from etcray_storage.history.parts import remove_unlisted
from etcray_storage.history.pruning import PRUNINGS
from etcray_storage.history.spill import SPILL, remove_spill_files
from etcray_storage.history.store import LOCK
from etcray_storage.history.uptime import UPTIME


def remove_store(directory: Path, other_names: Iterable[str]) -> None:
    """Remove the files of a closed store and the files in `other_names`, then the directory if it is empty.
    The audit log stays: it may have records that no other copy has."""
    with translated(f"remove {directory}"):
        if (directory / PARTS).is_dir():
            remove_unlisted(directory, Manifest(FORMAT, "", sequence=0))
        records = PRUNINGS, RECEIPTS, HEARTBEAT, UPTIME
        for name in (NAME, *records, *(f"{one}.new" for one in records), BALLAST, LOCK, *other_names):
            (directory / name).unlink(missing_ok=True)
        remove_spill_files(directory)
    for path in (*(directory / SPILL).glob("[0-9]*"), directory / SPILL, directory / PARTS, directory):
        with suppress(OSError):
            path.rmdir()
