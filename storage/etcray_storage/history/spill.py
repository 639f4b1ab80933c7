"""The temporary files of queries that exceed their memory: `spill/N/` in the history's directory, for worker
N.

These files hold values, so they must not outlast their query. DuckDB removes them. After a worker was killed
its parent does, and after a crash the next open of the store does.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from etcray_storage.files.disk_space import DISK_FREE_WARNING_BYTES, free_bytes

SPILL: Final = "spill"
_FILES: Final = "duckdb_temp_*"


def make_spill_directory(history: Path, worker: int) -> Path:
    """Raises OSError."""
    (history / SPILL).mkdir(0o700, exist_ok=True)
    (directory := history / SPILL / str(worker)).mkdir(0o700, exist_ok=True)
    return directory


def remove_spill_files(history: Path, worker: int | None = None) -> None:
    """Remove the spill files of one worker, or of all if `worker` is None. Raises OSError."""
    for path in (history / SPILL).glob(f"{'*' if worker is None else worker}/{_FILES}"):
        path.unlink(missing_ok=True)


def spill_allowance(history: Path, limit: int, workers: int) -> int:
    """The bytes that one worker may spill. Members may share the disk, so all workers together must leave
    enough free space to avoid a NOSPACE alarm."""
    try:
        return max(0, min(limit, (free_bytes(history) - DISK_FREE_WARNING_BYTES) // workers))
    except OSError:
        return 0
