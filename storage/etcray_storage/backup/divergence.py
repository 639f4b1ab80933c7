"""Whether a backup holds revisions that a cluster lacks.

A cluster ID does not settle that: a cluster that starts from an older copy of its disks keeps its ID, and
gives the same revision numbers to other writes. So the backup's last revision is compared with the history's
row by row. Two histories that agree on a revision, with its time, agree on all earlier ones.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet

from etcray_storage.backup.directories import Directory
from etcray_storage.backup.manifests import Backup, Checker
from etcray_storage.errors import StorageCorruptError
from etcray_storage.history.horizons import latest
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.history.store import Snapshot

_COMPARED: Final = ["main", "sub", "key", "version", "tombstone", "time_ms"]
"""Values are left out, because either side may have erased them."""


class Comparer:
    """Compares backups with the history of one cluster, and reads each part once."""

    def __init__(self) -> None:
        self._differs: dict[Part, bool] = {}

    def trust(self, backup: Backup) -> None:
        """The backup was made from this history."""
        self._differs.update(dict.fromkeys(backup.parts[-1:], False))

    def forget_all_but(self, backups: Iterable[Backup]) -> None:
        parts = {part for backup in backups for part in backup.parts}
        self._differs = {part: differs for part, differs in self._differs.items() if part in parts}

    def is_ahead(self, directory: Directory, backup: Backup, history: Snapshot) -> bool | None:
        """Whether the backup has a revision that the history lacks, or has with other changes. None if the
        history has dropped the revisions that would show it, or the backup has lost them.

        `history` must have been taken after the backup was listed. Raises ObjectStoreError or
        StorageCorruptError."""
        if backup.revision > max(1, min(history.position, history.lineage.shared_with(backup.lineage))):
            return True
        for part in reversed(backup.parts):
            if part not in self._differs:
                try:
                    if Checker(directory, keeps_downloads=True).check(part):
                        continue
                    differs = _differs(str(directory.fetched / PARTS / part.name), backup, history)
                finally:
                    directory.release(part)
                if differs is None:
                    continue
                self._differs[part] = differs
            return self._differs[part]
        return None if backup.parts else False


def _differs(path: str, backup: Backup, history: Snapshot) -> bool | None:
    theirs = _read(path)
    revision = compute.max(theirs["main"]).as_py()
    # The revision after a gap is stored as a state, without the rows that it replaced or deleted.
    if any(gap.first <= revision <= gap.last + 1 for gap in (*backup.gaps, *history.gaps)):
        return None
    if revision < max(latest(backup.horizons), latest(history.horizons)):
        return None
    sealed = zip(history.parts, history.sealed, strict=True)
    own = [file for file, part in sealed if part.first_revision <= revision <= part.last_revision]
    ours = _read(own[0]) if own else pa.concat_tables([ROWS_SCHEMA.empty_table(), *history.tail])
    return not _changes(ours, revision).equals(_changes(theirs, revision))


def _changes(rows: pa.Table, revision: int) -> pa.Table:
    found = rows.select(_COMPARED).filter(compute.equal(rows["main"], revision)).sort_by("sub")
    return found.cast(pa.schema(map(ROWS_SCHEMA.field, _COMPARED)))


def _read(path: str) -> pa.Table:
    try:
        with parquet.ParquetFile(path) as file:
            return file.read(_COMPARED, use_threads=False)
    except (pa.ArrowException, OSError) as error:
        raise StorageCorruptError(f"{path} cannot be read: {error}") from error
