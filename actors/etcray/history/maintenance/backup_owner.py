"""Keeps `etcray backup --take-over` from superseding a cluster that still runs.

A start makes the same check in `launching.rules.deciding`. This one runs in the history, because the location
may exist only on its machine, and because it must tell the history's own writes from another cluster's.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from pathlib import Path
from time import sleep
from typing import Final

from etcray.support.tick_clock import wall_ms
from etcray_storage.backup.directories import open_directory
from etcray_storage.backup.generations import Generations
from etcray_storage.backup.heartbeat import HEARTBEAT_SECONDS, Heartbeat
from etcray_storage.backup.overview import Overview, overview_from
from etcray_storage.errors import DataDirectoryInUseError
from etcray_storage.files import urls

WATCH_SECONDS: Final = 1.0
"""The pause between two looks at the location."""
LOOKS_MAX: Final = round(3 * HEARTBEAT_SECONDS / WATCH_SECONDS)
"""A cluster counts as dead once it was seen to miss three heartbeats."""


def refuse_if_owner_runs(location: str, cluster_id: str, is_own: Callable[[Heartbeat], bool]) -> None:
    """Raises DataDirectoryError if another cluster, or a copy of this one, writes to the location while it is
    watched, or if the location cannot be read."""

    def of_others(found: Overview) -> Overview:
        if found.heartbeat is not None and is_own(found.heartbeat):
            found = found._replace(heartbeat=None)
        if found.newest is not None and found.newest.cluster_id == cluster_id:
            found = found._replace(newest=None)
        return found

    first = of_others(_read(location))
    if first.has_stopped or not first.is_recent(wall_ms()):
        return
    unreadable = {first.unreadable_heartbeat}
    for look in range(1, LOOKS_MAX + 1):
        sleep(WATCH_SECONDS)
        later = of_others(whole := _read(location))
        if later.has_stopped:
            return
        # One unreadable heartbeat may be this history's own, so they count only if none was readable.
        unreadable.add(later.unreadable_heartbeat)
        is_rewritten = look == LOOKS_MAX and None not in unreadable and len(unreadable) > 1
        has_new_beat = later.heartbeat not in (None, first.heartbeat)
        if is_rewritten or has_new_beat or later.newest not in (None, first.newest):
            raise DataDirectoryInUseError(
                f"nothing was changed: {whole.owner} still runs and writes to {whole.name}, and --take-over "
                "would make it refuse writes. Back up to another directory. If this cluster replaces that "
                "one, first stop that one, or give it another backup-dir"
            )


def _read(location: str) -> Overview:
    with tempfile.TemporaryDirectory(prefix="etcray-backups-") as staging:
        root, name = open_directory(location, Path(staging)), urls.shown(location)
        return overview_from(Generations(root), name) if root.exists() else Overview(name, exists=False)
