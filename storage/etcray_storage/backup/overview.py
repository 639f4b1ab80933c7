"""What a start needs to know about a backup location. Reading it writes nothing there."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Final, NamedTuple

from etcray_storage.backup.directories import open_directory
from etcray_storage.backup.generations import Generations, SupersededError
from etcray_storage.backup.heartbeat import Heartbeat, read_heartbeat
from etcray_storage.backup.manifests import Backup, newest_part_number
from etcray_storage.backup.nodes import Node, read_nodes
from etcray_storage.errors import DataDirectoryError
from etcray_storage.files import urls
from etcray_storage.files.object_store import Entry
from etcray_storage.history.manifest import HEARTBEAT

RECENT_MS: Final = 600_000
"""A heartbeat that is older than this by the reader's clock is not watched. It allows for clock skew."""


class Overview(NamedTuple):
    name: str
    """The location without its credentials."""
    problem: str = ""
    """Why it is unknown whether the location has backups."""
    exists: bool = True
    """False for a path that this machine lacks. It may be new, or only on the history's machine."""
    has_manifests: bool = False
    newest: Backup | None = None
    """The newest readable manifest of the cluster that owns the location."""
    heartbeat: Heartbeat | None = None
    """That cluster's heartbeat."""
    superseded: str = ""
    """Says which cluster has taken the location over from the one that asked, if any."""
    unreadable_heartbeat: Entry | None = None
    """The size and the time of a heartbeat's file that cannot be read. It may be being rewritten."""
    nodes: tuple[Node, ...] = ()
    """The Ray nodes whose disks may be newer; empty for a Ray of its own, and for earlier releases."""

    @property
    def written_ms(self) -> int:
        """When its owner last wrote there, by the owner's clock."""
        return max((one.time_ms for one in (self.newest, self.heartbeat) if one is not None), default=0)

    @property
    def has_stopped(self) -> bool:
        """Whether its owner has stopped cleanly, and written nothing since."""
        beat = self.heartbeat
        return beat is not None and beat.is_last and beat.time_ms == self.written_ms

    def is_recent(self, now_ms: int) -> bool:
        return self.unreadable_heartbeat is not None or now_ms < self.written_ms + RECENT_MS

    @property
    def owner(self) -> str:
        """Names the owner in a message."""
        if self.newest is None:
            return "another cluster"
        host = f" on {self.heartbeat.host}" if self.heartbeat else ""
        if self.heartbeat and self.heartbeat.directory:
            host += f" in {self.heartbeat.directory}"
        return f"cluster {self.newest.cluster} ({self.newest.cluster_id}){host}"


def overview_from(generations: Generations, name: str) -> Overview:
    """Unlike `overview_of`, this raises DataDirectoryError."""
    current, beat = generations.current, read_heartbeat(generations.root)
    listed = generations.root.entries().get(HEARTBEAT)
    return Overview(
        name,
        has_manifests=current.has_manifests,
        newest=current.backups[-1] if current.backups else None,
        heartbeat=beat if beat is not None and beat.cluster_id in current.cluster_ids else None,
        unreadable_heartbeat=listed if beat is None else None,
        nodes=read_nodes(generations.root, current.cluster_ids),
    )


def overview_of(location: str, cluster_id: str = "") -> Overview:
    """`cluster_id` is that of the stored cluster that is about to start, if there is one."""
    found = Overview(urls.shown(location))
    if not urls.scheme_of(location) and not Path(location).exists():
        problem = f"{location} does not exist. Mount it"
        return found._replace(problem=problem, exists=False)
    try:
        with tempfile.TemporaryDirectory(prefix="etcray-backups-") as staging:
            generations = Generations(open_directory(location, Path(staging)))
            if not generations.current.has_manifests and any(
                newest_part_number(one.directory) for one in generations.all
            ):
                raise DataDirectoryError(
                    f"{found.name} has parts of a backup, but no manifest. Add the manifests, or use another "
                    "location"
                )
            found = overview_from(generations, found.name)
            if cluster_id:
                generations.check_not_superseded(cluster_id)
    except SupersededError as error:
        return found._replace(superseded=str(error))
    except DataDirectoryError as error:
        return found._replace(problem=str(error))
    return found
