"""Incremental backups of the history, and point-in-time restore from them.

Guarantees
----------
- A backup holds every revision that the history had when it was made, so a cluster can be restored to any of
  them. Revisions that the history had already dropped are listed as gaps.
- A backup is atomic: its manifest is written last. An interrupted backup is discarded, and the
  next one removes its files.
- Checksums are verified before a part is restored. A new backup verifies the checksums or the sizes of the
  parts that it reuses. Damage is always reported. A restore that would lose newer data because of it needs
  the user's consent. A store that cannot be reached is an error, never empty or damaged.
- A superseded cluster cannot damage the backups of its successor.
- Only files that etcray wrote are removed or replaced. The directory may hold anything else.

Layout
------
    LOCK                               held while a backup is written; not in an object store
    backup-00000012.json               the manifest of one backup, with a checksum of its own
    parts/00000009-2-131073.parquet    rows of the history, in the format of its own parts
    parts/00000012-0-140000.parquet    the current values of redacted keys, which the history does not have
    etcray-files.json                  the files that etcray may remove; not needed for a restore
    generation-00000002-CLUSTERID/     the same files, of a cluster that took over the location

Backups share parts. Sealed parts of the history are copied unchanged, once, and its tail becomes one more
part. A part is removed when no backup needs it any more.

Modules: `directories` hides the difference between a file system and an object store; `manifests` reads and
verifies backups; `generations` decides which cluster owns a location; `writing` makes a backup and applies
retention; `inventory` records which files etcray wrote; `choosing` finds the backup for a point in time;
`restoring` builds the tables and the history of a new cluster; `erased` reads rows whose values are gone.
"""

from __future__ import annotations

from typing import NamedTuple


class Point(NamedTuple):
    """The time or the revision to restore. With neither, the end of the newest backup."""

    time_ms: int | None = None
    revision: int | None = None
