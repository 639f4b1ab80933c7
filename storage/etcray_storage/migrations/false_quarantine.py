"""Lifts a false quarantine.

The first release took every file that did not open for a damaged one, even if another process only had it
open. The quarantine's own text shows such a case. If the file is damaged after all, the start finds that.
"""

from __future__ import annotations

from pathlib import Path

from etcray_storage.files.data_directory import QUARANTINE, locked, quarantine_reason
from etcray_storage.files.file_errors import is_refusal, refusal
from etcray_storage.files.syncing import sync_directory


def is_falsely_quarantined(path: Path) -> bool:
    """Writes nothing, and needs no lock."""
    try:
        return (path / QUARANTINE).exists() and is_refusal(quarantine_reason(path) or "")
    except OSError:  # opening the directory reports it
        return False


def lift_false_quarantine(path: Path) -> None:
    """Call before `DataDirectory.open`. Raises DataDirectoryInUseError, or another OperatingError."""
    if not is_falsely_quarantined(path):
        return
    try:
        with locked(path):
            if is_falsely_quarantined(path):  # the lock's previous holder may have found real damage
                (path / QUARANTINE).unlink()
                sync_directory(path)
    except OSError as e:
        raise refusal(path, e) from e
